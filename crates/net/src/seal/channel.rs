//! Encrypts a connection with Noise: NNpsk0 over X25519, BLAKE2s and an [`Algorithm`] (noiseprotocol.org, revision 34).
//!
//! The pre-shared key is derived from the secret. Both sides create ephemeral keys for each connection. So recorded
//! traffic cannot be replayed, and cannot be decrypted if the secret leaks later.
//!
//! The initiator sends an opening and the responder an answer, both of fixed length. Records follow:
//! `length u16 | ciphertext`. Record boundaries are independent of frame boundaries.

use bytes::{BufMut, BytesMut};
use kv_store::config::secret::SecretKey;
use snow::{Builder, HandshakeState, TransportState};

use super::DecryptError;
use crate::buffer::consume;

/// Length of the prefix of an opening; no plain hello starts with one.
pub const MAGIC_LEN: usize = 4;

/// How records are encrypted. The initiator chooses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Algorithm {
    /// ChaCha20-Poly1305.
    ChaCha,
    /// AES-256-GCM.
    Aes,
}

impl Algorithm {
    /// The fastest on this processor.
    pub fn fastest() -> Self {
        #[cfg(target_arch = "x86_64")]
        let has_aes = std::arch::is_x86_feature_detected!("aes");
        #[cfg(not(target_arch = "x86_64"))]
        let has_aes = false;
        if has_aes { Self::Aes } else { Self::ChaCha }
    }

    /// The algorithm of the opening that begins with these bytes. `None`: it is no opening.
    pub fn of_opening(bytes: &[u8]) -> Option<Self> {
        [Self::ChaCha, Self::Aes].into_iter().find(|algorithm| bytes.starts_with(algorithm.magic()))
    }

    /// The prefix of an opening.
    pub fn magic(self) -> &'static [u8; MAGIC_LEN] {
        match self {
            Self::ChaCha => b"EPS\x01",
            Self::Aes => b"EPS\x02",
        }
    }

    fn pattern(self) -> &'static str {
        match self {
            Self::ChaCha => "Noise_NNpsk0_25519_ChaChaPoly_BLAKE2s",
            Self::Aes => "Noise_NNpsk0_25519_AESGCM_BLAKE2s",
        }
    }
}

/// Length of a Noise message of either direction: an ephemeral key and a tag.
const MESSAGE_LEN: usize = 32 + TAG_LEN;

/// Length of an opening.
pub const OPENING_LEN: usize = MAGIC_LEN + MESSAGE_LEN;

/// Length of an answer.
pub const ANSWER_LEN: usize = MESSAGE_LEN;

const TAG_LEN: usize = 16;

/// Longest ciphertext that Noise allows.
const CIPHERTEXT_MAX: usize = 65_535;

/// Most plaintext bytes in one record.
const RECORD_MAX: usize = CIPHERTEXT_MAX - TAG_LEN;

/// A direction gets a new key after so many records. Its nonce counts them.
const REKEY_AFTER: u64 = 1 << 16;

/// The initiator's state while it waits for the answer.
pub struct Handshake(HandshakeState);

impl Handshake {
    /// Starts a handshake. The caller sends the returned opening.
    pub fn new(key: &SecretKey, algorithm: Algorithm) -> (Self, [u8; OPENING_LEN]) {
        let mut noise = builder(key, algorithm).build_initiator().expect("a pattern that this crate knows");
        let mut opening = [0; OPENING_LEN];
        opening[..MAGIC_LEN].copy_from_slice(algorithm.magic());
        let len = noise.write_message(&[], &mut opening[MAGIC_LEN..]).expect("room for a message");
        debug_assert_eq!(len, MESSAGE_LEN);
        (Self(noise), opening)
    }

    /// Completes the handshake with the responder's answer.
    pub fn finish(mut self, answer: &[u8; ANSWER_LEN]) -> Result<Cipher, DecryptError> {
        self.0.read_message(answer, &mut []).map_err(|_| DecryptError)?;
        Ok(Cipher::new(self.0))
    }
}

/// The responder's side: finds the key that authenticates `opening`, and returns the cipher and the answer to send.
pub fn answer(keys: &[SecretKey], opening: &[u8; OPENING_LEN]) -> Result<(Cipher, [u8; ANSWER_LEN]), DecryptError> {
    let algorithm = Algorithm::of_opening(opening).ok_or(DecryptError)?;
    for key in keys {
        let mut noise = builder(key, algorithm).build_responder().expect("a pattern that this crate knows");
        if noise.read_message(&opening[MAGIC_LEN..], &mut []).is_ok() {
            let mut answer = [0; ANSWER_LEN];
            noise.write_message(&[], &mut answer).map_err(|_| DecryptError)?;
            return Ok((Cipher::new(noise), answer));
        }
    }
    Err(DecryptError)
}

fn builder(key: &SecretKey, algorithm: Algorithm) -> Builder<'_> {
    let pattern = algorithm.pattern().parse().expect("a pattern that this crate knows");
    let with_prologue = Builder::new(pattern).prologue(algorithm.magic());
    with_prologue.and_then(|builder| builder.psk(0, &key.0)).expect("one prologue, one key")
}

/// Encrypts and decrypts the records of one connection.
pub struct Cipher(TransportState);

impl Cipher {
    fn new(noise: HandshakeState) -> Self {
        Self(noise.into_transport_mode().expect("both messages have been exchanged"))
    }

    /// Encrypts all of `plain` and appends its records to `out`.
    pub fn seal_all(&mut self, plain: &[u8], out: &mut BytesMut) {
        for record in plain.chunks(RECORD_MAX) {
            let len = record.len() + TAG_LEN;
            out.put_u16_le(len as u16);
            let start = out.len();
            out.resize(start + len, 0);
            self.0.write_message(record, &mut out[start..]).expect("a record of allowed length");
            if self.0.sending_nonce().is_multiple_of(REKEY_AFTER) {
                self.0.rekey_outgoing();
            }
        }
    }

