//! The kinds of keys, and their claims on a full memory. See `docs/design/memory.md`.

use crate::record::{Key, canonical_integer};

/// What a key is used for. It decides what gives way when memory is full.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[repr(u8)]
pub enum Kind {
    /// A value that its writer can compute again.
    Cache,
    /// An integer that was set, and not incremented since.
    Integer,
    /// A counter of a script. It is never evicted.
    Counter,
    /// A lock. It is never evicted.
    Lock,
    /// The state of a rate limit for one client.
    Limit,
    /// A session that only one request has opened.
    NewSession,
    /// A session that a second request has opened. Also the lock and the user of any session.
    Session,
    /// The tombstone of a delete.
    Tombstone,
    /// The tombstone of an eviction.
    Evicted,
}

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
    /// Every kind, in the order of its numbers. Snapshots and the protocol have these numbers.
    pub const ALL: [Self; 9] = [
        Self::Cache,
        Self::Integer,
        Self::Counter,
        Self::Lock,
        Self::Limit,
        Self::NewSession,
        Self::Session,
        Self::Tombstone,
        Self::Evicted,
    ];

    /// The kinds that an operator sees. [`Self::Evicted`] counts as [`Self::Tombstone`].
    pub const SHOWN: &[Self] = Self::ALL.split_at(8).0;

    /// The kind with this number.
    pub fn from_code(code: u8) -> Option<Self> {
        Self::ALL.get(usize::from(code)).copied()
    }

    /// The kind that a script asks for by this name.
    pub fn asked_as(name: &[u8]) -> Option<Self> {
        match name {
            b"cache" => Some(Self::Cache),
            b"limit" => Some(Self::Limit),
            b"lock" => Some(Self::Lock),
            _ => None,
        }
    }

    /// Its name in metrics and reports.
    pub fn label(self) -> &'static str {
        match self {
            Self::Cache => "cache",
            Self::Integer => "integers",
            Self::Counter => "counters",
            Self::Lock => "locks",
            Self::Limit => "limits",
            Self::NewSession => "new_sessions",
            Self::Session => "sessions",
            Self::Tombstone | Self::Evicted => "tombstones",
        }
    }

    /// Whether entries of this kind are ever evicted.
    pub fn is_evictable(self) -> bool {
        !matches!(self, Self::Counter | Self::Lock)
    }

    /// Whether this is the kind of a tombstone.
    pub fn is_tombstone(self) -> bool {
        matches!(self, Self::Tombstone | Self::Evicted)
    }

    /// The thousandths of the memory that no other kind can take from this one.
    pub(crate) fn reserve_per_mille(self) -> u64 {
        match self {
            Self::Counter => 100,
            Self::Cache | Self::Limit | Self::Session => 20,
            Self::Lock | Self::NewSession | Self::Evicted => 10,
            Self::Integer | Self::Tombstone => 5,
        }
    }

    /// Kinds that all want more memory divide it in the ratio of their weights.
    pub(crate) fn weight(self) -> u64 {
        match self {
            Self::Evicted => 0,
            Self::Tombstone => 1,
            Self::Cache | Self::NewSession => 2,
            Self::Limit => 4,
            Self::Integer | Self::Counter | Self::Lock => 6,
            Self::Session => 12,
        }
    }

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

    /// The kind of a live entry of `key` that is written as this kind. The names of limits and sessions decide.
    pub(crate) fn for_key(self, key: Key<'_>) -> Self {
        match self {
            _ if key.is_limit() => Self::Limit,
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
