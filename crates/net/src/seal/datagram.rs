//! Encrypts gossip datagrams with XChaCha20-Poly1305, and rejects replayed ones without a clock or a connection.
//!
//! Each side picks a random *token* when it starts. A message contains the receiver's token, which proves that it was
//! made after that start. It also has a sequence number, which the receiver accepts once per sender. If the token is
//! missing or outdated, the receiver returns a *greeting* with its current token and the message's number. The sender
//! then resends the message.
//!
//! - Datagram: `nonce 24 | ciphertext | tag 16`.
//! - Plaintext: `kind u8 | sender's token u64 | number u64 | about u64 | message`.
//! - `about` is the receiver's token, or in a greeting the number of the message that it answers.

use std::collections::{BTreeSet, HashMap, VecDeque};
use std::net::SocketAddr;
use std::sync::Arc;

use bytes::Buf;
use chacha20poly1305::XChaCha20Poly1305;
use chacha20poly1305::aead::{Aead, KeyInit};
use kv_store::config::secret::SecretKey;

use super::{DecryptError, Seals};

/// Bytes that a datagram adds to its message.
pub const OVERHEAD: usize = NONCE_LEN + HEAD_LEN + TAG_LEN;

const NONCE_LEN: usize = 24;
const TAG_LEN: usize = 16;
const HEAD_LEN: usize = 1 + 3 * 8;

const MESSAGE: u8 = 1;
const GREETING: u8 = 2;

/// Most addresses with a cached token. On overflow the cache is cleared, and the tokens are learned again.
const PEERS_MAX: usize = 1_024;

/// Most senders with a replay filter. On overflow this side picks a new token, which invalidates all earlier messages.
const SENDERS_MAX: usize = 4_096;

/// A reordered datagram is accepted if its number is at most this far below its sender's highest.
const REPLAY_WINDOW: u64 = 128;

/// Longer messages are not kept for resending; the next message replaces them.
const HELD_MAX: usize = 8 << 10;

/// How many recent message numbers are kept per address. A greeting must answer one of them. A busy peer answers
/// seconds late, and each round sends it a message or its parts meanwhile.
const RECENT: usize = 128;

/// The sending state for one address.
#[derive(Default)]
struct PeerTokens {
    /// The peer's token; 0: unknown.
    token: u64,
    recent: VecDeque<u64>,
    /// The latest message, kept for resending. `held_for` is the receiver's token that it contained.
    held: Vec<u8>,
    held_for: u64,
}

/// The accepted numbers of one sender, from its highest down to the end of the window.
#[derive(Default)]
struct ReplayFilter(BTreeSet<u64>);

impl ReplayFilter {
    /// Accepts a number. Returns `false` if it is a duplicate, or too old to tell.
    fn take(&mut self, number: u64) -> bool {
        let highest = number.max(self.0.last().copied().unwrap_or(0));
        self.0.retain(|taken| highest - taken <= REPLAY_WINDOW);
        highest - number <= REPLAY_WINDOW && self.0.insert(number)
    }
}

/// The result of receiving an authentic datagram.
#[derive(Debug, PartialEq, Eq)]
pub enum Opened {
    /// A new message for this side.
    Message(Vec<u8>),
    /// The caller must send this datagram to this address.
    Answer(SocketAddr, Vec<u8>),
    /// The datagram is ignored, for example a duplicate or an unsolicited greeting.
    Nothing,
}

/// One node's encryption and replay state for all its gossip peers.
pub struct Exchange {
    seals: Arc<Seals>,
    random: fn(&mut [u8]),
    token: u64,
    /// Number of the last datagram sent.
    number: u64,
    peers: HashMap<SocketAddr, PeerTokens>,
    senders: HashMap<u64, ReplayFilter>,
}

impl Exchange {
    /// Starts with a new token. `random` must be cryptographically secure.
    pub fn new(seals: Arc<Seals>, random: fn(&mut [u8])) -> Self {
        let mut exchange = Self { seals, random, token: 0, number: 0, peers: HashMap::new(), senders: HashMap::new() };
        exchange.renew_token();
        exchange
    }

