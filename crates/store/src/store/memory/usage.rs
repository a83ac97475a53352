//! Counts what takes the memory, and what a full memory has cost.

use std::sync::atomic::Ordering::Relaxed;

use super::layout::{KINDS, SHARDS};
use crate::kind::Kind;
use crate::metrics::KindUsage;
use crate::store::{Stats, Store, StoreCore};

/// Time between two reports of evictions and refusals, in milliseconds.
const REPORT_EVERY_MS: u64 = 60_000;
/// The indexes in `Global::troubles`.
const EVICTIONS: usize = 0;
const REFUSALS: usize = 1;

impl StoreCore {
    fn count_trouble(&self, kind: Kind, trouble: usize) {
        let global = self.area.global();
        global.troubles[kind as usize][trouble].fetch_add(1, Relaxed);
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
        self.count_trouble(kind.min(Kind::Tombstone), REFUSALS);
        self.area.segment().metrics().memory_full.fetch_add(1, Relaxed);
    }

    /// By kind: the number of entries and their bytes, from the shards' exact counts.
    fn usage(&self) -> [[u64; 2]; KINDS] {
        let mut sums = [[0_u64; 2]; KINDS];
        for shard in (0..SHARDS).map(|index| self.area.shard(index)) {
            for (sum, count) in sums.as_flattened_mut().iter_mut().zip(shard.usage.as_flattened()) {
                *sum = sum.saturating_add(count.load(Relaxed));
            }
        }
        sums
    }

    /// Corrects the sums that a killed process has left wrong.
    pub(crate) fn recount_bytes(&self) {
        self.area.global().bytes.iter().zip(self.usage()).for_each(|(sum, [_, bytes])| sum.store(bytes, Relaxed));
    }
}

impl Store {
    /// How full the store is.
    pub fn stats(&self) -> Stats {
        let (area, usage) = (&self.inner.area, self.inner.usage());
        let sum = |kinds: &[[u64; 2]], at: usize| kinds.iter().map(|kind| kind[at]).fold(0, u64::saturating_add);
        let (live, tombstones) = usage.split_at(Kind::Tombstone as usize);
        Stats {
            entries: sum(live, 0),
            tombstones: sum(tombstones, 0),
            bytes_used: sum(&usage, 1),
            bytes_total: area.capacity(),
            pending: area.global().pending.load(Relaxed),
        }
    }

    /// The use of memory by the kinds of [`Kind::SHOWN`], with all evictions and refusals since the segment was made.
    pub fn usage_by_kind(&self) -> [KindUsage; Kind::SHOWN.len()] {
        let (mut usage, troubles) = (self.inner.usage(), &self.inner.area.global().troubles);
        let [tombstones, evicted] = [Kind::Tombstone, Kind::Evicted].map(|kind| usage[kind as usize]);
        usage[Kind::Tombstone as usize] = [0, 1].map(|at| tombstones[at].saturating_add(evicted[at]));
        std::array::from_fn(|kind| {
            let ([entries, bytes], [evictions, refusals]) =
                (usage[kind], troubles[kind].each_ref().map(|count| count.load(Relaxed)));
            KindUsage { bytes, entries, evictions, refusals }
        })
    }

    /// Like [`Self::usage_by_kind`], with the evictions and refusals since the last report. At most one process of the
    /// host gets a report per minute. Without news it costs one load.
    #[inline]
    pub fn memory_report(&self) -> Option<[KindUsage; Kind::SHOWN.len()]> {
        let global = self.inner.area.global();
        if global.has_news.load(Relaxed) == 0 {
            return None;
        }
        let now_ms = self.clock().now_ms();
        let next = |due_ms| (now_ms >= due_ms).then_some(now_ms + REPORT_EVERY_MS);
        self.segment().annex().next_warning_ms.fetch_update(Relaxed, Relaxed, next).ok()?;
        global.has_news.store(0, Relaxed);
        let mut report = self.usage_by_kind();
        for (usage, reported) in report.iter_mut().zip(&global.reported) {
            usage.evictions = usage.evictions.saturating_sub(reported[EVICTIONS].swap(usage.evictions, Relaxed));
            usage.refusals = usage.refusals.saturating_sub(reported[REFUSALS].swap(usage.refusals, Relaxed));
        }
        Some(report)
    }

    /// Whether at least half of the memory is free.
    pub fn is_half_empty(&self) -> bool {
        self.inner.area.free_bytes() > self.inner.area.capacity() / 2
    }

    /// Whether this host has evicted a limit within the last `ms` milliseconds. A window that long may lack hits.
    #[inline]
    pub fn has_evicted_limit_within(&self, ms: u64) -> bool {
        let at_ms = self.inner.area.global().limit_evicted_ms.load(Relaxed);
        at_ms != 0 && self.clock().now_ms().saturating_sub(at_ms) < ms
    }

    /// The stamp of the latest delete whose tombstone this host has evicted; 0: none.
    pub fn forgotten_delete(&self) -> u64 {
        self.inner.area.global().forgotten_delete.load(Relaxed)
    }
}