    /// Removes every complete record from the front of `sealed` and appends its plaintext to `plain`.
    pub fn open(&mut self, sealed: &mut BytesMut, plain: &mut BytesMut) -> Result<(), DecryptError> {
        while let Some(len) = sealed.first_chunk().map(|len| usize::from(u16::from_le_bytes(*len))) {
            if len <= TAG_LEN {
                return Err(DecryptError);
            }
            if sealed.len() < 2 + len {
                break;
            }
            let start = plain.len();
            // With room for the tag too, snow decrypts in place and allocates nothing.
            plain.resize(start + len, 0);
            let opened = self.0.read_message(&sealed[2..2 + len], &mut plain[start..]);
            plain.truncate(start + opened.as_ref().map_or(0, |len| *len));
            opened.map_err(|_| DecryptError)?;
            consume(sealed, 2 + len);
            if self.0.receiving_nonce().is_multiple_of(REKEY_AFTER) {
                self.0.rekey_incoming();
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use kv_store::config::secret::keys;

    use super::*;

    fn pair(caller: &str, called: &str) -> Result<(Cipher, Cipher), DecryptError> {
        let (opening, sent) = Handshake::new(&keys(caller).unwrap()[0], Algorithm::ChaCha);
        let (cipher, answered) = answer(&keys(called).unwrap(), &sent)?;
        Ok((opening.finish(&answered)?, cipher))
    }

    fn carried(from: &mut Cipher, to: &mut Cipher, text: &[u8]) -> Result<BytesMut, DecryptError> {
        let mut sealed = BytesMut::new();
        let mut plain = BytesMut::new();
        from.seal_all(text, &mut sealed);
        to.open(&mut sealed, &mut plain)?;
        Ok(plain)
    }

    #[test]
    fn records_round_trip_in_both_directions() {
        let (mut a, mut b) = pair("hush", "hush").unwrap();
        let long = vec![7; 200_000];
        assert_eq!(carried(&mut a, &mut b, &long).unwrap(), long);
        assert_eq!(carried(&mut b, &mut a, b"back").unwrap(), &b"back"[..]);
    }

    #[test]
    fn the_initiator_chooses_aes_and_nobody_can_change_the_choice() {
        let keys = keys("hush").unwrap();
        let (opening, mut sent) = Handshake::new(&keys[0], Algorithm::Aes);
        let (mut called, answered) = answer(&keys, &sent).unwrap();
        let mut caller = opening.finish(&answered).unwrap();
        for _ in 0..REKEY_AFTER + 2 {
            assert_eq!(carried(&mut caller, &mut called, b"count").unwrap(), &b"count"[..]);
        }
        sent[..MAGIC_LEN].copy_from_slice(Algorithm::ChaCha.magic());
        assert!(answer(&keys, &sent).is_err());
    }

    #[test]
    fn a_secret_is_changed_host_by_host() {
        assert!(pair("old", "old,new").is_ok() && pair("new,old", "old,new").is_ok());
        assert!(pair("new", "new,old").is_ok());
        assert!(pair("new", "old").is_err());
    }

    #[test]
    fn keys_change_on_long_connections() {
        let (mut a, mut b) = pair("hush", "hush").unwrap();
        for number in 0..REKEY_AFTER + 2 {
            assert_eq!(carried(&mut a, &mut b, &number.to_le_bytes()).unwrap(), &number.to_le_bytes()[..]);
        }
    }

    #[test]
    fn one_bit_changed_anywhere_is_refused() {
        let keys = keys("hush").unwrap();
        let (_, sent) = Handshake::new(&keys[0], Algorithm::ChaCha);
        for bit in 0..OPENING_LEN * 8 {
            let mut sent = sent;
            sent[bit / 8] ^= 1 << (bit % 8);
            // X25519 ignores the highest bit of a key, but the tag covers it.
            assert!(answer(&keys, &sent).is_err(), "bit {bit} of the opening");
        }
        for bit in 0..ANSWER_LEN * 8 {
            let (opening, sent) = Handshake::new(&keys[0], Algorithm::ChaCha);
            let (_, mut answered) = answer(&keys, &sent).unwrap();
            answered[bit / 8] ^= 1 << (bit % 8);
            assert!(opening.finish(&answered).is_err(), "bit {bit} of the answer");
        }
        for bit in 0..(2 + 5 + TAG_LEN) * 8 {
            let (mut a, mut b) = pair("hush", "hush").unwrap();
            let (mut sealed, mut plain) = (BytesMut::new(), BytesMut::new());
            a.seal_all(b"count", &mut sealed);
            sealed[bit / 8] ^= 1 << (bit % 8);
            // If the flip increased the length, `open` would wait for more bytes. The padding supplies them.
            sealed.resize(2 + CIPHERTEXT_MAX, 0);
            assert!(b.open(&mut sealed, &mut plain).is_err(), "bit {bit} of a record");
        }
    }

    #[test]
    fn a_record_opens_once_and_on_its_own_connection() {
        let (mut a, mut b) = pair("hush", "hush").unwrap();
        let (mut sealed, mut plain) = (BytesMut::new(), BytesMut::new());
        a.seal_all(b"count", &mut sealed);
        b.open(&mut sealed.clone(), &mut plain).unwrap();
        assert!(b.open(&mut sealed.clone(), &mut plain).is_err(), "played again");
        let (_, mut other) = pair("hush", "hush").unwrap();
        assert!(other.open(&mut sealed, &mut plain).is_err(), "played to another connection");
    }
}
