//! A ring of a host's totals over the last 15 minutes, for the graphs of the status page.

use std::sync::atomic::{AtomicU64, Ordering};

use super::words::{load_all, store_all};

/// Time between two samples, in milliseconds.
const EVERY_MS: u64 = 10_000;
const KEPT: usize = 90;

/// The names of a sample's numbers.
pub const FIELDS: [&str; 5] = ["calls", "remote", "degraded", "refused", "memory_used"];
/// The numbers of [`FIELDS`].
pub type Totals = [u64; FIELDS.len()];

#[repr(C)]
struct Sample<const N: usize> {
    /// Coarse monotonic milliseconds; 0: none.
    at_ms: AtomicU64,
    totals: [AtomicU64; N],
}

/// The ring, with `N` numbers in a sample. Zero is an empty one.
#[repr(C)]
pub struct Samples<const N: usize = { FIELDS.len() }>([Sample<N>; KEPT]);

impl<const N: usize> Samples<N> {
    /// Stores `totals`, unless the current period has its sample.
    #[inline]
    pub fn take_if_due(&self, now_ms: u64, totals: impl FnOnce() -> [u64; N]) {
        let sample = &self.0[(now_ms / EVERY_MS) as usize % KEPT];
        if sample.at_ms.load(Ordering::Relaxed) / EVERY_MS != now_ms / EVERY_MS {
            store_all(&sample.totals, totals());
            sample.at_ms.store(now_ms, Ordering::Release);
        }
    }

    /// The samples with their age in milliseconds, oldest first.
    pub fn list(&self, now_ms: u64) -> Vec<(u64, [u64; N])> {
        let read = |sample: &Sample<N>| {
            let age_ms = now_ms.checked_sub(sample.at_ms.load(Ordering::Acquire))?;
            (age_ms < now_ms.min(EVERY_MS * (KEPT as u64 - 1))).then(|| (age_ms, load_all(&sample.totals)))
        };
        let mut samples: Vec<_> = self.0.iter().filter_map(read).collect();
        samples.sort_by_key(|(age_ms, _)| std::cmp::Reverse(*age_ms));
        samples
    }
}
