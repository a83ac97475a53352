//! The kinds of keys, and their claims on a full memory. See `docs/design/memory.md`.

use crate::named_enum;

/// A longer value of `setnx` is a [`Kind::LooseMarker`], in bytes.
pub const MARKER_LEN_MAX: usize = 256;

named_enum! {
    /// What a key is used for. It decides what gives way when memory is full.
    /// Snapshots and the protocol have its number.
    #[repr(u8)]
    #[derive(PartialOrd, Ord)]
    pub enum Kind {
        /// A value that its writer can compute again.
        Cache = "cache",
        /// An integer that was set, and not incremented since.
        Integer = "integers",
        /// A counter of a script. It is never evicted.
        Counter = "counters",
        /// A lock. It is never evicted.
        Lock = "locks",
        /// The state of a rate limit for one client.
        Limit = "limits",
        /// A session that only one request has opened.
        NewSession = "new_sessions",
        /// A session that a second request has opened. Also the lock and the user of any session.
        Session = "sessions",
        /// The tombstone of a delete.
        Tombstone = "tombstones",
        /// The tombstone of an eviction.
        Evicted = "tombstones",
        /// A value that its script wants to stay. It is never evicted.
        Keep = "keep",
        /// A value of `setnx`. It stays until markers have all the memory that they may have.
        Marker = "markers",
        /// A marker that is long, or a text without a TTL. Programs fill caches with these, so they give way by weight.
        LooseMarker = "markers",
    }
    /// Its name in metrics and reports.
    pub fn label;
}

impl Kind {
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
