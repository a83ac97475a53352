//! Decides a request by all its limits. `in_flight` settles what it has taken. See `docs/design/limits.md`.

use std::cell::{Cell, OnceCell};
use std::cmp::Reverse;
use std::time::{Duration, Instant};

use bytes::Bytes;
use kv_node::caller::is_holder_gone;
use kv_request_limits::Variables;
use kv_request_limits::change::Terms;
use kv_request_limits::client::Client;
use kv_request_limits::fields::RequestLimit;
use kv_request_limits::group::NamedRule;
use kv_request_limits::limit::{BanKey, Measure, Mode};
use kv_request_limits::plan::Plan;
use kv_request_limits::settings::{Degraded, RequestLimitSettings};
use kv_request_limits::statuses::{has_credentials, hash_of_request};
use kv_store::error::Refusal;
use kv_store::outcomes::CallOutcome;
use kv_store::ratelimit::{Decision, Hit, Policy, Rule};
use kv_store::record::{Key, KeyBuf};
use kv_store::segment::appendix::Ruling;
use kv_store::segment::holder::Holder;

use super::bans::{NO_RULE, NewBan, denial};
use super::in_flight::{CountedHit, InFlight, Meter, Place, answered_key, challenged_key};
use super::locks::LockRequest;
use super::rules::{Rules, Used};
use super::session::bytes_of;
use super::thread_stats;
use super::values::Read;
use crate::bridge::host::Host;

/// The window of the count that stands in for a semaphore without an owner. A lost refund ends with it.
const DEGRADED_WINDOW_MS: u64 = 10_000;

/// The wait that a refusal names if no time is known.
const RETRY_MS: u64 = 1_000;

/// The limit that speaks for a request.
pub enum Decider {
    /// A rule that counts requests.
    Rule(RequestLimit),
    /// The requests in flight.
    Concurrency,
    /// The budget of worker time.
    WorkerTime,
    /// A ban.
    Ban,
    /// `ephpm_ratelimit.degraded=closed`, for a limit that is no rule.
    NoOwner,
}

/// A decision, and the limit that has made it.
pub(super) type Decided = (Decider, Decision);

/// The store's decision, and whether it was made without the owner.
type Answer = Result<(Decision, bool), Refusal>;

/// The result of [`Host::admit`].
#[derive(Default)]
pub struct Verdict {
    /// The refusal, or else the enforced rule with the fewest requests left.
    pub decided: Option<Decided>,
    /// A limit has no room, whatever its mode and `ephpm_ratelimit.degraded` make of that.
    pub is_over_limit: bool,
    /// Why a limit was not applied.
    pub failure: Option<Refusal>,
    /// A rule that the catalog has not taken, and why.
    pub unlisted: Option<(String, Refusal)>,
    /// The ban that the request has begun, if the log has room for it.
    pub new_ban: Option<NewBan>,
    /// For [`Host::finish_request`], if the request's end matters.
    pub ticket: Option<u64>,
}

/// A rule as it applies to one request.
struct Applied<'p> {
    rules: &'p Rules<'p>,
    /// The request's client.
    identity: &'p [u8],
    rule: &'p NamedRule,
    terms: Terms,
    /// The name of the client's key.
    name: Vec<u8>,
    /// What the client has used under former versions of the rule.
    carried: OnceCell<Used>,
    /// What the metrics get if the request passes.
    ruling: Cell<Ruling>,
}

