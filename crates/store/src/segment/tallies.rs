//! What the store keeps count of for each kind of key. No transaction guards these words.

use std::sync::atomic::AtomicU64;

use crate::kind::Kind;

/// Times are coarse monotonic milliseconds, and 0 is never.
#[repr(C)]
pub(crate) struct Tallies {
    pub by_kind: [Tally; Kind::ALL.len()],
    /// When a marker last had to give way.
    pub marker_flood_ms: AtomicU64,
    /// The new counters that were made as limits since the last report.
    pub counters_as_limits: AtomicU64,
}

/// The part of one kind.
#[repr(C)]
pub(crate) struct Tally {
    /// The sum of the shards' bytes. A killed process may leave it wrong until a sweep has gone round.
    pub bytes: AtomicU64,
    /// How many buckets eviction has passed.
    pub hand: AtomicU64,
    /// The same for the search for expired entries. With one hand for both, eviction would skip entries.
    pub search_hand: AtomicU64,
    /// Evictions and refusals.
    pub troubles: [AtomicU64; 2],
    /// The same at the last report.
    pub reported: [AtomicU64; 2],
    /// The entries that eviction spares, by the last census.
    pub spared: AtomicU64,
    /// The next census is due after so many evictions.
    pub census_in: AtomicU64,
    /// It is also due at this time.
    pub census_due_ms: AtomicU64,
}
