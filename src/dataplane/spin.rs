//! Decides whether a caller spins or sleeps until its reply. It picks the way that was faster on the connection.
//!
//! Sleeping and waking often takes longer than the reply, and the requests of spinning callers are read together. But
//! among CPU-bound processes the scheduler runs woken threads first, and on a slow network spinning only wastes
//! processor time.

use std::time::Duration;

/// Calls after which the other way is tried again: at first, and when it has been slower many times.
const TRY_EVERY: (u32, u32) = (32, 2_048);

/// The latency of both ways on one connection, in nanoseconds; 0: not known.
#[derive(Debug, Default)]
pub(super) struct SpinPolicy {
    sleeping: u64,
    spinning: u64,
    /// Calls until the other way is tried, and how many they were the last time.
    left: u32,
    every: u32,
}

impl SpinPolicy {
    /// Whether the next call spins.
    pub fn next_spins(&mut self) -> bool {
        let usual = self.is_spinning_better();
        if let Some(left) = self.left.checked_sub(1) {
            self.left = left;
            return usual;
        }
        self.every = (2 * self.every).clamp(TRY_EVERY.0, TRY_EVERY.1);
        self.left = self.every;
        !usual
    }

    /// Processor time is worth a quarter of the wait.
    fn is_spinning_better(&self) -> bool {
        4 * self.spinning < 3 * self.sleeping
    }

    /// A call has been answered.
    pub fn learn(&mut self, spinning: bool, took: Duration) {
        let (took, usual) = (took.as_nanos() as u64, self.is_spinning_better());
        let known = if spinning { &mut self.spinning } else { &mut self.sleeping };
        // Near the median: one answer that took a hundred times as long says little.
        *known = if *known == 0 { took } else { (*known + took.clamp(*known / 2, 2 * *known)) / 2 };
        let other = if spinning { self.sleeping } else { self.spinning };
        if spinning != usual && 4 * took < 3 * other {
            // It may be better by now: the next call tells more.
            (self.left, self.every) = (0, 0);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// How many of 10,000 calls spin if that takes `spinning` microseconds, and sleeping `sleeping`.
    fn spinning_calls(spin_policy: &mut SpinPolicy, sleeping: u64, spinning: u64) -> u32 {
        let mut calls = 0;
        for call in 0..10_000_u64 {
            let is_spinning = spin_policy.next_spins();
            // Now and then anything takes long.
            let late = if call % 37 == 5 { 3_000 } else { 0 };
            spin_policy.learn(is_spinning, Duration::from_micros(late + if is_spinning { spinning } else { sleeping }));
            calls += u32::from(is_spinning);
        }
        calls
    }

    #[test]
    fn the_quicker_way_is_found_and_found_again() {
        let mut spin_policy = SpinPolicy::default();
        assert!(spinning_calls(&mut spin_policy, 80, 40) > 9_500);
        assert!(spinning_calls(&mut spin_policy, 20, 130) < 500, "among processes that compute");
        assert!(spinning_calls(&mut spin_policy, 80, 40) > 8_500);
        assert!(spinning_calls(&mut spin_policy, 200, 200) < 500, "over a slow line");
    }
}