    /// Picks a new token. This invalidates all messages for the old one, including any that an attacker has held back.
    /// Costs one greeting per peer.
    pub fn renew_token(&mut self) {
        let mut bytes = [0; 8];
        (self.random)(&mut bytes);
        // 0 means an unknown token.
        self.token = u64::from_le_bytes(bytes) | 1;
        self.senders.clear();
    }

    /// Encrypts `message` into a datagram for `to`.
    pub fn seal(&mut self, to: SocketAddr, message: &[u8]) -> Vec<u8> {
        let number = self.number + 1;
        let peer = self.peer(to);
        peer.recent.truncate(RECENT - 1);
        peer.recent.push_front(number);
        peer.held_for = peer.token;
        peer.held.clear();
        if message.len() <= HELD_MAX {
            peer.held.extend_from_slice(message);
        }
        let theirs = peer.token;
        self.sealed(MESSAGE, theirs, message)
    }

    fn peer(&mut self, address: SocketAddr) -> &mut PeerTokens {
        if self.peers.len() >= PEERS_MAX && !self.peers.contains_key(&address) {
            self.peers.clear();
        }
        self.peers.entry(address).or_default()
    }

    fn sealed(&mut self, kind: u8, about: u64, message: &[u8]) -> Vec<u8> {
        self.number += 1;
        let mut nonce = [0; NONCE_LEN];
        (self.random)(&mut nonce);
        let words = [self.token, self.number, about].map(u64::to_le_bytes);
        let plain = [&[kind], words.as_flattened(), message].concat();
        let purposes = self.seals.now();
        let key = purposes.datagram.first().expect("an exchange has a secret");
        let sealed = cipher(key).encrypt(&nonce.into(), &plain[..]).expect("a datagram is shorter than 256 GiB");
        [&nonce[..], &sealed].concat()
    }

    /// Decrypts a datagram from `from`. Errors: no secret of this cluster authenticates it.
    pub fn open(&mut self, from: SocketAddr, datagram: &[u8]) -> Result<Opened, DecryptError> {
        let (nonce, sealed) = datagram.split_first_chunk::<NONCE_LEN>().ok_or(DecryptError)?;
        let plain = self.seals.now().datagram.iter().find_map(|key| cipher(key).decrypt(nonce.into(), sealed).ok());
        let (mut head, message) = plain.as_ref().and_then(|it| it.split_at_checked(HEAD_LEN)).ok_or(DecryptError)?;
        let kind = head.get_u8();
        let theirs = head.get_u64_le();
        let number = head.get_u64_le();
        let about = head.get_u64_le();
        match kind {
            // This side's own datagram, reflected.
            _ if theirs == self.token => Ok(Opened::Nothing),
            MESSAGE if about != self.token => {
                Ok(Opened::Answer(from, self.sealed(GREETING, number, &theirs.to_le_bytes())))
            }
            MESSAGE if self.take(theirs, number) => {
                self.peer(from).token = theirs;
                Ok(Opened::Message(message.to_vec()))
            }
            GREETING if message == self.token.to_le_bytes() => Ok(self.greeted(theirs, number, about)),
            _ => Ok(Opened::Nothing),
        }
    }

    fn take(&mut self, sender: u64, number: u64) -> bool {
        if self.senders.len() >= SENDERS_MAX && !self.senders.contains_key(&sender) {
            self.renew_token();
            return false;
        }
        self.senders.entry(sender).or_default().take(number)
    }

    /// Handles a greeting. Finds the peer by `answered`, the number of the message that caused the greeting. The source
    /// address may differ: a host can have several, or use the IPv4-mapped form.
    fn greeted(&mut self, theirs: u64, number: u64, answered: u64) -> Opened {
        let Some((&to, _)) = self.peers.iter().find(|(_, peer)| peer.recent.contains(&answered)) else {
            return Opened::Nothing;
        };
        if !self.take(theirs, number) {
            return Opened::Nothing;
        }
        let peer = self.peer(to);
        peer.token = theirs;
        // A message that already had this token is not resent: it has arrived, or is lost like any datagram.
        let held = std::mem::take(&mut peer.held);
        if held.is_empty() || peer.held_for == theirs {
            return Opened::Nothing;
        }
        let again = self.seal(to, &held);
        // Several greetings may arrive. The latest message is resent only once.
        self.peer(to).held.clear();
        Opened::Answer(to, again)
    }
}

