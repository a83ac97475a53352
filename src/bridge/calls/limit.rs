//! Rate limits: decided here where this host owns the key or an owner has already said no, by the owner otherwise.

use std::sync::atomic::Ordering;

use itertools::Itertools;
use kv_node::caller::{Route, role_of_hit, spend_allowance};
use kv_store::error::Refusal;
use kv_store::metrics::OpKind;
use kv_store::ratelimit::{Decision, Hit, Policy, Rule};
use kv_store::reason::Reason;
use kv_store::record::{Key, Limited};
use kv_store::store::{Ask, Op, Outcome};

use super::thread_stats;
use crate::bridge::host::{Host, SegmentAccess};

/// For how long an owner's no is believed, in milliseconds: news of the key may be missed.
const DENIED_MS: u64 = 1_000;

/// The same on a host that does not have every copy, and so may never hear of news.
const DENIED_UNHEARD_MS: u64 = 100;

impl Host {
    /// Decides a hit by a rate limit and counts it, if it is allowed.
    pub fn limit(&self, key: Key<'_>, rule: &Rule, hit: Hit) -> Result<Decision, Refusal> {
        let access = self.access()?;
        let decision = access.limit(key, rule, hit)?;
        if hit.counts {
            access.count_decision(key, rule, &decision);
        }
        access.flag_inexact(rule, &decision);
        Ok(decision)
    }

    /// Decides several hits and counts all of them or none. Keys of one slot are one step at their owner. Others are
    /// asked one after the other, and earlier hits are refunded if a later one is denied. The call is degraded if any
    /// step was.
    pub fn limit_all(&self, calls: &[Limited]) -> Result<Vec<Decision>, Refusal> {
        let access = self.access()?;
        let mut is_degraded = false;
        let decisions = if calls.iter().map(|call| call.key.slot()).all_equal_value().is_ok() {
            access.limit_slot(calls)
        } else {
            Limited::all_or_none(calls, |call, hit| {
                let decision = access.limit(call.key.as_key(), &call.rule, hit);
                self.carry_degraded(&mut is_degraded);
                decision
            })
        }?;
        for (call, decision) in calls.iter().zip(&decisions) {
            if call.hit.counts {
                access.count_decision(call.key.as_key(), &call.rule, decision);
            }
            access.flag_inexact(&call.rule, decision);
        }
        Ok(decisions)
    }

    /// Resets the limit of a key. Returns whether it had a count.
    pub fn reset_limit(&self, key: Key<'_>) -> Result<bool, Refusal> {
        let access = self.access()?;
        let needs_recall = access.store.resets_allowances(key, &Op::Del) && access.holds_lease();
        let was_there = if needs_recall { access.ask(key, Op::Del).outcome.into_bool() } else { self.del(key) };
        access.store.forget_denied(key);
        was_there
    }
}

impl SegmentAccess {
    /// Counts a request whose script has not begun. Also returns whether it was decided without the owner. The last
    /// allowed hit of a sliding window gets the `retry_ms` of the next one. The caller counts the decision in the metrics.
    pub(super) fn limit_request(&self, key: Key<'_>, rule: &Rule) -> Result<(Decision, bool), Refusal> {
        let mut decision = self.limit(key, rule, Hit::ONE)?;
        let degraded = thread_stats::degraded();
        // A flood is counted here too. But `ephpm_ratelimit.degraded` must neither open nor close the limit for it.
        self.flag_inexact(rule, &decision);
        if decision.allowed && decision.remaining == 0 && rule.policy == Policy::Sliding {
            decision.retry_ms = self.limit(key, rule, Hit::PEEK).map_or(0, |next| next.retry_ms);
        }
        Ok((decision, degraded))
    }

    /// Flags an allowed hit as degraded if an eviction may have taken earlier hits of its window. A call that is
    /// degraded already keeps its reason.
    #[inline]
    fn flag_inexact(&self, rule: &Rule, decision: &Decision) {
        if self.store.has_evicted_limit_within(rule.window_ms) && decision.allowed {
            self.flag(Reason::MemoryFull);
        }
    }

