//! Compares the answers on a counter that only grows with the answers before them.

use std::collections::BTreeMap;

use kv_store::store::Op;

use super::values::is_the_owners;
use super::{Check, Ending, Verdict, excuses};
use crate::faults::Fault;
use crate::history::{Record, Ret};
use crate::one_host::SLACK_MS;

/// The value that the counter had just before the call, according to its answer.
fn found(record: &Record) -> Option<i128> {
    match record.ret {
        _ if record.is_buffered() => None,
        Ret::Value(value) => Some(i128::from(value) - record.delta()),
        Ret::Done(false) if matches!(record.op, Op::Get { .. }) => Some(0),
        _ => None,
    }
}

impl Ending<'_> {
    /// The calls that an owner has answered with a value, each with the value after it.
    fn authoritative(&self) -> Vec<(&Record, i128)> {
        let calls = self.calls.iter().copied().filter(|it| is_the_owners(it));
        calls.filter_map(|it| Some((it, found(it)? + it.delta()))).collect()
    }

    /// A fresh read that is not degraded has every increment that an owner had answered before.
    pub(super) fn reads_are_fresh(&self, verdict: &mut Verdict) {
        let earlier = self.authoritative();
        for (read, value) in earlier.iter().filter(|(it, _)| matches!(it.op, Op::Get { .. })) {
            verdict.judged.insert(Check::FreshRead);
            let before = || earlier.iter().filter(|(it, _)| it.done < read.at);
            if let Some((higher, _)) = before().find(|(_, it)| it > value) {
                let exception = before().rev().find_map(|(it, _)| excuses::lost_write(self.run, it));
                verdict.fail_unless(exception, format!("{}: a stale read: {read:?} after {higher:?}", self.name));
            }
        }
    }

    /// A degraded increment goes on from the last value that an owner has told its host, while that has its copies.
    pub(super) fn degraded_answers_go_on(&self, verdict: &mut Verdict) {
        let Self { run, name, .. } = self;
        // Other hosts may drop their copies.
        if run.hosts.len() > run.config().copy_all_max as usize {
            return;
        }
        let earlier = self.authoritative();
        let is_judged = |it: &&&Record| it.degraded && it.delta() != 0 && run.plan.client != Some(it.place);
        for call in self.calls.iter().filter(is_judged).filter(|it| !it.lacks_copies) {
            let told = earlier.iter().rfind(|(it, _)| it.origin == call.origin && it.done < call.at);
            let (Some((told, value)), Some(found)) = (told, found(call)) else { continue };
            // While a paused process holds its shard, a host can neither store nor read a copy.
            let is_paused = |(at, fault): &(u64, Fault)| {
                matches!(fault, Fault::PauseInShards { place, keys } if *place == call.place && !keys.is_empty())
                    && *at <= call.done
            };
            if run.plan.faults.iter().any(is_paused) && run.plan.is_host_troubled(call.place, told.at, call.done) {
                continue;
            }
            verdict.judged.insert(Check::DegradedAnswer);
            if found < *value {
                return verdict.violations.push(format!("{name}: {call:?} has forgotten {told:?}"));
            }
        }
    }

    /// No owner counts in a window for longer than its TTL, whoever has owned it before.
    pub(super) fn windows_end(&self, ttl_ms: u64, verdict: &mut Verdict) {
        let mut first_of = BTreeMap::new();
        for call in self.calls.iter().filter(|it| is_the_owners(it)) {
            let Some(incarnation) = call.incarnation else { continue };
            let first: &Record = first_of.entry(incarnation).or_insert(*call);
            verdict.judged.extend((first.at < call.at).then_some(Check::WindowEnds));
            if call.at > first.done + ttl_ms + SLACK_MS {
                return verdict.violations.push(format!("{}: {call:?} is still in the window of {first:?}", self.name));
            }
        }
    }
}
