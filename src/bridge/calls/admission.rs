//! Decides a request by all its limits. `in_flight` settles what it has taken. See `docs/design/limits.md`.

use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use bytes::Bytes;
use kv_request_limits::RequestLimit;
use kv_request_limits::plan::{Concurrency, Plan};
use kv_request_limits::settings::{Degraded, RequestLimitSettings};
use kv_store::error::Refusal;
use kv_store::outcomes::CallOutcome;
use kv_store::ratelimit::{Decision, Hit, Policy, Rule};
use kv_store::record::{Key, KeyBuf};
use kv_store::segment::holder::Holder;

use super::bans::{NO_RULE, denial};
use super::in_flight::{CountedHit, InFlight, Place, answered_key};
use super::locks::LockRequest;
use super::session::bytes_of;
use super::thread_stats;
use crate::bridge::host::{Host, SegmentAccess};

/// The window of the count that stands in for a semaphore without an owner. A lost refund ends with it.
const DEGRADED_WINDOW_MS: u64 = 10_000;

/// The wait that a refusal names if no time is known.
const RETRY_MS: u64 = 1_000;

/// The limit that speaks for a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Decider<'p> {
    /// A rule that counts requests.
    Rule(&'p RequestLimit),
    /// The requests in flight.
    Concurrency,
    /// The budget of worker time.
    WorkerTime,
    /// A ban.
    Ban,
    /// `ephpm_ratelimit.degraded=closed`, for a limit that is no rule.
    NoOwner,
}

type Decided<'p> = (Decider<'p>, Decision);

/// The result of [`Host::admit`].
#[derive(Default)]
pub struct Verdict<'p> {
    /// The refusal, or else the rule with the fewest requests left.
    pub decided: Option<Decided<'p>>,
    /// A limit has no room, whatever `ephpm_ratelimit.degraded` makes of that.
    pub is_over_limit: bool,
    /// Why a limit was not applied.
    pub failure: Option<Refusal>,
    /// For [`Host::finish_request`], if the request's end matters.
    pub ticket: Option<u64>,
}

impl Verdict<'_> {
    /// The verdict on a client whose ban lasts for `left_ms`.
    pub fn banned(left_ms: u64) -> Self {
        Self { decided: Some((Decider::Ban, denial(left_ms))), ..Self::default() }
    }
}

/// One request on its way through its limits. The `Err` of a step is its refusal.
struct Admission<'a, 'p> {
    host: &'a Host,
    access: &'a SegmentAccess,
    namespace: &'a [u8],
    settings: &'a RequestLimitSettings,
    taken: InFlight,
    verdict: Verdict<'p>,
}

impl Host {
    /// Decides a request. A refused one uses up no limit. The script does not see whether that was degraded.
    /// `None`: the extension is disabled.
    pub fn admit<'p>(&self, namespace: &[u8], settings: &RequestLimitSettings, plan: &'p Plan) -> Option<Verdict<'p>> {
        let access = self.access().ok()?;
        if let Some(left_ms) = plan.ban.as_ref().and_then(|ban| self.refuse_banned(namespace, &[ban.key()])) {
            return Some(Verdict::banned(left_ms));
        }
        let (taken, verdict) = Default::default();
        let mut admission = Admission { host: self, access, namespace, settings, taken, verdict };
        let passed = admission.pass(plan).map_err(|refusal| admission.excuse_running(plan, refusal));
        let Admission { taken, mut verdict, .. } = admission;
        match passed {
            Ok(()) => verdict.ticket = taken.open(namespace, plan),
            Err((decider, decision)) => {
                self.give_back(taken);
                // A browser cannot know how many requests it may send at once, so those refusals lead to no ban.
                let ban = plan.ban.as_ref().filter(|_| verdict.is_over_limit && decider != Decider::Concurrency);
                verdict.decided = Some(match ban.and_then(|ban| self.escalate(namespace, ban).ok()?) {
                    Some(length_ms) => (Decider::Ban, denial(length_ms.max(decision.retry_ms))),
                    None => (decider, decision),
                });
            }
        }
        thread_stats::set_degraded(false);
        Some(verdict)
    }
}

