//! The call statistics of one thread. An addition in shared memory costs a tenth of an increment, so the thread counts
//! its local calls and flushes them in batches.

use std::cell::Cell;
use std::sync::atomic::Ordering;

use kv_node::caller::Why;
use kv_store::metrics::{Metrics, OP_KINDS, OpKind, Path};
use kv_store::segment::Segment;
use kv_store::segment::hits::{self, Counted};

use crate::bridge::lifecycle::fork::pid;

/// The thread flushes after this many calls of one kind.
const MANY: u64 = 256;

struct ThreadStats {
    /// Whether the last call was answered without the owner.
    degraded: Cell<bool>,
    /// The reason for the last degraded answer.
    why: Cell<Option<Why>>,
    /// By kind: calls that were answered here, and that the segment knows nothing of.
    local: [Cell<u64>; OP_KINDS],
    /// Hits and misses that the segment knows nothing of.
    hits: [Cell<u64>; hits::FIELDS.len()],
}

thread_local! {
    static STATS: ThreadStats = const {
        ThreadStats {
            degraded: Cell::new(false),
            why: Cell::new(None),
            local: [const { Cell::new(0) }; OP_KINDS],
            hits: [const { Cell::new(0) }; hits::FIELDS.len()],
        }
    };
}

/// A call that was answered like this.
#[inline(always)]
pub(crate) fn record(metrics: &Metrics, op: OpKind, path: Path) {
    STATS.with(|stats| {
        stats.degraded.set(path == Path::Degraded);
        if path != Path::Local {
            return metrics.count(pid() as usize, op, path, 1);
        }
        let local = &stats.local[op as usize];
        local.set(local.get() + 1);
        if local.get() == MANY {
            metrics.count(pid() as usize, op, path, local.take());
        }
    });
}

/// Counts hits, or misses, in this thread. Returns whether a flush is due.
#[inline(always)]
#[must_use]
pub fn record_hits(counted: Counted, is_hit: bool, count: u32) -> bool {
    STATS.with(move |stats| {
        let cell = &stats.hits[counted as usize + usize::from(!is_hit)];
        cell.set(cell.get() + u64::from(count));
        cell.get() >= MANY
    })
}

/// Adds this thread's counts to the segment.
pub(crate) fn flush(segment: &Segment) {
    STATS.with(|stats| {
        for (op, local) in OpKind::ALL.into_iter().zip(&stats.local).filter(|(_, local)| local.get() > 0) {
            segment.metrics().count(pid() as usize, op, Path::Local, local.take());
        }
        segment.appendix().hits.add(pid() as usize, stats.hits.each_ref().map(Cell::take));
    });
}

/// Discards the counts, as a forked child must: the parent reports them. It runs in the fork's handler, so it may touch
/// only cells of this thread.
pub(crate) fn discard() {
    STATS.with(|stats| stats.local.iter().chain(&stats.hits).for_each(|count| count.set(0)));
}

/// Whether this thread's last call was answered without the owner.
pub(crate) fn degraded() -> bool {
    STATS.with(|stats| stats.degraded.get())
}

/// Sets the result of [`degraded`], and returns the previous one.
pub(crate) fn set_degraded(degraded: bool) -> bool {
    STATS.with(|stats| stats.degraded.replace(degraded))
}

/// Runs `calls` that the script has not asked for, and leaves the result of [`degraded`] as it was.
pub(crate) fn unnoticed<T>(calls: impl FnOnce() -> T) -> T {
    let was_degraded = degraded();
    let result = calls();
    set_degraded(was_degraded);
    result
}

/// Counts the reason for a degraded answer, and keeps it for [`why`].
pub(crate) fn record_why(segment: &Segment, why: Why) {
    segment.annex().degraded[why.reason as usize].fetch_add(1, Ordering::Relaxed);
    STATS.with(|stats| stats.why.set(Some(why)));
}

/// Why this thread's last call was degraded, if it was.
pub(crate) fn why() -> Option<Why> {
    STATS.with(|stats| stats.why.get().filter(|_| stats.degraded.get()))
}
