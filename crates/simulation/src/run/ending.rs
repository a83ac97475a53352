//! The end of a run: the heal, the wait until the copies agree, and the verdict.

use super::*;
use crate::check::Check;
use crate::exceptions::Exception;

/// A rare run may take this much longer. Anti-entropy needs two equal scans of a slot, and each expiry changes it.
const LATE_MS: u64 = 3_000;

/// Every call and every leave ends within this after the heal. Kubernetes kills a pod after 30 s.
pub(super) const END_WITHIN_MS: u64 = 30_000;

/// Founders wait 10 s for a dead one, from the moment at which they notice its death.
const FOUNDER_AWAITED_MS: u64 = 11_500;

impl Run {
    /// Runs to the end and judges.
    pub fn go(mut self) -> (Self, Verdict) {
        let mut verdict = self.play_and_judge().unwrap_or_else(Verdict::failed);
        verdict.broken = self.watcher.broken.0.len();
        verdict.violations.splice(..0, self.watcher.broken.0.values().cloned());
        verdict.excused.extend(&self.watcher.broken.1);
        verdict.excused.extend(self.forgot_at.map(|_| Exception::OperatorNeeded));
        verdict.simulated_ms = self.now;
        (self, verdict)
    }

    fn play_and_judge(&mut self) -> Result<Verdict, String> {
        while self.now < self.plan.heal {
            self.step();
        }
        if self.world.injection == Injection::OutliveTombstone {
            self.revive_tokens();
        }
        self.heal();
        self.pass(300);
        // A node that could not leave in order is taken over from when it has gone.
        while self.threads.iter().any(Thread::is_busy) || self.running().any(|(.., it)| it.is_leaving()) {
            if self.now > self.plan.heal + END_WITHIN_MS {
                return Err("a call or a leave does not end".to_owned());
            }
            self.step();
        }
        let dead_founder = self.await_dead_founder()?;
        let mut fallbacks = Vec::new();
        let took_ms = self.await_agreement().or_else(|why| {
            // An owner sends no state of a value whose bytes it awaits.
            let is_named = |key: &usize| why.contains(&check::name_of(self, *key));
            let named = (0..self.workload.keys.len()).find(is_named);
            fallbacks.extend(named.and_then(|key| self.await_fallback(key)));
            if fallbacks.is_empty() { Err(why) } else { self.await_agreement() }
        })?;
        self.visit_once_more();
        let mut verdict = check::sums(self);
        crate::visits::check(self, &mut verdict);
        verdict.excused.extend(dead_founder);
        verdict.excused.extend(fallbacks);
        if took_ms > AGREE_WITHIN_MS + LOOK_MS {
            verdict.excused.insert(Exception::LateAgreement);
        }
        // The end state does not show it: hosts that join after the last write take over some of the pages.
        if self.pages.as_ref().is_some_and(|pages| pages.written_when_full >= 20) {
            verdict.judged.insert(Check::FullMemory);
        }
        Ok(if verdict.violations.is_empty() { self.delete_all(verdict) } else { verdict })
    }

    /// Lets the time pass in which the first voter set cannot be agreed, because a host in its proposal has ended.
    fn await_dead_founder(&mut self) -> Result<Option<Exception>, String> {
        let whole_at = self.now;
        while self.members().any(|(.., process)| self.proposes_dead_host(&process.node)) {
            if self.now > whole_at + FOUNDER_AWAITED_MS {
                return Err("the wait for a dead founder does not end".to_owned());
            }
            self.pass(LOOK_MS);
        }
        Ok((self.now != whole_at).then_some(Exception::FounderDied))
    }

    fn proposes_dead_host(&self, node: &Node) -> bool {
        let membership = node.membership.lock();
        let vote = membership.vote();
        vote.number == 0 && vote.voters.iter().any(|voter| !self.runs(&voter.node_id))
    }

