//! Shows a *fingerprint* in place of each part of a client's identity that may be a secret.

use ipnet::IpNet;

use super::keys::{VALUE_MARK, identity_in, sha256_hex, with_identity};
use crate::parse::address::address;

/// How a fingerprint begins. A shell needs no quotes for it.
const MARK: &[u8] = b"secret-";

/// Its hexadecimal digits.
const DIGITS: usize = 16;

/// A value of so many bytes is taken for a token, whatever the settings say. A block needs no rule.
const TOKEN_LEN_MIN: usize = 20;

/// Whether the value of this variable of `ephpm_ratelimit.key` may be a secret.
pub(crate) fn is_secret_variable(name: &str) -> bool {
    !["PHP_AUTH_USER", "REMOTE_USER", "REMOTE_ADDR", "HTTP_HOST", "SERVER_NAME"].contains(&name)
}

/// Which parts of an identity are hidden. An address never is.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Hide {
    /// Long ones that are no mail addresses.
    Tokens,
    /// All.
    Values,
}

fn parts(identity: &[u8]) -> impl Iterator<Item = &[u8]> {
    identity.split(|byte| *byte == b'|')
}

fn fingerprint(part: &[u8]) -> Vec<u8> {
    [MARK, &sha256_hex(part)[..DIGITS]].concat()
}

/// Whether an identity that a list has shown has a fingerprint.
pub fn has_fingerprint(shown: &[u8]) -> bool {
    let is_digits = |rest: &[u8]| rest.len() == DIGITS && rest.iter().all(u8::is_ascii_hexdigit);
    parts(shown).any(|part| part.strip_prefix(MARK).is_some_and(is_digits))
}

/// The parts of `identity` that `shown` stands for: all, or a run of them.
pub fn revealed(shown: &[u8], identity: &[u8]) -> Option<Vec<u8>> {
    // A client may send another's fingerprint as its own key.
    let fits = |(shown, part): (&[u8], &&[u8])| {
        if has_fingerprint(shown) { shown == fingerprint(part) } else { shown == *part }
    };
    let all: Vec<&[u8]> = parts(identity).collect();
    all.windows(parts(shown).count()).find(|run| parts(shown).zip(*run).all(fits)).map(|run| run.join(&b'|'))
}

impl Hide {
    fn hides(self, part: &[u8]) -> bool {
        let text = str::from_utf8(part.strip_prefix(VALUE_MARK).unwrap_or(part)).unwrap_or_default();
        let is_address = text == "unix:" || address(text).is_some() || text.parse::<IpNet>().is_ok();
        let is_token = part.len() >= TOKEN_LEN_MIN && !part.contains(&b'@');
        !part.is_empty() && !is_address && (self == Self::Values || is_token)
    }

    /// An identity for a list or a log.
    pub fn in_identity(self, identity: &[u8]) -> Vec<u8> {
        let shown = parts(identity).map(|part| if self.hides(part) { fingerprint(part) } else { part.into() });
        shown.collect::<Vec<_>>().join(&b'|')
    }

    /// The same for the key of a limit. A script's own key stays as it is.
    pub fn in_key(self, key: &[u8]) -> Vec<u8> {
        with_identity(key, &self.in_identity(identity_in(key).unwrap_or_default()))
    }
}