fn cipher(key: &SecretKey) -> XChaCha20Poly1305 {
    XChaCha20Poly1305::new(&key.0.into())
}

#[cfg(test)]
mod tests {
    use kv_store::config::secret::keys;

    use super::*;

    fn random(bytes: &mut [u8]) {
        rustix::rand::getrandom(bytes, rustix::rand::GetRandomFlags::empty()).unwrap();
    }

    fn exchange(secrets: &str) -> Exchange {
        Exchange::new(Arc::new(Seals::new(&keys(secrets).unwrap())), random)
    }

    fn at(port: u16) -> SocketAddr {
        ([10, 0, 0, 1], port).into()
    }

    /// Sends from `a` (port 1) to `b` (port 2) and relays all answers. Returns all datagrams and the delivered
    /// messages.
    fn carry(a: &mut Exchange, b: &mut Exchange, message: &[u8]) -> (Vec<Vec<u8>>, Vec<Vec<u8>>) {
        let (mut wire, mut arrived) = (vec![a.seal(at(2), message)], Vec::new());
        let mut to_b = true;
        while let Some(datagram) = wire.last().cloned() {
            let opened = if to_b { b.open(at(1), &datagram) } else { a.open(at(2), &datagram) };
            match opened.unwrap() {
                Opened::Answer(_, answer) => wire.push(answer),
                Opened::Message(message) => {
                    arrived.push(message);
                    break;
                }
                Opened::Nothing => break,
            }
            to_b = !to_b;
        }
        (wire, arrived)
    }

    #[test]
    fn the_first_message_takes_a_greeting_and_the_next_ones_none() {
        let (mut a, mut b) = (exchange("hush"), exchange("hush"));
        let (wire, arrived) = carry(&mut a, &mut b, b"one");
        assert_eq!((wire.len(), arrived), (3, vec![b"one".to_vec()]));
        let (wire, arrived) = carry(&mut a, &mut b, b"two");
        assert_eq!((wire.len(), arrived), (1, vec![b"two".to_vec()]));
        assert_eq!(wire[0].len(), b"two".len() + OVERHEAD);
        let back = b.seal(at(1), b"three");
        assert_eq!(
            a.open(at(2), &back),
            Ok(Opened::Message(b"three".to_vec())),
            "a received message supplies the token"
        );
    }

    #[test]
    fn replayed_datagrams_are_rejected() {
        let (mut a, mut b) = (exchange("hush"), exchange("hush"));
        let mut recorded = carry(&mut a, &mut b, b"one").0;
        recorded.extend(carry(&mut a, &mut b, b"two").0);
        // Replays to both original sides and to a restarted node, from several addresses.
        for (name, mut receiver) in [("a", a), ("b", b), ("restarted", exchange("hush"))] {
            for from in [at(1), at(2), at(3)] {
                for datagram in &recorded {
                    match receiver.open(from, datagram).unwrap() {
                        Opened::Message(message) => panic!("{name} took {message:?} once more"),
                        Opened::Answer(_, answer) => {
                            assert!(answer.len() <= OVERHEAD + 8, "{name}: no more than it costs")
                        }
                        Opened::Nothing => {}
                    }
                }
            }
            assert!(receiver.senders.len() <= 1, "{name} has learned nothing");
        }
    }

    #[test]
    fn a_greeting_may_come_from_another_address_of_the_same_host() {
        let (mut a, mut b) = (exchange("hush"), exchange("hush"));
        let Ok(Opened::Answer(_, greeting)) = b.open(at(1), &a.seal(at(2), b"one")) else { panic!("no greeting") };
        let mapped = "[::ffff:10.0.0.1]:2".parse().unwrap();
        let Ok(Opened::Answer(to, again)) = a.open(mapped, &greeting) else { panic!("not sent again") };
        assert_eq!((to, b.open(at(1), &again)), (at(2), Ok(Opened::Message(b"one".to_vec()))));
    }

