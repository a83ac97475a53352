//! Compares each counter with the increments that scripts have made.

use kv_store::metrics::Lost;

use super::excuses::{LAG_MS, is_orderly};
use super::{Check, Ending, Seen, Verdict};
use crate::exceptions::Exception;
use crate::history::{Counted, How, Record, Ret};
use crate::run::chronicle::Size;
use crate::run::{Kill, Run, is_lossless};

/// An amount that a counter lacks, and no death explains.
pub struct Missing {
    amount: i128,
    what: String,
}

impl Ending<'_> {
    fn sum(&self, pick: impl Fn(&Record) -> bool) -> i128 {
        self.calls.iter().filter(|record| pick(record)).map(|record| record.delta()).sum()
    }

    pub(super) fn exact_sum(&self, counted: &[Counted], verdict: &mut Verdict) -> Option<Missing> {
        let value = match self.value {
            Seen::Absent => 0,
            Seen::Int(value) => value,
            Seen::Bytes(_) | Seen::Placeholder(_) => {
                verdict.violations.push(format!("{} holds bytes that no call has set", self.name));
                return None;
            }
        };
        let expected = self.sum(|record| matches!(record.ret, Ret::Value(_)));
        let what = format!("{}: {expected} counted, but the value is {value}", self.name);
        if value > expected + self.sum(Record::is_open) {
            verdict.violations.push(format!("{what}: counted twice"));
        }
        let mut allowed = self.allowed_losses(counted);
        allowed.retain(|(_, most)| *most > 0);
        if expected != 0 && allowed.is_empty() {
            verdict.judged.insert(Check::ExactSum);
        }
        let mut amount = expected - value;
        for (exception, most) in &allowed {
            verdict.excused.extend((amount > 0).then_some(*exception));
            amount -= most;
        }
        (amount > 0).then(|| Missing { amount, what: format!("{what} (excused: {allowed:?})") })
    }

    /// The most that each exception may have taken. A death takes only what no other member had, and only what the
    /// host had no time to send.
    fn allowed_losses(&self, counted: &[Counted]) -> Vec<(Exception, i128)> {
        let run = self.run;
        let only_copies = |exception: Exception| -> i128 {
            let all = run.watcher.copies.only_copies.iter();
            all.filter(|it| it.key == self.key && it.exception == exception).map(|it| it.amount).sum()
        };
        let deaths = || run.kills.iter().filter(|kill| !is_orderly(run, kill));
        let unanswered =
            self.sum(|record| deaths().any(|kill| was_unanswered(record, kill) || was_waiting(run, record, kill)));
        let unsent = self.sum(|record| deaths().any(|kill| was_unsent(record, kill, counted)));
        let after_leave = self.sum(|record| {
            let was_paused = record.how == How::Inline && record.done > record.at && record.degraded;
            was_paused && run.kills.iter().any(|kill| kill.origin == record.origin && is_orderly(run, kill))
        });
        let mut claims = vec![(Exception::DiedWithOnlyCopy, unsent), (Exception::CountedAfterLeave, after_leave)];
        let slot = run.workload.keys[self.key].slot;
        for exception in [Exception::QuorumDied, Exception::KeepersDied, Exception::AllDied, Exception::Unwitnessed] {
            claims.push((
                exception,
                self.sum(|it| run.holders_died(slot, Size::Small, it.at, it.done) == Some(exception)),
            ));
        }
        let mut buried = only_copies(Exception::DiedWithOnlyCopy);
        for (_, most) in &mut claims {
            *most = buried.min(*most);
            buried -= *most;
        }
        claims.push((Exception::DiedWithOnlyCopy, unanswered));
        claims.push((Exception::CutOffWithOnlyCopy, only_copies(Exception::CutOffWithOnlyCopy)));
        claims
    }
}

/// Whether the killed node had taken this call, and had neither answered it nor handed it off.
fn was_unanswered(record: &Record, kill: &Kill) -> bool {
    record.origin == kill.origin && record.at <= kill.at && matches!(record.how, How::Undecided | How::Lost)
}

/// Whether this amount may still have waited for its owner on the killed machine: in the buffer, or in its node.
fn was_waiting(run: &Run, record: &Record, kill: &Kill) -> bool {
    // Only a buffered increment returns no value.
    let is_deferred = record.ret == Ret::Value(0) || record.how == How::Asked && record.degraded;
    let is_its_own = kill.machine_too && record.origin == kill.origin;
    is_deferred && is_its_own && !run.chronicle.has_settled(record.at, kill.at)
}

/// Whether the killed machine may have had no time to send what this call counted.
fn was_unsent(record: &Record, kill: &Kill, counted: &[Counted]) -> bool {
    if !kill.machine_too || record.at > kill.at {
        return false;
    }
    let since = kill.isolated_since.saturating_sub(LAG_MS);
    if record.origin == kill.origin {
        return record.degraded || record.done >= since;
    }
    let mut there = counted.iter().filter(|it| it.origin == kill.origin && it.at >= since);
    record.done >= since && there.any(|it| it.at + 100 >= record.at && it.at <= record.done + 2_000)
}

/// All counters together lack no more than the nodes report as lost, and they report nothing unless a node has ended.
pub fn losses_are_reported(run: &Run, missing: &[Missing], verdict: &mut Verdict) {
    let open: u64 = run.running().map(|(_, machine, _)| crate::php::unresolved(machine)).sum();
    let lost = run.lost(Lost::Unresolved) + run.lost(Lost::MemoryFull) + open;
    verdict.lost = lost;
    if lost != 0 && is_lossless(&run.plan) && run.kills.is_empty() {
        verdict.violations.push(format!("nothing was killed, but {lost} are said to be lost"));
    }
    let in_all: i128 = missing.iter().map(|it| it.amount).sum();
    let exception = (in_all <= i128::from(lost)).then_some(Exception::ReportedLoss);
    for Missing { what, .. } in missing {
        verdict.fail_unless(exception, format!("{what}: {in_all} are missing in all, {lost} are reported"));
    }
}
