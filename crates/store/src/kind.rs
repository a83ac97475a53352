//! The kinds of keys, and their claims on a full memory. See `docs/design/memory.md`.

/// A longer value of `setnx` is a [`Kind::LooseMarker`], in bytes.
pub const MARKER_LEN_MAX: usize = 256;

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
    /// A value that its script wants to stay. It is never evicted.
    Keep,
    /// A value of `setnx`. It stays until markers have all the memory that they may have.
    Marker,
    /// A marker that is long, or a text without a TTL. Programs fill caches with these, so they give way by weight.
    LooseMarker,
}

impl Kind {
    /// Every kind, in the order of its numbers. Snapshots and the protocol have these numbers.
    pub const ALL: [Self; 12] = [
        Self::Cache,
        Self::Integer,
        Self::Counter,
        Self::Lock,
        Self::Limit,
        Self::NewSession,
        Self::Session,
        Self::Tombstone,
        Self::Evicted,
        Self::Keep,
        Self::Marker,
        Self::LooseMarker,
    ];

    /// The kinds that an operator sees.
    pub const SHOWN: &[Self] = &[
        Self::Cache,
        Self::Integer,
        Self::Counter,
        Self::Lock,
        Self::Limit,
        Self::NewSession,
        Self::Session,
        Self::Tombstone,
        Self::Keep,
        Self::Marker,
    ];

    /// The kinds that do not give way to others.
    pub const LASTING: [Self; 4] = [Self::Counter, Self::Lock, Self::Keep, Self::Marker];

    /// The kind with this number.
    pub fn from_code(code: u8) -> Option<Self> {
        Self::ALL.get(usize::from(code)).copied()
    }

    /// The kind that a script asks for by this name.
    pub fn asked_as(name: &[u8]) -> Option<Self> {
        match name {
            b"cache" => Some(Self::Cache),
            b"keep" => Some(Self::Keep),
            b"marker" => Some(Self::Marker),
            b"limit" => Some(Self::Limit),
            b"lock" => Some(Self::Lock),
            _ => None,
        }
    }

    /// The one of [`Self::SHOWN`] that it counts as.
    pub fn shown(self) -> Self {
        match self {
            Self::Evicted => Self::Tombstone,
            Self::LooseMarker => Self::Marker,
            other => other,
        }
    }

    /// Whether eviction ranks such keys by their recent reads.
    pub(crate) fn is_cached(self) -> bool {
        matches!(self, Self::Cache | Self::Integer | Self::LooseMarker)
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
            Self::Keep => "keep",
            Self::Marker | Self::LooseMarker => "markers",
        }
    }

    /// Whether it is none of [`Self::LASTING`].
    pub fn is_evictable(self) -> bool {
        !Self::LASTING.contains(&self)
    }

    /// Whether an increment makes a counter of such a key.
    pub(crate) fn is_uncounted(self) -> bool {
        matches!(self, Self::Integer | Self::Marker | Self::LooseMarker)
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
            Self::Lock | Self::NewSession | Self::Evicted | Self::Keep | Self::Marker => 10,
            Self::Integer | Self::Tombstone | Self::LooseMarker => 5,
        }
    }

    /// Whether its reserve is a part of other kinds' reserves. That leaves counters 90% of the memory.
    pub(crate) fn borrows_reserve(self) -> bool {
        matches!(self, Self::Keep | Self::Marker | Self::LooseMarker)
    }

    /// Whether its reserve gives way when no other memory is left for another kind's reserve.
    pub(crate) fn lends_reserve(self) -> bool {
        matches!(self, Self::Cache | Self::NewSession | Self::Evicted)
    }

    /// Kinds that all want more memory divide it in the ratio of their weights.
    pub(crate) fn weight(self) -> u64 {
        match self {
            Self::Evicted => 0,
            Self::Tombstone => 1,
            Self::Cache | Self::NewSession => 2,
            Self::Limit => 4,
            Self::Integer | Self::Counter | Self::Lock | Self::Keep | Self::Marker | Self::LooseMarker => 6,
            Self::Session => 12,
        }
    }
}
