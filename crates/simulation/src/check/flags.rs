//! Checks that callers learn of a takeover without a witness, and that nothing else is reported as one.

use super::{Check, Ending, Verdict, excuses};
use crate::exceptions::Exception;
use crate::faults::Weather;
use crate::history::{Record, Ret, Use};
use crate::run::Run;

/// Up to so many hosts, a quorum confirms each write.
const SMALL_CLUSTER: usize = 5;

impl Ending<'_> {
    /// While a quorum lives, the second winner of a lock gets a flag. So does the call that begins a counter again.
    pub(super) fn repeats_are_flagged(&self, verdict: &mut Verdict) {
        let (run, key) = (self.run, &self.run.workload.keys[self.key]);
        let is_first = |call: &&&Record| match (key.usage, call.ret) {
            (Use::Once, Ret::Done(has_won)) => has_won,
            (Use::Count | Use::Long, Ret::Value(value)) => !call.degraded && i128::from(value) == call.delta(),
            _ => false,
        };
        for repeat in self.calls.iter().filter(is_first) {
            let precedes = |call: &&&Record| match call.ret {
                Ret::Done(has_won) => has_won && call.done < repeat.done,
                // No witness confirms an increment.
                Ret::Value(_) => !call.degraded && run.chronicle.has_settled(call.done, repeat.at),
                _ => false,
            };
            let Some(lost) = self.calls.iter().rfind(precedes) else { continue };
            let exception = excuses::lost_decision(run, lost);
            if !matches!(exception, Some(Exception::Unwitnessed | Exception::KeepersDied))
                || run.quorum_died(lost.at, repeat.done).or(run.chronicle.second_cluster(lost.at)).is_some()
            {
                continue;
            }
            verdict.judged.insert(Check::RepeatIsFlagged);
            let is_flagged = repeat.degraded || repeat.is_unwitnessed;
            if !is_flagged || !run.chronicle.flags.has(key.slot, repeat.done) {
                verdict.violations.push(format!("{}: no flag or no count for {repeat:?} after {lost:?}", self.name));
            }
        }
    }
}

/// Joins and leaves flag nothing. Nor does any fault of a small cluster in which all hosts get all keys.
pub fn none_is_false(run: &Run, verdict: &mut Verdict) {
    let is_small = run.hosts.len() <= SMALL_CLUSTER.min(run.config().copy_all_max as usize);
    let is_orderly = run.plan.weather == Weather::Calm && run.chronicle.ends.iter().all(|end| end.is_orderly);
    verdict.judged.extend((is_orderly && !is_small).then_some(Check::NoFalseFlag));
    let count = run.chronicle.flags.count();
    if count != 0 && (is_small || is_orderly) {
        verdict.violations.push(format!("{count} slots are flagged as unwitnessed without a cause"));
    }
}