impl Applied<'_> {
    fn key(&self) -> Key<'_> {
        self.rules.key(&self.name)
    }

    fn measure(&self) -> Measure {
        self.rule.counter.limit.measure
    }

    /// The rule as the client and the operator know it.
    fn whole(&self) -> Rule {
        self.rule.counter.rule(self.terms.amount)
    }

    /// Refunds a challenge of the same request, if that now has credentials. Returns whether there was one.
    fn refund_challenge(&self, given: Variables) -> bool {
        let statuses = &self.rule.counter.limit.statuses;
        if statuses.is_any() || !statuses.contains(401) || !has_credentials(given) {
            return false;
        }
        let challenged = challenged_key(self.key(), hash_of_request(given));
        let take_one = || self.rules.host.incr_within(None, challenged.as_key(), -1, 0..=i64::MAX, None);
        let has_one = self.rules.number(challenged.as_key().name) > 0 && matches!(take_one(), Ok(Some(_)));
        if has_one {
            self.count_failures(-1);
        }
        has_one
    }

    fn count_failures(&self, cost: i64) {
        let hit = Hit { cost, counts: true };
        // If this fails, the count is off by one until its window ends.
        _ = self.rules.access.limit(self.key(), &self.whole(), hit);
        _ = self.rules.access.limit(answered_key(self.key()).as_key(), &self.whole().plain(), hit);
    }

    fn count(&self, ruling: Ruling) {
        self.rules.access.segment.appendix().rules.add(&self.rules.namespace[1..], &self.rule.label, ruling);
    }

    /// For a ban: refuses a client that has one.
    fn check_ban(&self) -> Option<Decided> {
        let keys = self.rules.ban_keys(self.rule, BanKey::Banned, self.terms.mode, self.identity);
        self.rules.host.refuse_banned(self.rules.namespace, &keys)
    }

    /// With `count_status`, requests that still run may have filled a rule. The client has only sent too many at once then.
    fn is_full_of_running(&self) -> bool {
        let has_room = |rule: Rule| {
            let key = answered_key(self.key());
            self.rules.access.limit(key.as_key(), &rule.plain(), Hit::PEEK).is_ok_and(|it| it.allowed)
        };
        !self.rule.counter.limit.statuses.is_any() && self.rest().is_ok_and(has_room)
    }

    /// The store's rule for what former versions have left of the amount. Error: they have left nothing.
    fn rest(&self) -> Result<Rule, Decision> {
        let carried = self.carried.get_or_init(|| self.rules.carried(self.rule, self.identity, self.terms.amount));
        match self.terms.amount.saturating_sub(carried.amount) {
            0 => Err(Decision { reset_ms: carried.reset_ms, ..denial(carried.retry_ms) }),
            rest => Ok(self.rule.counter.rule(rest)),
        }
    }

    /// A refused hit cuts a bucket of `gcra` to the amount that it names, and so forgets hits. A peek does not.
    fn refuse_overfull(&self, rule: &Rule) -> Option<(Decision, bool)> {
        let Rules { host, access, .. } = self.rules;
        let counter = &self.rule.counter;
        if rule.policy != Policy::Gcra || rule.limit == counter.limit.rate.amount {
            return None;
        }
        let key = self.key();
        let used = Used::of(access.state(key, Read::VALUE).ok()?, counter, rule.limit, u64::MAX);
        let peeked = (used.amount > rule.limit).then(|| access.limit(key, rule, Hit::PEEK))?.ok()?;
        (!peeked.allowed).then(|| (peeked, host.degraded()))
    }

    /// Notes a request that brings its client's use to `used`, if that is over the amount on trial.
    fn try_amount(&self, rule: Rule, used: u64) {
        if let Some(trial) = self.terms.trial.filter(|trial| used > *trial) {
            self.ruling.set(Ruling::Observed);
            self.rules.access.note_refusal(self.key(), &Rule { limit: trial, ..rule }, &denial(0));
        }
    }
}

/// One request on its way through the limits of one mode. A step returns its refusal; `None`: the request goes on.
struct Admission<'a> {
    rules: &'a Rules<'a>,
    settings: &'a RequestLimitSettings,
    taken: InFlight,
    strictest: Option<Decided>,
    verdict: Verdict,
}

