//! Derives one key from each secret in php.ini or in the secret file. The layers above see only the keys.

use hkdf::Hkdf;
use sha2::Sha256;
use zeroize::{Zeroize, Zeroizing};

/// Most secrets at a time. A rotation needs only two.
pub const SECRETS_MAX: usize = 4;

/// A secret with fewer bytes gets a warning.
const STRONG_LEN: usize = 16;

/// Some editors begin a file with this mark.
pub(super) const BOM: &str = "\u{feff}";
/// Length of a key in bytes.
pub const KEY_LEN: usize = 32;

/// A key derived from a secret. It is wiped on drop and never printed.
#[derive(Clone, PartialEq, Eq)]
pub struct SecretKey(pub [u8; KEY_LEN]);

impl SecretKey {
    /// The key of a secret (HKDF-SHA-256, the first step of RFC 5869).
    pub fn of(secret: &[u8]) -> Self {
        let (extracted, _) = Hkdf::<Sha256>::extract(Some(b"ephpm_kv"), secret);
        let mut extracted: [u8; KEY_LEN] = extracted.into();
        let key = Self(extracted);
        extracted.zeroize();
        key
    }

    /// Derives the key for one purpose (HKDF-Expand). It reveals neither this key nor that of another purpose.
    pub fn for_purpose(&self, purpose: &str) -> Self {
        let mut derived = Self([0; KEY_LEN]);
        let keyed = Hkdf::<Sha256>::from_prk(&self.0).expect("a key is as long as the hash");
        keyed.expand(purpose.as_bytes(), &mut derived.0).expect("a key is not longer than 255 hashes");
        derived
    }
}

impl Drop for SecretKey {
    fn drop(&mut self) {
        self.0.zeroize();
    }
}

impl std::fmt::Debug for SecretKey {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("SecretKey(hidden)")
    }
}

/// The keys of all secrets; the first one encrypts. Empty if no secret is set.
pub type Keyring = Vec<SecretKey>;

/// Derives keys from comma-separated secrets, ignoring surrounding blanks. Returns `None` if a secret is empty, there
/// are more than [`SECRETS_MAX`], or the text was not UTF-8 (it contains a replacement character).
pub fn keys(text: &str) -> Option<Keyring> {
    if text.is_empty() {
        return Some(Keyring::new());
    }
    let secrets: Vec<&str> = text.split(',').map(str::trim).collect();
    let fits = secrets.len() <= SECRETS_MAX && !text.contains('\u{fffd}');
    (fits && secrets.iter().all(|secret| !bare(secret).is_empty())).then(|| keys_of(&secrets))
}

/// Released hosts encrypt with a key that has the byte order mark or the quotes of their secret. So each
/// secret keeps the key of its spelling, and the keys of its other spellings fill the keyring.
fn keys_of(secrets: &[&str]) -> Keyring {
    const SPELLINGS: [[&str; 2]; 4] = [["", ""], [BOM, ""], ["\"", "\""], ["'", "'"]];
    let spell = |secret: &str, [before, after]: [&str; 2]| Zeroizing::new([before, bare(secret), after].concat());
    let written = secrets.iter().map(|secret| {
        SPELLINGS
            .into_iter()
            .map(|it| spell(secret, it))
            .find(|it| **it == **secret)
            .unwrap_or_else(|| spell(secret, SPELLINGS[0]))
    });
    let others = SPELLINGS.into_iter().flat_map(|spelling| secrets.iter().map(move |secret| spell(secret, spelling)));
    let mut keys = Keyring::with_capacity(SECRETS_MAX);
    for key in written.chain(others).map(|secret| SecretKey::of(secret.as_bytes())) {
        if keys.len() < SECRETS_MAX && !keys.contains(&key) {
            keys.push(key);
        }
    }
    keys
}

/// A secret without a byte order mark and without a pair of quotes.
fn bare(secret: &str) -> &str {
    let secret = secret.trim_start_matches(BOM).trim();
    ['"', '\''].into_iter().find_map(|quote| secret.strip_prefix(quote)?.strip_suffix(quote)).unwrap_or(secret)
}

/// Says which of the comma-separated secrets is easy to guess, and why. The text shows no part of a secret.
pub(super) fn weakness(text: &str) -> Option<String> {
    let secrets = text.split(',').map(|secret| bare(secret.trim())).filter(|secret| !secret.is_empty());
    secrets.zip(1..).find_map(|(secret, number)| {
        if secret.contains(char::is_whitespace) {
            Some(format!("secret {number} has blanks, like prose (a comment needs its own line, and # before it)"))
        } else {
            (secret.len() < STRONG_LEN).then(|| format!("secret {number} is too short (under {STRONG_LEN} bytes)"))
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_secret_has_its_key_in_order() {
        assert_eq!(keys("").unwrap(), []);
        assert_eq!(keys("new, old").unwrap()[..2], [SecretKey::of(b"new"), SecretKey::of(b"old")]);
        for text in ["a,,b", ",", " ", "a,b,c,d,e", "caf\u{fffd}"] {
            assert!(keys(text).is_none(), "{text:?}");
        }
    }

    /// Hosts of different releases must derive the same keys.
    #[test]
    fn keys_stay_the_same() {
        let hex = |key: &SecretKey| key.0.iter().map(|byte| format!("{byte:02x}")).collect::<String>();
        let key = SecretKey::of(b"hush");
        assert_eq!(hex(&key), "021e4051a04ee408b70e7ec05a9dbd0868ec255562d92ca8875577a81a0de5fa");
        assert_eq!(hex(&key.for_purpose("gossip")), "781ffafcee12a1468a852412fff744e1195ce3de2a67d11fafbde09ac358d913");
        assert_ne!(key.for_purpose("gossip"), key.for_purpose("data plane"));
        assert_eq!(format!("{key:?}"), "SecretKey(hidden)");
    }

    #[test]
    fn short_secrets_and_prose_are_weak() {
        const STRONG: &str = "q1Zk3v0P8yJm5c2R";
        for text in ["", STRONG, &format!("{BOM}\"{STRONG}\" , {STRONG}")] {
            assert_eq!(weakness(text), None, "{text}");
        }
        for (text, words) in [
            (format!("'{}'", &STRONG[1..]), "secret 1 is too short"),
            (format!("{STRONG},changeme"), "secret 2 is too short"),
            (format!("This file is managed by Puppet,{STRONG}"), "secret 1 has blanks"),
            (format!("{STRONG} # production"), "secret 1 has blanks"),
        ] {
            assert!(weakness(&text).is_some_and(|why| why.starts_with(words)), "{text}");
        }
    }
}
