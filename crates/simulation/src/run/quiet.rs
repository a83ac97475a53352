//! Lets hours pass in which no script runs.
//!
//! The nodes' timers tick every 10 ms, and find nothing to do. So when all messages have arrived, time jumps. Each node
//! then runs its timers once, as it does under a CPU limit.

use kv_store::config::TESTING_NUMBERS;

use super::{LOOK_MS, Run, STEP_MS};
use crate::php::Thread;
use crate::visitors::Visitor;

/// The longest jump, in milliseconds. A lease and the failure detector last several of them.
const JUMP_MS: u64 = 4 * LOOK_MS;

/// Late timers make timeouts longer. So many milliseconds before a fault and before the end pass in ordinary steps.
const EXACT_MS: u64 = 5_000;

const SHORT_TIMES: [(&str, u64); 2] = [("EPHPM_KV_TEST_REMEMBER_MS", 20_000), ("EPHPM_KV_TEST_GRACE_MS", 4_000)];

impl Run {
    /// Shortens ten minutes to 20 s, and with them every wait for an absent host and the life of a tombstone.
    pub(super) fn shorten_absences(&mut self) {
        TESTING_NUMBERS.set(&SHORT_TIMES);
        self.world.config.snapshot_interval_s = 2;
    }

    /// The same, and a week of absence lasts 10 s.
    pub(super) fn shorten_weeks(&mut self) {
        self.shorten_absences();
        TESTING_NUMBERS.set(&const { [SHORT_TIMES[0], SHORT_TIMES[1], ("EPHPM_KV_TEST_ABSENCE_MS", 10)] });
    }

    /// Each host frees the tombstone of a delete that it has just seen. So a host that is away must drop its copies.
    pub(super) fn free_a_tombstone(&self) {
        for (_, machine, _) in self.running() {
            machine.segment.annex().swept_delete.raise(machine.segment.time(machine.store.clock()));
        }
    }

    /// Like [`Self::pass`], and far cheaper from the end of the workload on.
    pub(super) fn pass_quietly(&mut self, ms: u64) {
        let end = self.now + ms;
        while self.now < end {
            self.step();
            let next_event = self.plan.faults.get(self.next_fault).map_or(end, |(at, _)| end.min(*at));
            let target = self.now.next_multiple_of(JUMP_MS);
            if target + EXACT_MS <= next_event && self.is_idle() {
                self.now = target;
            }
        }
    }

    fn is_idle(&self) -> bool {
        // A timer that was due at the jump sends its message in the step after it.
        self.now % JUMP_MS > STEP_MS
            && self.now >= self.workload.until
            && self.world.network.lock().is_idle()
            && self.gossips.is_idle()
            && !self.threads.iter().any(Thread::is_busy)
            && !self.visitors.iter().any(Visitor::is_busy)
    }
}
