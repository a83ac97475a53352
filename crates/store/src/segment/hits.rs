//! A host's hits and misses. See `docs/design/inspection.md`.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use super::samples::Samples;

/// The names of the counts, in `ephpm_kv_info()` and in the metrics.
pub const FIELDS: [&str; 4] = ["cache_hits", "cache_misses", "read_hits", "read_misses"];
/// The numbers of [`FIELDS`].
pub type Counts = [u64; FIELDS.len()];

/// A server's workers have nearly consecutive process ids, so few of them meet in a stripe.
const STRIPES: usize = 256;

/// What has hit or missed. Its number is the index of its hits in [`Counts`]; its misses follow.
#[derive(Clone, Copy, Debug)]
pub enum Counted {
    /// A question of the application to a cache, which may take any number of reads.
    Lookup = 0,
    /// A key whose value a function has returned, or has not found.
    Read = 2,
}

#[repr(C, align(64))]
struct Stripe([AtomicU64; FIELDS.len()]);

/// The counts of all processes. Zero is the initial state.
#[repr(C)]
pub struct Hits {
    stripes: [Stripe; STRIPES],
    /// The totals of the last 15 minutes.
    pub samples: Samples<{ FIELDS.len() }>,
}

impl Hits {
    /// Adds a batch of the process `pid`.
    pub fn add(&self, pid: usize, counts: Counts) {
        for (total, count) in self.stripes[pid % STRIPES].0.iter().zip(counts).filter(|(_, count)| *count != 0) {
            total.fetch_add(count, Relaxed);
        }
    }

    /// The counts since the segment was made.
    pub fn totals(&self) -> Counts {
        std::array::from_fn(|at| self.stripes.iter().map(|it| it.0[at].load(Relaxed)).fold(0, u64::wrapping_add))
    }
}