    #[test]
    fn a_greeting_may_come_many_rounds_late() {
        let (mut a, mut b) = (exchange("hush"), exchange("hush"));
        let Ok(Opened::Answer(_, greeting)) = b.open(at(1), &a.seal(at(2), b"one")) else { panic!("no greeting") };
        for port in [2, 3].repeat(100) {
            a.seal(at(port), b"later");
        }
        let Ok(Opened::Answer(_, again)) = a.open(at(2), &greeting) else { panic!("not sent again") };
        assert_eq!(b.open(at(1), &again), Ok(Opened::Message(b"later".to_vec())));
    }

    #[test]
    fn reflected_and_withheld_datagrams_are_rejected() {
        let (mut a, mut b) = (exchange("hush"), exchange("hush"));
        carry(&mut a, &mut b, b"one");
        let kept = a.seal(at(2), b"two");
        assert_eq!(a.open(at(2), &kept), Ok(Opened::Nothing), "its own");
        b.renew_token();
        assert!(!matches!(b.open(at(1), &kept), Ok(Opened::Message(_))));
        assert_eq!(carry(&mut a, &mut b, b"three").1, [b"three".to_vec()]);
    }

    #[test]
    fn a_peer_restart_costs_one_greeting() {
        let (mut a, mut b) = (exchange("hush"), exchange("hush"));
        carry(&mut a, &mut b, b"one");
        let mut restarted = exchange("hush");
        let (wire, arrived) = carry(&mut a, &mut restarted, b"two");
        assert_eq!((wire.len(), arrived), (3, vec![b"two".to_vec()]));
    }

    #[test]
    fn a_secret_is_changed_host_by_host() {
        for (one, other) in [("old", "old,new"), ("new,old", "old,new"), ("new", "new,old")] {
            assert_eq!(carry(&mut exchange(one), &mut exchange(other), b"one").1.len(), 1);
            assert_eq!(carry(&mut exchange(other), &mut exchange(one), b"one").1.len(), 1);
        }
        let stranger = exchange("guess").seal(at(1), b"one");
        assert_eq!(exchange("hush").open(at(2), &stranger), Err(DecryptError));
    }

    #[test]
    fn one_bit_changed_anywhere_is_refused() {
        let (mut a, mut b) = (exchange("hush"), exchange("hush"));
        carry(&mut a, &mut b, b"one");
        let datagram = a.seal(at(2), b"two");
        for bit in 0..datagram.len() * 8 {
            let mut changed = datagram.clone();
            changed[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(b.open(at(1), &changed), Err(DecryptError), "bit {bit}");
        }
        for len in 0..datagram.len() {
            assert_eq!(b.open(at(1), &datagram[..len]), Err(DecryptError), "{len} bytes");
        }
        assert_eq!(b.open(at(1), &datagram), Ok(Opened::Message(b"two".to_vec())));
    }

    #[test]
    fn numbers_are_taken_once_in_whatever_order() {
        let mut taken = ReplayFilter::default();
        let mut seen = std::collections::BTreeSet::new();
        let mut number = 1_u64;
        for step in 0..20_000_u64 {
            // Back and forth by up to 100, with a leap now and then.
            let leap = if step % 997 == 0 { 500 } else { 0 };
            number = (number + leap + step * step % 201).saturating_sub(100).max(1);
            let highest = seen.last().copied().unwrap_or(0);
            let due = !seen.contains(&number) && number + REPLAY_WINDOW >= highest;
            assert_eq!(taken.take(number), due, "{number} after {highest}");
            seen.insert(number);
        }
    }

    #[test]
    fn more_senders_than_can_be_remembered_cost_one_greeting() {
        let mut b = exchange("hush");
        for _ in 0..SENDERS_MAX + 10 {
            let mut a = exchange("hush");
            // The sender that overflows the table succeeds with its second message.
            assert!((0..2).any(|_| !carry(&mut a, &mut b, b"one").1.is_empty()));
        }
        // All senders had one address, so the table of addresses needs its own overflow.
        for port in 0..=PEERS_MAX as u16 {
            b.seal(at(port), b"one");
        }
        assert!(b.senders.len() <= SENDERS_MAX && b.peers.len() <= PEERS_MAX);
    }
}
