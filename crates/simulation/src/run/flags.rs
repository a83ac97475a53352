//! Records the slots that takeovers have flagged and counted, for [`Exception::Unwitnessed`].

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering::Relaxed;

use crate::exceptions::Exception;
use crate::host::Host;

#[derive(Default)]
pub struct Flags {
    /// By origin: the segment's count in `ephpm_kv_lost_total`.
    counts: BTreeMap<u64, u64>,
    /// When a count has grown, and the slots that its host flagged then.
    raised: Vec<(u64, BTreeSet<u16>)>,
}

impl Flags {
    /// Runs after each step.
    pub(super) fn follow(&mut self, hosts: &[Host], now: u64) {
        for machine in hosts.iter().filter_map(|host| host.machine.as_ref()) {
            let unwitnessed = &machine.segment.annex().unwitnessed;
            let count = unwitnessed.taken.load(Relaxed);
            if count != 0 && self.counts.insert(machine.segment.origin(), count) != Some(count) {
                self.raised.push((now, unwitnessed.slots().collect()));
            }
        }
    }

    /// The sum of the counts of all hosts, also of dead ones.
    pub fn count(&self) -> u64 {
        self.counts.values().sum()
    }

    /// Whether `slot` was flagged and counted by this time.
    pub fn has(&self, slot: u16, by: u64) -> bool {
        self.raised.iter().any(|(at, slots)| *at <= by && slots.contains(&slot))
    }

    /// The exception for a lost write to `slot`.
    pub(super) fn excuse(&self, slot: u16, called_at: u64) -> Option<Exception> {
        self.raised
            .iter()
            .any(|(at, slots)| *at >= called_at && slots.contains(&slot))
            .then_some(Exception::Unwitnessed)
    }
}

#[test]
fn callers_get_a_flag_when_all_keepers_of_their_key_have_died() {
    let sums = crate::all_runs_hold(crate::size(4, crate::SEEDS), |seed, traced| {
        let mut run = super::Run::with(seed, super::Plan::of_two_deaths, super::Injection::Nothing, traced);
        (run.is_mixed, run.world.config.copy_all_max, run.world.config.replicas) = (true, 4, 1);
        // Only one key in ten has these two keepers.
        run.workload.keys.iter_mut().for_each(|key| key.usage = crate::history::Use::Once);
        run
    });
    sums.assert_has_applied(crate::check::Check::RepeatIsFlagged, 4);
}