    pub(super) fn count_decision(&self, key: Key<'_>, rule: &Rule, decision: &Decision) {
        self.segment.decisions(rule.policy)[usize::from(!decision.allowed)].fetch_add(1, Ordering::Relaxed);
        self.note_refusal(key, rule, decision);
    }

    /// Denies a hit if this host knows that it has no room. It counts no hit.
    pub(super) fn refuse_without_call(&self, key: Key<'_>, rule: &Rule) -> Option<Decision> {
        let known = match self.route(key) {
            Route::Here(role, true) => self.store.limit(key, rule, Hit::PEEK, role).ok(),
            Route::Here(_, false) => None,
            Route::Node => self.decide_for_owner(key, rule, Hit::PEEK).ok(),
        };
        known.filter(|decision| !decision.allowed)
    }

    /// Adds a denial to the most refused clients.
    pub(super) fn note_refusal(&self, key: Key<'_>, rule: &Rule, decision: &Decision) {
        if !decision.allowed {
            self.segment.annex().refusals.record(key, rule, decision, self.store.now_ms());
        }
    }

    /// Decides a hit here, if this host can, or has the owner do it.
    pub(crate) fn limit(&self, key: Key<'_>, rule: &Rule, hit: Hit) -> Result<Decision, Refusal> {
        match self.route(key) {
            Route::Here(role, holds_lease) => {
                let role = role_of_hit(rule, role, holds_lease);
                self.sweep();
                let decision = self.store.limit(key, rule, hit, role);
                if decision == Err(Refusal::Reserved) {
                    return self.ask_limit(key, rule, hit, None);
                }
                self.record_write(key, OpKind::Limit, role, holds_lease);
                decision
            }
            Route::Node => self
                .decide_for_owner(key, rule, hit)
                .inspect(|_| self.record(Some(key), OpKind::Limit, true))
                .or_else(|ask| self.ask_limit(key, rule, hit, ask)),
        }
    }

    /// Decides a hit on another host's key without a call. `Err`: the owner must be asked; with `Some`, its no may be cached.
    #[inline]
    fn decide_for_owner(&self, key: Key<'_>, rule: &Rule, hit: Hit) -> Result<Decision, Option<Ask>> {
        let decision = match rule.policy {
            // A cached denial could outlast a refund.
            Policy::Allowance => spend_allowance(&self.store, &self.config, key, rule, hit).ok_or(None)?,
            _ => self.store.denied(key, rule, hit).map_err(Some)?,
        };
        if !decision.allowed {
            self.segment.metrics().local_rejections.fetch_add(1, Ordering::Relaxed);
        }
        Ok(decision)
    }

    /// Decides hits on keys of one slot.
    fn limit_slot(&self, calls: &[Limited]) -> Result<Vec<Decision>, Refusal> {
        let key = calls[0].key.as_key();
        if let Route::Here(role, holds_lease) = self.route(key) {
            let decisions = self.store.limit_all(calls, |rule| role_of_hit(rule, role, holds_lease));
            if decisions != Err(Refusal::Reserved) {
                self.record_write(key, OpKind::Limit, role, holds_lease);
                return decisions;
            }
        }
        match self.ask(key, Op::LimitAll(calls.to_vec())).outcome {
            Outcome::DecidedAll(decisions) if decisions.len() == calls.len() => Ok(decisions),
            Outcome::Refused(refusal) => Err(refusal),
            _ => Err(Refusal::NoOwner),
        }
    }

    /// Has the owner decide a hit, and remembers a no.
    fn ask_limit(&self, key: Key<'_>, rule: &Rule, hit: Hit, ask: Option<Ask>) -> Result<Decision, Refusal> {
        let reply = self.ask(key, Op::Limit { rule: *rule, hit });
        match reply.outcome {
            Outcome::Decided(decision) => {
                if let Some(ask) = ask.filter(|_| !decision.allowed && !reply.degraded) {
                    let most_ms = if self.segment.table().is_complete() { DENIED_MS } else { DENIED_UNHEARD_MS };
                    self.store.remember_denied(ask, key, rule, hit, &decision, most_ms);
                } else if hit.cost < 0 {
                    self.store.forget_denied(key);
                }
                Ok(decision)
            }
            Outcome::Refused(refusal) => Err(refusal),
            _ => Err(Refusal::NoOwner),
        }
    }
}