impl<'p> Admission<'_, 'p> {
    fn pass(&mut self, plan: &'p Plan) -> Result<(), Decided<'p>> {
        let rules = &plan.rules;
        // A client over one rule must not cost calls for its other limits.
        if rules.len() > 1 || plan.concurrency.is_some() || plan.worker_time.is_some() {
            rules.iter().try_for_each(|limit| self.check_without_call(limit))?;
        }
        plan.worker_time.iter().try_for_each(|budget| self.check_budget(budget))?;
        plan.concurrency.iter().try_for_each(|concurrency| self.enter(concurrency))?;
        let may_refund = rules.len() > 1 || !plan.count_status.is_any();
        rules.iter().try_for_each(|limit| self.hit(limit, may_refund))
    }

    /// With `count_status`, requests that still run may have filled a rule. The client has only sent too many at once then.
    fn excuse_running(&self, plan: &Plan, refusal: Decided<'p>) -> Decided<'p> {
        let (Decider::Rule(limit), false, true) = (refusal.0, plan.count_status.is_any(), self.verdict.is_over_limit)
        else {
            return refusal;
        };
        let key = answered_key(Key { namespace: self.namespace, name: &limit.key });
        let answered = self.access.limit(key.as_key(), &limit.rule.plain(), Hit { cost: 1, counts: false });
        if answered.is_ok_and(|it| it.allowed) { (Decider::Concurrency, denial(RETRY_MS)) } else { refusal }
    }

    fn check_without_call(&mut self, limit: &'p RequestLimit) -> Result<(), Decided<'p>> {
        let denied = self.access.refuse_without_call(Key { namespace: self.namespace, name: &limit.key }, &limit.rule);
        denied.map_or(Ok(()), |it| self.judge(Decider::Rule(limit), limit.within_period(it), false).map(drop))
    }

    fn hit(&mut self, limit: &'p RequestLimit, may_refund: bool) -> Result<(), Decided<'p>> {
        let key = Key { namespace: self.namespace, name: &limit.key };
        let asked_at = may_refund.then(Instant::now);
        let decided = self.host.limit_request(key, &limit.rule);
        if let Ok((decision @ Decision { allowed: true, .. }, degraded)) = &decided {
            self.taken.hits.extend(asked_at.map(|at| CountedHit::new(key, limit.rule, at, decision)));
            self.host.end_with_period(key, limit.left_ms.filter(|_| !degraded), decision);
        }
        let (decision, degraded) = self.or_undecided(&limit.rule, decided);
        let decision = self.judge(Decider::Rule(limit), limit.within_period(decision), degraded)?;
        if self.verdict.decided.is_none_or(|(_, other)| decision.remaining < other.remaining) {
            self.verdict.decided = Some((Decider::Rule(limit), decision));
        }
        Ok(())
    }

    fn check_budget(&mut self, budget: &RequestLimit) -> Result<(), Decided<'p>> {
        let key = Key { namespace: self.namespace, name: &budget.key };
        let decided = self.access.limit(key, &budget.rule, Hit { cost: 1, counts: false });
        let (decision, degraded) = self.or_undecided(&budget.rule, decided.map(|it| (it, self.host.degraded())));
        self.host.count(if decision.allowed { CallOutcome::TimeAllowed } else { CallOutcome::TimeRefused });
        self.access.note_refusal(key, &budget.rule, &decision);
        self.judge(Decider::WorkerTime, budget.within_period(decision), degraded).map(drop)
    }

    fn enter(&mut self, concurrency: &Concurrency) -> Result<(), Decided<'p>> {
        let (key, limit) = (Key { namespace: self.namespace, name: &concurrency.key }, concurrency.places.into());
        match self.take_place(key, concurrency.places) {
            Ok(Some(token)) => {
                self.host.count(CallOutcome::ConcurrencyAllowed);
                self.taken.place = Some(Place::Locked(KeyBuf::new(key), token));
                Ok(())
            }
            Ok(None) => {
                self.host.count(CallOutcome::ConcurrencyRefused);
                self.access.note_refusal(key, &Rule { limit, ..NO_RULE }, &denial(RETRY_MS));
                self.judge(Decider::Concurrency, denial(RETRY_MS), false).map(drop)
            }
            Err(_) => {
                self.host.count(CallOutcome::ConcurrencyUndecided);
                match self.settings.degraded {
                    Degraded::Open => Ok(()),
                    Degraded::Closed => Err((Decider::NoOwner, denial(RETRY_MS))),
                    Degraded::Local => self.enter_degraded(Key { name: &concurrency.degraded_key, ..key }, limit),
                }
            }
        }
    }

    /// A lock needs an owner, but a hit and its refund do not.
    fn enter_degraded(&mut self, key: Key<'_>, limit: u64) -> Result<(), Decided<'p>> {
        let rule = Rule { limit, window_ms: DEGRADED_WINDOW_MS, policy: Policy::Fixed };
        let now = Instant::now();
        match self.access.limit(key, &rule, Hit { cost: 1, counts: true }) {
            Ok(hit) if hit.allowed => self.taken.place = Some(Place::Counted(CountedHit::new(key, rule, now, &hit))),
            Ok(_) => return self.judge(Decider::Concurrency, denial(RETRY_MS), true).map(drop),
            Err(refusal) => self.verdict.failure = Some(refusal),
        }
        Ok(())
    }

    fn take_place(&self, key: Key<'_>, holders: u32) -> Result<Option<Bytes>, Refusal> {
        let attempt = || {
            // With this name the place ends with the process, and the request's end releases it only once.
            let (holder, ttl_ms) = (self.host.lock_token(), Some(self.settings.concurrency_ttl_ms));
            self.host
                .try_lock(key, &LockRequest { ttl_ms, wait: Duration::ZERO, holders, holder: Some(holder.as_bytes()) })
        };
        match attempt()? {
            None if (0..holders).any(|place| self.free_if_host_is_gone(key.place(place).as_key())) => attempt(),
            token => Ok(token),
        }
    }

    /// No node frees the places of a host that has left the view. They would shut a client out until their TTL.
    fn free_if_host_is_gone(&self, place: Key<'_>) -> bool {
        let segment = &self.access.segment;
        let is_gone = |holder: Holder| {
            let mut present = segment.table().members.iter().filter(|member| member.is_present());
            !holder.is_of(segment.origin()) && !present.any(|it| holder.is_of(it.origin.load(Ordering::Acquire)))
        };
        let Ok(Some(token)) = self.access.store.read(place, bytes_of) else { return false };
        Holder::parse(&token).is_some_and(is_gone) && self.host.cas(place, Some(&token), None, None) == Ok(true)
    }

    /// After an error the limit has room, and is degraded.
    fn or_undecided(&mut self, rule: &Rule, decided: Result<(Decision, bool), Refusal>) -> (Decision, bool) {
        self.verdict.failure = self.verdict.failure.or(decided.err());
        decided.unwrap_or((Decision { allowed: true, remaining: rule.limit, reset_ms: 0, retry_ms: 0 }, true))
    }

    /// Applies `ephpm_ratelimit.degraded`.
    fn judge(
        &mut self,
        mut decider: Decider<'p>,
        mut decision: Decision,
        degraded: bool,
    ) -> Result<Decision, Decided<'p>> {
        self.verdict.is_over_limit |= !decision.allowed;
        match self.settings.degraded {
            Degraded::Open if degraded => decision.allowed = true,
            Degraded::Closed if degraded => {
                (decision.allowed, decision.remaining) = (false, 0);
                if decider == Decider::WorkerTime {
                    decider = Decider::NoOwner;
                }
            }
            _ => {}
        }
        if decision.allowed { Ok(decision) } else { Err((decider, decision)) }
    }
}