    /// Returns after how many milliseconds the copies agreed. The time begins again when an operator acts.
    pub(super) fn await_agreement(&mut self) -> Result<u64, String> {
        let whole_at = self.now;
        let mut agreed_since = None;
        loop {
            for _ in 0..LOOK_MS / STEP_MS {
                self.step();
                self.has_failed_over |= self.world.config.failover_after_s != 0 && self.goes_on_alone();
            }
            let begun = self.forgot_at.unwrap_or(0).max(whole_at);
            let Err(why) = check::agreement(self) else {
                let since = *agreed_since.get_or_insert(self.now);
                if self.now - since >= STEADY_MS {
                    return Ok(since - begun);
                }
                continue;
            };
            agreed_since = None;
            if self.now >= (begun + AGREE_WITHIN_MS + LATE_MS).min(whole_at + END_WITHIN_MS) {
                return Err(format!("no agreement {} ms after everything was whole: {why}", self.now - whole_at));
            }
            if self.now >= begun + OPERATOR_AFTER_MS {
                self.forget_a_lost_quorum();
            }
        }
    }

    /// Whether a host is on the side of a failover.
    pub(super) fn goes_on_alone(&self) -> bool {
        self.running().any(|(_, machine, _)| machine.segment.annex().has_failed_over())
    }

    /// Every visitor makes a request to the healed cluster.
    pub(super) fn visit_once_more(&mut self) {
        let since = self.now;
        let is_due = |visitor: &Visitor| visitor.visits.last().is_none_or(|visit| visit.at < since);
        while self.visitors.iter().any(is_due) {
            for visitor in self.visitors.iter_mut().filter(|visitor| is_due(visitor)) {
                visitor.begin(self.now, &self.hosts, &self.world.config, self.world.injection);
            }
            self.step();
        }
    }

    /// The exception by which the bytes of a key have died, while its owner still waits 30 s for their hosts.
    fn awaited_bytes(&self, key: usize) -> Option<Exception> {
        let watched = &self.workload.keys[key];
        let (_, owner, _) = self.running().find(|(host, ..)| self.holds(host.place, watched.slot))?;
        let lacks_bytes = owner.store.lacks_bytes(watched.key.as_key()) == Ok(true);
        // A host that has an older version satisfies `BytesExist`. The owner falls back to it only after its wait.
        let died = self.holders_died(watched.slot, chronicle::Size::Large, 0, self.now);
        self.watcher.keys.lost_bytes(key, 0).or(died).filter(|_| lacks_bytes)
    }

    /// Reads and deletes every key on the healed cluster. Its owner must answer, and no key may come back.
    fn delete_all(&mut self, mut verdict: Verdict) -> Verdict {
        let place = self.hosts.iter().position(|host| host.process.is_some()).unwrap_or(0);
        self.workload.until = 0;
        // An ejected host is ready as a client, and may take its slots back at any moment.
        let is_settled = |node: &Node| node.peers.view().me().phase != Phase::Joining && node.ownership.is_settled();
        let deadline = self.now + AGREE_WITHIN_MS;
        while self.now < deadline && !self.running().all(|(_, _, process)| is_settled(&process.node)) {
            self.pass(STEADY_MS);
        }
        for key in 0..self.workload.keys.len() {
            if self.awaited_bytes(key).is_none() {
                verdict.excused.extend(self.await_fallback(key));
            }
        }
        let first = self.workload.records.len();
        let awaited: Vec<_> = (0..self.workload.keys.len()).map(|key| self.awaited_bytes(key)).collect();
        for op in [Op::Get { bytes: true }, Op::Del] {
            (0..self.workload.keys.len()).for_each(|key| self.call(place, key, op.clone()));
            let until = self.now + if op == Op::Del { 200 } else { 0 };
            while self.now < until || self.threads.iter().any(Thread::is_busy) {
                self.step();
            }
        }
        let answered = |how: How| matches!(how, How::Inline | How::Asked);
        for record in &self.workload.records[first..] {
            if !answered(record.how) || record.degraded {
                let exception = awaited[record.key].filter(|_| record.op.needs_bytes());
                verdict.fail_unless(exception, format!("a call on a healthy cluster was not the owner's: {record:?}"));
            }
        }
        // A line that was cut may still be waiting to send again what was lost.
        let deadline = self.plan.heal + AGREE_WITHIN_MS;
        while self.now < deadline && check::present(self).next().is_some() {
            self.step();
        }
        verdict.violations.extend(check::present(self).map(|what| format!("just deleted: {what}")));
        self.pass(700);
        verdict.violations.extend(check::present(self).map(|what| format!("deleted a while ago: {what}")));
        verdict
    }
}
