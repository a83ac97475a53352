//! Chooses whether a caller spins or sleeps while it waits, by the measured latency of each mode on its connection.
//!
//! Sleeping and waking often takes longer than the answer. Also, the node reads the requests of several spinning
//! callers together. But among CPU-bound processes the scheduler runs a woken thread sooner, and on a slow network
//! spinning only wastes CPU time.

use std::cell::Cell;
use std::time::{Duration, Instant};

/// First and largest number of calls between trials of the slower mode.
const TRY_EVERY: (u32, u32) = (32, 2_048);

/// A peer is near if it has answered within so many nanoseconds. Waking the caller is then a large part of a call.
const NEAR_NS: u64 = 120_000;

/// It stays near for so many slower calls, because their caches may be cold.
const NEAR_FOR: u32 = 256;

/// A call of so many nanoseconds has waited for a processor, or for more than its answer.
const STALLED_NS: u64 = 1_000_000;

/// How long a thread does not spin after it has spun in vain: about the rest of a page.
const NO_SPIN_FOR: Duration = Duration::from_millis(3);

thread_local! {
    static NO_SPIN_UNTIL: Cell<Option<Instant>> = const { Cell::new(None) };
}

/// Records that no answer has come while this thread spun. It may have kept the answer from a processor: a yield does
/// not help if a hypervisor runs two virtual processors on one core.
pub(super) fn note_vain_spin(now: Instant) {
    NO_SPIN_UNTIL.set(Some(now + NO_SPIN_FOR));
}

/// Whether this thread has just spun in vain, and should sleep instead.
pub(super) fn has_spun_in_vain(now: Instant) -> bool {
    NO_SPIN_UNTIL.get().is_some_and(|until| now < until)
}

/// The estimated latency of each mode on one connection, in nanoseconds; 0: unknown.
#[derive(Debug, Default)]
pub(super) struct SpinPolicy {
    sleeping: u64,
    spinning: u64,
    /// Calls until the next trial of the slower mode. `every` is the current interval.
    left: u32,
    every: u32,
    /// For how many more calls the peer counts as near.
    near_for: u32,
}

impl SpinPolicy {
    /// Whether the next call should spin.
    pub fn next_spins(&mut self) -> bool {
        let usual = self.is_worth_spinning(self.spinning, self.sleeping);
        if let Some(left) = self.left.checked_sub(1) {
            self.left = left;
            return usual;
        }
        self.every = (2 * self.every).clamp(TRY_EVERY.0, TRY_EVERY.1);
        self.left = self.every;
        !usual
    }

    /// Spinning costs CPU time, so it must save more than a quarter of the latency. For a near peer it must only not be
    /// clearly slower: the calls of a page differ more from each other than the two modes do.
    fn is_worth_spinning(&self, spinning_ns: u64, sleeping_ns: u64) -> bool {
        4 * spinning_ns < sleeping_ns * if self.near_for != 0 { 12 } else { 3 }
    }

    /// Records the latency of an answered call.
    pub fn learn(&mut self, spinning: bool, took: Duration) {
        let (took, usual) = (took.as_nanos() as u64, self.is_worth_spinning(self.spinning, self.sleeping));
        self.near_for = if took < NEAR_NS { NEAR_FOR } else { self.near_for.saturating_sub(1) };
        let known = if spinning { &mut self.spinning } else { &mut self.sleeping };
        // The estimate stays near the quick calls, unless they stall.
        let most = *known + if took < STALLED_NS { *known / 4 } else { *known };
        *known = if *known == 0 { took } else { (*known + took.clamp(*known / 4, most)) / 2 };
        let wins = if spinning {
            self.is_worth_spinning(took, self.sleeping)
        } else {
            !self.is_worth_spinning(self.spinning, took)
        };
        if spinning != usual && wins {
            // The trial speaks for its mode, so the next call is another trial.
            (self.left, self.every) = (0, 0);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Counts how many of 10,000 calls spin, given each mode's latency in microseconds.
    fn spinning_calls(spin_policy: &mut SpinPolicy, sleeping: u64, spinning: u64) -> u32 {
        let mut calls = 0;
        for call in 0..10_000_u64 {
            let is_spinning = spin_policy.next_spins();
            // Adds occasional outliers in both modes.
            let late = if call % 37 == 5 { 3_000 } else { 0 };
            spin_policy.learn(is_spinning, Duration::from_micros(late + if is_spinning { spinning } else { sleeping }));
            calls += u32::from(is_spinning);
        }
        calls
    }

    #[test]
    fn the_policy_follows_the_faster_mode() {
        let mut spin_policy = SpinPolicy::default();
        assert!(spinning_calls(&mut spin_policy, 80, 40) > 9_500);
        assert!(spinning_calls(&mut spin_policy, 20, 130) < 500, "among processes that compute");
        assert!(spinning_calls(&mut spin_policy, 80, 40) > 8_500);
        let calls = spinning_calls(&mut spin_policy, 200, 200);
        assert!(calls > 200, "to a near peer with cold caches");
        assert!(calls < 500, "over a slow line");
        assert!(spinning_calls(&mut spin_policy, 90, 75) > 7_500, "to a near peer");
    }

    #[test]
    fn a_thread_that_has_spun_in_vain_sleeps_for_a_while() {
        let now = Instant::now();
        assert!(!has_spun_in_vain(now));
        note_vain_spin(now);
        assert!(has_spun_in_vain(now + NO_SPIN_FOR / 2) && !has_spun_in_vain(now + NO_SPIN_FOR));
        assert!(std::thread::spawn(move || !has_spun_in_vain(now)).join().unwrap());
    }
}