impl Host {
    /// Decides a request. A refused one uses up no limit. The script does not see whether that was degraded.
    /// `None`: the extension is disabled.
    pub fn admit(
        &self,
        namespace: &[u8],
        settings: &RequestLimitSettings,
        plan: &mut Plan,
        client: &Client,
        given: Variables,
    ) -> Option<Verdict> {
        let rules = &Rules::of(self, namespace).ok()?;
        let mut verdict = Verdict::default();
        for group in &mut plan.groups {
            if let Err(refusal) = rules.follow(group, given) {
                verdict.unlisted = Some((group.rules[0].name.clone(), refusal));
            }
        }
        let identity = &settings.identity(client, given);
        let changed = rules.changed_clients(plan.rules(), |index| index.targets(settings, client, given));
        let mut all = Vec::new();
        for rule in plan.rules() {
            let terms = rules.terms(rule, &changed);
            let name = rule.counter.key(identity);
            let ruling = Ruling::Allowed.into();
            all.push(Applied { rules, identity, rule, terms, name, carried: OnceCell::new(), ruling });
        }
        // The longest window is first, because its refusal has the longest wait.
        all.sort_by_key(|it| (it.terms.mode, it.measure(), Reverse(it.whole().window_ms), it.terms.amount));
        let (enforced, rest) = all.split_at(all.partition_point(|it| it.terms.mode == Mode::Enforce));
        let observed = &rest[..rest.partition_point(|it| it.terms.mode == Mode::Observe)];
        let refunded: Vec<_> = all.iter().filter(|it| it.refund_challenge(given)).collect();
        let mut admission = Admission { rules, settings, taken: InFlight::default(), strictest: None, verdict };
        match admission.pass(enforced, &all) {
            Err(refusal) => {
                refunded.iter().for_each(|it| it.count_failures(1));
                admission.verdict.decided = Some(refusal);
            }
            Ok(mut taken) => {
                admission.verdict.decided = admission.strictest.take();
                // Observed limits count as they would if they were enforced, and their refusal goes nowhere.
                taken.append(admission.pass(observed, observed).unwrap_or_default());
                taken.replaces_challenge = !refunded.is_empty();
                admission.verdict.ticket = taken.open(rules.access, given);
            }
        }
        thread_stats::set_degraded(false);
        Some(admission.verdict)
    }
}

