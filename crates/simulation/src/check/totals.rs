//! Compares each counter with the increments that scripts have made.

use kv_store::metrics::Lost;

use super::excuses::{LAG_MS, is_orderly};
use super::{Check, Ending, Seen, Verdict};
use crate::exceptions::Exception;
use crate::history::{Counted, How, Record, Ret};
use crate::run::chronicle::{End, Size};
use crate::run::{Kill, Run};

impl Ending<'_> {
    fn sum(&self, pick: impl Fn(&Record) -> bool) -> i128 {
        self.calls.iter().filter(|record| pick(record)).map(|record| record.delta()).sum()
    }

    /// Returns the missing amount that the nodes must report as lost.
    pub(super) fn exact_sum(&self, counted: &[Counted], verdict: &mut Verdict) -> i128 {
        let value = match self.value {
            Seen::Absent => 0,
            Seen::Int(value) => value,
            Seen::Bytes(_) | Seen::Placeholder(_) => {
                verdict.violations.push(format!("{} holds bytes that no call has set", self.name));
                return 0;
            }
        };
        let expected = self.sum(|record| matches!(record.ret, Ret::Value(_)));
        let what = format!("{}: {expected} counted, but the value is {value}", self.name);
        if value > expected + self.sum(Record::is_open) {
            verdict.violations.push(format!("{what}: counted twice"));
        }
        let mut allowed = self.allowed_losses(counted);
        allowed.retain(|(_, most)| *most > 0);
        let in_doubt = self.sum(|record| may_be_dropped(self.run, record));
        let is_exact = allowed.is_empty() && in_doubt == 0;
        verdict.counters += u64::from(expected != 0);
        verdict.counters_exact += u64::from(expected != 0 && is_exact);
        verdict.judged.extend((expected != 0 && is_exact).then_some(Check::ExactSum));
        let mut amount = expected - value;
        for (exception, most) in &allowed {
            verdict.excused.extend((amount > 0).then_some(*exception));
            amount -= most;
        }
        if amount > 0 {
            let what = format!("{what}: {amount} are missing, {in_doubt} were in doubt (excused: {allowed:?})");
            verdict.fail_unless((amount <= in_doubt).then_some(Exception::ReportedLoss), what);
        }
        amount.max(0)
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
        claims.extend(run.watcher.keys.discarded(self.key));
        claims
    }
}

/// Whether the killed node had taken this call, and had neither answered it nor handed it off.
fn was_unanswered(record: &Record, kill: &Kill) -> bool {
    record.origin == kill.origin && record.at <= kill.at && matches!(record.how, How::Undecided | How::Lost)
}

/// Whether this amount may still have waited for its owner on the killed machine: in the buffer, or in its node.
fn was_waiting(run: &Run, record: &Record, kill: &Kill) -> bool {
    let is_deferred = record.is_buffered() || record.how == How::Asked && record.degraded;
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

/// Whether a node may have given up this increment: it had no result when the node of its caller or of an owner ended.
fn may_be_dropped(run: &Run, record: &Record) -> bool {
    let is_deferred = record.is_buffered() || record.degraded && record.how != How::Inline;
    let has_timed_out = record.is_buffered() || record.done - record.at >= run.config().timeout_ms / 2;
    let mut ends = run.chronicle.ends.iter().filter(|end| !end.is_orderly && is_deferred);
    ends.any(|end| {
        let is_together = !run.chronicle.has_settled(record.done.min(end.at), record.at.max(end.at));
        let was_under_way = (record.at..=record.done + LAG_MS).contains(&end.at) || record.at.abs_diff(end.at) < LAG_MS;
        let may_wait_there =
            end.origin == record.origin && (has_timed_out || was_under_way || was_blocked(run, record, end));
        is_together && (may_wait_there || run.is_unanswered(record, end.origin))
    })
}

/// Whether a paused thread held the key's shard on the caller's host until its node gave up, so that the node still had the amount.
fn was_blocked(run: &Run, record: &Record, end: &End) -> bool {
    let pauses = run.chronicle.pauses.iter().filter(|it| it.origin == record.origin && it.keys.contains(&record.key));
    // One pause can follow another without a break.
    let held_until = pauses.fold(None, |until: Option<u64>, it| {
        let goes_on = it.from <= until.unwrap_or(0).max(record.done);
        if goes_on { Some(it.until) } else { until }
    });
    record.at <= end.at && held_until >= Some(end.gave_up_at.saturating_sub(LAG_MS))
}

/// The nodes report all that the counters lack, and no more than they may have given up.
pub fn losses_are_reported(run: &Run, missing: i128, verdict: &mut Verdict) {
    let open: u64 = run.running().map(|(_, machine, _)| crate::php::unresolved(machine)).sum();
    verdict.lost = run.lost(Lost::Unresolved) + run.lost(Lost::MemoryFull) + open;
    // A node may have timed out on a call whose thread was killed before it could return.
    let is_in_doubt = |record: &&Record| record.is_open() || may_be_dropped(run, record);
    let in_doubt = run.workload.records.iter().filter(is_in_doubt).map(Record::delta).sum();
    if !(missing..=in_doubt).contains(&i128::from(verdict.lost)) {
        let lost = verdict.lost;
        verdict
            .violations
            .push(format!("{lost} are reported as lost: {missing} are missing, {in_doubt} were in doubt"));
    }
}
