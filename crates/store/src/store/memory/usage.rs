//! Counts what takes the memory, and what a full memory has cost.

use std::sync::atomic::Ordering::Relaxed;

use super::layout::SHARDS;
use crate::kind::Kind;
use crate::metrics::KindUsage;
use crate::record::Stamp;
use crate::segment::words::load_all;
use crate::store::{Stats, Store, StoreCore};

/// Time between two reports of evictions and refusals, in milliseconds.
const REPORT_EVERY_MS: u64 = 60_000;
/// The indexes in `Tally::troubles`.
const EVICTIONS: usize = 0;
const REFUSALS: usize = 1;

/// What a full memory has cost since the last report.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MemoryReport {
    kinds: [KindUsage; Kind::ALL.len()],
    /// The new counters that were made as limits.
    pub counters_as_limits: u64,
}

impl MemoryReport {
    /// The use of memory by `kind`, with its evictions and refusals since the last report.
    pub fn of(&self, kind: Kind) -> KindUsage {
        self.kinds[kind as usize]
    }
}

impl StoreCore {
    fn count_trouble(&self, kind: Kind, trouble: usize) {
        let global = self.area.global();
        self.area.tally(kind.shown()).troubles[trouble].fetch_add(1, Relaxed);
        // Evictions from a cache are no news.
        if (kind, trouble) != (Kind::Cache, EVICTIONS) && global.has_news.load(Relaxed) == 0 {
            global.has_news.store(1, Relaxed);
        }
    }

    pub(crate) fn count_eviction(&self, kind: Kind) {
        // The eviction that left this tombstone was counted.
        if kind != Kind::Evicted {
            self.count_trouble(kind, EVICTIONS);
        }
        if !kind.is_tombstone() {
            self.area.segment().metrics().evictions.fetch_add(1, Relaxed);
        }
    }

    pub(crate) fn count_refusal(&self, kind: Kind) {
        self.count_trouble(kind, REFUSALS);
        self.area.segment().metrics().memory_full.fetch_add(1, Relaxed);
    }

    pub(crate) fn count_counter_as_limit(&self) {
        self.area.annex().tallies.counters_as_limits.fetch_add(1, Relaxed);
        self.area.global().has_news.store(1, Relaxed);
    }

    /// The number of entries and their bytes, of the kinds that `counts` accepts, from the shards' exact counts.
    pub(super) fn usage_where(&self, counts: impl Fn(Kind) -> bool) -> [u64; 2] {
        let mut sums = [0_u64; 2];
        for kind in Kind::ALL.into_iter().filter(|kind| counts(*kind)) {
            for usage in (0..SHARDS).map(|index| self.area.shard(index).usage(kind)) {
                sums = [0, 1].map(|at| sums[at].saturating_add(usage[at].load(Relaxed)));
            }
        }
        sums
    }

    /// Corrects the sums that a killed process has left wrong.
    pub(crate) fn recount_bytes(&self) {
        for kind in Kind::ALL {
            let [_, bytes] = self.usage_where(|other| other == kind);
            self.area.tally(kind).bytes.store(bytes, Relaxed);
        }
    }
}

impl Store {
    /// How full the store is.
    pub fn stats(&self) -> Stats {
        let area = &self.inner.area;
        let [entries, live_bytes] = self.inner.usage_where(|kind| !kind.is_tombstone());
        let [tombstones, tombstone_bytes] = self.inner.usage_where(Kind::is_tombstone);
        Stats {
            entries,
            tombstones,
            bytes_used: live_bytes.saturating_add(tombstone_bytes),
            bytes_total: area.capacity(),
            pending: area.global().pending.load(Relaxed),
        }
    }

    /// The use of memory by one of [`Kind::SHOWN`], with all evictions and refusals since the segment was made.
    pub fn usage_of(&self, kind: Kind) -> KindUsage {
        let [entries, bytes] = self.inner.usage_where(|other| other.shown() == kind);
        let [evictions, refusals] = load_all(&self.inner.area.tally(kind).troubles);
        KindUsage { bytes, entries, evictions, refusals }
    }

    /// The same for all of them, in their order.
    pub fn usage_by_kind(&self) -> [KindUsage; Kind::SHOWN.len()] {
        std::array::from_fn(|index| self.usage_of(Kind::SHOWN[index]))
    }

    /// At most one process of the host gets a report per minute. Without news it costs one load.
    #[inline]
    pub fn memory_report(&self) -> Option<MemoryReport> {
        let global = self.inner.area.global();
        if global.has_news.load(Relaxed) == 0 {
            return None;
        }
        let now_ms = self.clock().now_ms();
        let next = |due_ms| (now_ms >= due_ms).then_some(now_ms + REPORT_EVERY_MS);
        self.annex().next_warning_ms.fetch_update(Relaxed, Relaxed, next).ok()?;
        global.has_news.store(0, Relaxed);
        let kinds = Kind::ALL.map(|kind| {
            let mut usage = self.usage_of(kind);
            let reported = &self.inner.area.tally(kind).reported;
            usage.evictions = usage.evictions.saturating_sub(reported[EVICTIONS].swap(usage.evictions, Relaxed));
            usage.refusals = usage.refusals.saturating_sub(reported[REFUSALS].swap(usage.refusals, Relaxed));
            usage
        });
        Some(MemoryReport { kinds, counters_as_limits: self.annex().tallies.counters_as_limits.swap(0, Relaxed) })
    }

    /// Whether at least half of the memory is free.
    pub fn is_half_empty(&self) -> bool {
        self.inner.area.free_bytes() > self.inner.area.capacity() / 2
    }

    /// Whether this host has evicted a limit within the last `ms` milliseconds. A window that long may lack hits.
    #[inline]
    pub fn has_evicted_limit_within(&self, ms: u64) -> bool {
        self.inner.is_within(&self.inner.area.global().limit_evicted_ms, ms)
    }

    /// The stamp of the latest delete whose tombstone this host has evicted; 0: none.
    pub fn forgotten_delete(&self) -> Stamp {
        self.inner.area.global().forgotten_delete.get()
    }
}