impl Admission<'_> {
    /// Takes from all `limits` or from none. A refusal counts towards the bans among `bans`.
    fn pass(&mut self, limits: &[Applied<'_>], bans: &[Applied<'_>]) -> Result<InFlight, Decided> {
        let refused = self.first_refusal(limits);
        let taken = std::mem::take(&mut self.taken);
        let Some((limit, refusal)) = refused else {
            limits.iter().for_each(|limit| limit.count(limit.ruling.get()));
            return Ok(taken);
        };
        self.rules.host.give_back(taken);
        limit.count(if limit.terms.mode == Mode::Enforce { Ruling::Refused } else { Ruling::Observed });
        // A browser cannot know how many requests it may send at once, so those refusals lead to no ban.
        if !self.verdict.is_over_limit || matches!(refusal.0, Decider::Concurrency | Decider::Ban) {
            return Err(refusal);
        } else if limit.is_full_of_running() {
            return Err((Decider::Concurrency, denial(RETRY_MS)));
        }
        let bans = bans.iter().filter(|it| it.measure() == Measure::Ban && it.terms.mode != Mode::Off);
        Err(bans.fold(refusal, |refusal, ban| self.escalate(ban, limit, refusal)))
    }

    fn first_refusal<'l>(&mut self, limits: &'l [Applied<'l>]) -> Option<(&'l Applied<'l>, Decided)> {
        let counting = limits.iter().filter(|it| it.measure() != Measure::Ban).count();
        // A client over one rule must not cost calls for its other limits.
        let without_call = limits.iter().find_map(|limit| match limit.measure() {
            Measure::Ban => Some((limit, limit.check_ban()?)),
            Measure::Requests if counting > 1 => Some((limit, self.check_without_call(limit)?)),
            _ => None,
        });
        let take = |(at, limit): (usize, &'l Applied<'l>)| {
            let refusal = match limit.measure() {
                Measure::Ban => None,
                Measure::WorkerTime => self.check_budget(limit),
                Measure::Concurrency => self.enter(limit),
                Measure::Requests => self.hit(limit, &limits[at + 1..]),
            };
            Some((limit, refusal?))
        };
        without_call.or_else(|| limits.iter().enumerate().find_map(take))
    }

    /// Counts a refusal by `limit` towards `ban`. Returns the refusal that the client gets.
    fn escalate(&mut self, ban: &Applied<'_>, limit: &Applied<'_>, refusal: Decided) -> Decided {
        let mode = ban.terms.mode;
        let Ok(Some(length_ms)) = self.rules.escalate(ban.rule, mode, ban.identity) else { return refusal };
        let access = self.rules.access;
        if let Some(unlogged) = access.segment.appendix().ban_log.due(access.store.now_ms()) {
            let client = self.rules.shown(ban.rule.clients.hide(), ban.identity);
            self.verdict.new_ban = Some(NewBan { client, rule: limit.rule.name.clone(), mode, length_ms, unlogged });
        }
        if mode == Mode::Enforce { (Decider::Ban, denial(length_ms.max(refusal.1.retry_ms))) } else { refusal }
    }

    fn check_without_call(&mut self, limit: &Applied<'_>) -> Option<Decided> {
        let known = |rule| self.rules.access.refuse_without_call(limit.key(), &rule);
        let denied = limit.rest().map_or_else(Some, known)?;
        self.judge_hit(limit, Ok((denied, false)))
    }

    fn hit(&mut self, limit: &Applied<'_>, later: &[Applied<'_>]) -> Option<Decided> {
        let rule = match limit.rest() {
            Ok(rule) => rule,
            Err(denied) => return self.judge_hit(limit, Ok((denied, false))),
        };
        let key = limit.key();
        let counter = &limit.rule.counter;
        let statuses = &counter.limit.statuses;
        let asked_at = (!later.is_empty() || !statuses.is_any()).then(Instant::now);
        let decided = limit.refuse_overfull(&rule).map_or_else(|| self.rules.access.limit_request(key, &rule), Ok);
        if let Ok((decision, degraded)) = &decided
            && decision.allowed
        {
            self.taken.hits.extend(asked_at.map(|at| (CountedHit::new(key, rule, at, decision), statuses.clone())));
            let left_ms = counter.period_left_ms(self.rules.unix_ms);
            self.rules.host.end_with_period(key, left_ms.filter(|_| !degraded), decision);
            limit.try_amount(limit.whole(), limit.terms.amount.saturating_sub(decision.remaining));
        }
        self.judge_hit(limit, decided)
    }

    fn judge_hit(&mut self, limit: &Applied<'_>, decided: Answer) -> Option<Decided> {
        let (decision, degraded) = self.or_undecided(limit, decided);
        if decided.is_ok() {
            self.rules.access.count_decision(limit.key(), &limit.whole(), &decision);
        }
        let shown = RequestLimit { name: limit.rule.header_name.clone(), rule: limit.whole() };
        self.judge(Decider::Rule(shown), decision, degraded)
    }

    fn check_budget(&mut self, budget: &Applied<'_>) -> Option<Decided> {
        let Rules { host, access, unix_ms, .. } = *self.rules;
        let key = budget.key();
        let whole = budget.whole();
        // The node may not have noticed a killed worker yet. This request waits for the charges, so its check sees them.
        for killed in access.segment.appendix().running.take_killed(Some(key), access.store.now_ms()) {
            host.charge(&killed, None);
        }
        let peek = |rule| access.limit(key, &rule, Hit::PEEK).map(|it| (it, host.degraded()));
        let decided = budget.rest().map_or_else(|denied| Ok((denied, false)), peek);
        let (decision, degraded) = self.or_undecided(budget, decided);
        host.count(if decision.allowed { CallOutcome::TimeAllowed } else { CallOutcome::TimeRefused });
        access.note_refusal(key, &whole, &decision);
        let refusal = self.judge(Decider::WorkerTime, decision, degraded);
        if refusal.is_none() {
            budget.try_amount(whole, whole.limit.saturating_sub(decision.remaining) + 1);
            let period_left_ms = budget.rule.counter.period_left_ms(unix_ms);
            let since = Instant::now();
            self.taken.meters.push(Meter { key: KeyBuf::new(key), window_ms: whole.window_ms, period_left_ms, since });
        }
        refusal
    }

    fn enter(&mut self, limit: &Applied<'_>) -> Option<Decided> {
        let rules = self.rules;
        let key = limit.key();
        let places = limit.terms.amount;
        let elsewhere = rules.places_from(places, limit.rule, limit.identity);
        match self.take_place(key, places.saturating_sub(elsewhere) as u32) {
            Ok(Some(token)) => {
                rules.host.count(CallOutcome::ConcurrencyAllowed);
                self.taken.places.push(Place::Locked(KeyBuf::new(key), token));
                if limit.terms.trial.is_some() {
                    limit.try_amount(NO_RULE, elsewhere + rules.taken_places(&limit.name, 0..places));
                }
                None
            }
            Ok(None) => {
                rules.host.count(CallOutcome::ConcurrencyRefused);
                rules.access.note_refusal(key, &Rule { limit: places, ..NO_RULE }, &denial(RETRY_MS));
                self.judge(Decider::Concurrency, denial(RETRY_MS), false)
            }
            Err(_) => {
                rules.host.count(CallOutcome::ConcurrencyUndecided);
                let name = [b"request:in_flight", &limit.name["request:concurrency".len()..]].concat();
                match self.settings.degraded {
                    Degraded::Open => None,
                    Degraded::Closed => Some((Decider::NoOwner, denial(RETRY_MS))),
                    Degraded::Local => self.enter_degraded(rules.key(&name), places),
                }
            }
        }
    }

    /// A lock needs an owner, but a hit and its refund do not.
    fn enter_degraded(&mut self, key: Key<'_>, limit: u64) -> Option<Decided> {
        let rule = Rule { limit, window_ms: DEGRADED_WINDOW_MS, policy: Policy::Fixed };
        let now = Instant::now();
        match self.rules.access.limit(key, &rule, Hit::ONE) {
            Ok(hit) if hit.allowed => self.taken.places.push(Place::Counted(CountedHit::new(key, rule, now, &hit))),
            Ok(_) => return self.judge(Decider::Concurrency, denial(RETRY_MS), true),
            Err(refusal) => self.verdict.failure = Some(refusal),
        }
        None
    }

    fn take_place(&self, key: Key<'_>, holders: u32) -> Result<Option<Bytes>, Refusal> {
        let host = self.rules.host;
        let ttl_ms = Some(self.settings.concurrency_ttl_ms);
        let attempt = || {
            // With this name the place ends with the process, and the request's end releases it only once.
            let holder = host.lock_token();
            let request = LockRequest { ttl_ms, wait: Duration::ZERO, holders, holder: Some(holder.as_bytes()) };
            host.try_lock(0, key, &request)
        };
        match attempt()? {
            None if (0..holders).any(|place| self.free_if_host_is_gone(key.place(place).as_key())) => attempt(),
            token => Ok(token),
        }
    }

    /// No node frees the places of a host that has left the view. They would shut a client out until their TTL.
    fn free_if_host_is_gone(&self, place: Key<'_>) -> bool {
        let Rules { host, access, .. } = self.rules;
        let Ok(Some(token)) = access.store.read(place, bytes_of) else { return false };
        Holder::parse(&token)
            .is_some_and(|it| !it.is_of(access.segment.origin()) && is_holder_gone(&access.segment, it))
            && host.cas(place, Some(&token), None, None) == Ok(true)
    }

    /// Gives a decision the times of the calendar and of the former counts. After an error the limit has room, and is
    /// degraded.
    fn or_undecided(&mut self, limit: &Applied<'_>, decided: Answer) -> (Decision, bool) {
        self.verdict.failure = self.verdict.failure.or(decided.err());
        let (decision, degraded) = decided.unwrap_or((limit.whole().undecided(), true));
        let mut decision = limit.rule.counter.within_period(decision, self.rules.unix_ms);
        if let Some(carried) = limit.carried.get().filter(|it| it.amount != 0) {
            decision.retry_ms = decision.retry_ms.min(carried.retry_ms);
        }
        (decision, degraded)
    }

    /// Applies `ephpm_ratelimit.degraded`. Notes the strictest of the rules that allow the request.
    fn judge(&mut self, decider: Decider, mut decision: Decision, degraded: bool) -> Option<Decided> {
        self.verdict.is_over_limit |= !decision.allowed;
        match self.settings.degraded {
            Degraded::Open if degraded => decision.allowed = true,
            Degraded::Closed if degraded => {
                let decider = if let Decider::WorkerTime = decider { Decider::NoOwner } else { decider };
                return Some((decider, Decision { allowed: false, remaining: 0, ..decision }));
            }
            _ if !decision.allowed => return Some((decider, decision)),
            _ => {}
        }
        if matches!(decider, Decider::Rule(_))
            && self.strictest.as_ref().is_none_or(|(_, it)| decision.remaining < it.remaining)
        {
            self.strictest = Some((decider, decision));
        }
        None
    }
}
