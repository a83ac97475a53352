//! The kinds of keys, and their claims on a full memory. See `docs/design/memory.md`.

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
}
