//! Decides the kind of what is written, from the key, the value and the operation.

use crate::kind::Kind;
use crate::record::{Key, canonical_integer};

/// Longest value, in bytes, that counts as a lock only because of how it was written.
const LOCK_LEN_MAX: usize = 256;

/// How a value is written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Write {
    /// Whatever the key holds.
    Set,
    /// Only if the key is absent. `expires`: with a TTL.
    Claim { expires: bool },
    /// As a change of the value that the key holds.
    Update,
}

impl Kind {
    /// The kind of a value whose writer names none. `old` is the kind of the live entry that it replaces.
    pub(crate) fn of_write(write: Write, old: Option<Self>, value: &[u8]) -> Self {
        let (is_integer, is_short) = (canonical_integer(value).is_some(), value.len() <= LOCK_LEN_MAX);
        match (write, old) {
            _ if is_short && (value.starts_with(b"holder:") || value.starts_with(b"held:")) => Self::Lock,
            // A 0 begins a count.
            (Write::Claim { expires: true }, _) if is_short && value != b"0" => Self::Lock,
            (_, Some(Self::Lock)) if is_short => Self::Lock,
            (Write::Update, Some(old @ (Self::Cache | Self::Limit))) => old,
            _ if !is_integer => Self::Cache,
            (Write::Set, old) if old != Some(Self::Counter) => Self::Integer,
            _ => Self::Counter,
        }
    }

    /// Whether a conditional write of `value` takes or renews a lock. `named` is the kind that its writer names, and
    /// `claims` says that it needs the key to be absent.
    pub fn takes_lock(named: Option<Self>, claims: bool, value: &[u8]) -> bool {
        let write = if claims { Write::Claim { expires: true } } else { Write::Update };
        named.unwrap_or_else(|| Self::of_write(write, None, value)) == Self::Lock
    }

    /// The kind of a live entry of `key` that is written as this kind. The names of limits and sessions decide.
    pub(crate) fn for_key(self, key: Key<'_>) -> Self {
        match self {
            // The places of requests in flight and the bans by hand must outlast a flood.
            Self::Lock if key.is_limit() => Self::Lock,
            _ if key.is_limit() => Self::Limit,
            Self::Counter => Self::Counter,
            _ if key.is_session_lock() || key.is_session_user() => Self::Session,
            Self::Session if key.is_session() => Self::Session,
            _ if key.is_session() => Self::NewSession,
            Self::NewSession | Self::Session | Self::Tombstone | Self::Evicted => Self::Cache,
            other => other,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_write_without_a_kind_gets_one_by_its_habits() {
        let (lock, add) = (Write::Claim { expires: true }, Write::Claim { expires: false });
        let page = [b'x'; LOCK_LEN_MAX + 1];
        for (write, old, value, kind) in [
            (Write::Set, None, &b"text"[..], Kind::Cache),
            (Write::Set, None, b"7", Kind::Integer),
            (Write::Set, Some(Kind::Counter), b"7", Kind::Counter),
            (Write::Set, Some(Kind::Lock), b"renewed", Kind::Lock),
            (Write::Set, Some(Kind::Lock), &page, Kind::Cache),
            (lock, None, b"1", Kind::Lock),
            (lock, None, b"0", Kind::Counter),
            (lock, None, &page, Kind::Cache),
            (add, None, b"text", Kind::Cache),
            (add, None, b"7", Kind::Counter),
            (add, None, b"holder:1:2:3:4 owner=anne", Kind::Lock),
            (Write::Update, Some(Kind::Cache), b"7", Kind::Cache),
            (Write::Update, Some(Kind::Integer), b"8", Kind::Counter),
            (Write::Update, Some(Kind::Counter), b"8x", Kind::Cache),
        ] {
            assert_eq!(Kind::of_write(write, old, value), kind, "{write:?} over {old:?}");
        }
    }
}
