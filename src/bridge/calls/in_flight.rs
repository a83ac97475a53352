//! Keeps what admitted requests have taken, and settles it at their end: refunds, worker time and places.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use bytes::Bytes;
use kv_request_limits::Variables;
use kv_request_limits::statuses::{Response, Statuses, has_credentials, has_input, hash_of_request};
use kv_store::error::Refusal;
use kv_store::outcomes::CallOutcome;
use kv_store::ratelimit::{Decision, Hit, LIMIT_MAX, Policy, Rule};
use kv_store::record::{Key, KeyBuf, Limited};
use kv_store::segment::running::{Listed, charge};

use super::thread_stats;
use crate::bridge::host::{Host, SegmentAccess};
use crate::bridge::lifecycle::fork::pid;

/// Most unfinished requests of a thread. It bounds the memory of a server that finishes none.
const OPEN_MAX: usize = 16_384;

/// The count of a day or month outlives it by this time, for hosts whose clocks are behind.
const CLOCKS_DIFFER_MS: u64 = 30_000;

/// No refund is sent so close to a window's end. It takes time to arrive, and the owner's clock is coarse.
const REFUND_MARGIN_MS: u64 = 50;

thread_local! {
    /// By ticket, with the process that has admitted it. A forked child must settle none.
    static OPEN: RefCell<BTreeMap<u64, (u32, InFlight)>> = const { RefCell::new(BTreeMap::new()) };
    static LAST_TICKET: Cell<u64> = const { Cell::new(0) };
}

/// A hit that can be refunded.
pub(super) struct CountedHit {
    key: KeyBuf,
    rule: Rule,
    /// A later refund would take another request's hit from the next window.
    until: Instant,
}

impl CountedHit {
    /// `asked_at` is a time before the owner made `decision`.
    pub(super) fn new(key: Key<'_>, rule: Rule, asked_at: Instant, decision: &Decision) -> Self {
        let left_ms = decision.reset_ms.saturating_sub(REFUND_MARGIN_MS.min(rule.window_ms / 4));
        Self { key: KeyBuf::new(key), rule, until: asked_at + Duration::from_millis(left_ms) }
    }
}

/// A request's place among those in flight.
pub(super) enum Place {
    /// The semaphore and the token.
    Locked(KeyBuf, Bytes),
    /// The semaphore had no owner.
    Counted(CountedHit),
}

/// A budget of worker time that a request uses.
pub(super) struct Meter {
    pub key: KeyBuf,
    pub window_ms: u64,
    pub period_left_ms: Option<u64>,
    pub since: Instant,
}

/// What one request has taken.
#[derive(Default)]
pub(super) struct InFlight {
    /// Each with the answers for which it stays.
    pub(super) hits: Vec<(CountedHit, Statuses)>,
    pub(super) places: Vec<Place>,
    pub(super) meters: Vec<Meter>,
    /// The entries by which another process charges the meters if this one is killed.
    listed: Vec<Listed>,
    has_credentials: bool,
    has_input: bool,
    /// See [`hash_of_request`].
    hash: u64,
    /// It repeats a request that had a challenge, and counts in its place.
    pub(super) replaces_challenge: bool,
}

impl InFlight {
    pub(super) fn append(&mut self, other: Self) {
        self.hits.extend(other.hits);
        self.places.extend(other.places);
        self.meters.extend(other.meters);
    }

    /// The request is admitted. Returns its ticket; `None`: its end changes nothing.
    pub(super) fn open(mut self, access: &SegmentAccess, given: Variables) -> Option<u64> {
        self.hits.retain(|(_, statuses)| !statuses.is_any());
        if self.hits.is_empty() && self.places.is_empty() && self.meters.is_empty() {
            return None;
        }
        if self.hits.iter().any(|(_, statuses)| statuses.contains(401)) {
            self.has_credentials = has_credentials(given);
            self.has_input = has_input(given);
            self.hash = hash_of_request(given);
        }
        let running = &access.segment.appendix().running;
        for meter in &mut self.meters {
            meter.since = Instant::now();
            self.listed.extend(running.add(meter.key.as_key(), meter.window_ms, access.store.now_ms()));
        }
        let ticket = LAST_TICKET.get() + 1;
        LAST_TICKET.set(ticket);
        OPEN.with_borrow_mut(|open| open.insert(ticket, (pid(), self)));
        Some(ticket)
    }
}

impl Host {
    /// Ends the request with this ticket; whether it was open. Without a `response` its hits stay counted.
    pub fn finish_request(&self, ticket: u64, response: Option<Response>) -> bool {
        let Some(mut request) = take(ticket) else { return false };
        let was_degraded = self.degraded();
        for Meter { key, window_ms, period_left_ms, since } in request.meters.drain(..) {
            self.charge(&charge(key, window_ms, since.elapsed().as_micros().div_ceil(1_000) as u64), period_left_ms);
        }
        if !request.hits.is_empty() {
            // A client that is asked for its password has tried none yet, unless its input had one.
            let is_asked = !request.has_credentials && response.is_some_and(|it| it.is_challenge);
            let is_attempt = !is_asked || request.has_input;
            // An application may refuse a malformed request without a look at its credentials.
            let status = response
                .map(|it| if request.replaces_challenge && matches!(it.status, 400 | 422) { 401 } else { it.status });
            let counts = |statuses: &Statuses| is_attempt && status.is_none_or(|it| statuses.contains(it));
            let counted: Vec<_> = request.hits.extract_if(.., |(_, statuses)| counts(statuses)).collect();
            self.count(if counted.is_empty() { CallOutcome::StatusRefunded } else { CallOutcome::StatusCounted });
            for (CountedHit { key, rule, .. }, _) in counted {
                // If this fails, the client is refused all the same, and is only banned later.
                _ = self.add_hits(&answered_key(key.as_key()), &rule.plain(), 1);
                if is_asked {
                    let unlimited = Rule { limit: LIMIT_MAX, policy: Policy::Fixed, ..rule };
                    _ = self.add_hits(&challenged_key(key.as_key(), request.hash), &unlimited, 1);
                }
            }
        }
        self.give_back(request);
        thread_stats::set_degraded(was_degraded);
        true
    }

    /// Frees the places of the oldest requests if the thread has too many, or of all if its script `has_ended`. Their
    /// time is unknown, so it is not charged. Returns whether there were any.
    pub fn drop_unfinished_requests(&self, has_ended: bool) -> bool {
        let most = if has_ended { 0 } else { OPEN_MAX };
        let oldest = || OPEN.with_borrow(|open| open.keys().next().copied().filter(|_| open.len() > most));
        let has_any = LAST_TICKET.get() != 0 && oldest().is_some();
        while has_any && let Some(ticket) = oldest() {
            self.give_back(InFlight { hits: Vec::new(), ..take(ticket).unwrap_or_default() });
        }
        has_any
    }

    /// Refunds the hits, and then frees the place. So the client's next request finds the refunds.
    pub(super) fn give_back(&self, request: InFlight) {
        if let Ok(access) = self.current() {
            request.listed.into_iter().for_each(|listed| access.segment.appendix().running.remove(listed));
        }
        request.hits.iter().for_each(|(hit, _)| self.refund(hit));
        for place in request.places {
            match place {
                // After an error the node frees it.
                Place::Locked(key, token) => _ = self.unlock(key.as_key(), &token),
                Place::Counted(hit) => self.refund(&hit),
            }
        }
    }

    /// Counts `cost` in a limit. The metrics show no decision for it.
    fn add_hits(&self, key: &KeyBuf, rule: &Rule, cost: i64) -> Result<Decision, Refusal> {
        self.access()?.limit(key.as_key(), rule, Hit { cost, counts: true })
    }

    /// If the refund fails, the hit stays counted.
    fn refund(&self, CountedHit { key, rule, until }: &CountedHit) {
        if Instant::now() < *until {
            _ = self.add_hits(key, rule, -1);
        }
    }

    /// Adds time to a budget. `period_left_ms` is the rest of its day or month, if it has one.
    pub(super) fn charge(&self, Limited { key, rule, hit }: &Limited, period_left_ms: Option<u64>) {
        match self.add_hits(key, rule, hit.cost) {
            Ok(decision) => self.end_with_period(key.as_key(), period_left_ms.filter(|_| !self.degraded()), &decision),
            Err(_) => self.count(CallOutcome::TimeUncharged),
        }
    }

    /// Shortens the TTL of a new count to its day or month. No decision depends on that: the key has the date.
    pub(super) fn end_with_period(&self, key: Key<'_>, left_ms: Option<u64>, decision: &Decision) {
        if let Some(left_ms) = left_ms.filter(|left_ms| decision.reset_ms > left_ms + 2 * CLOCKS_DIFFER_MS) {
            _ = self.expire(key, Some(left_ms + CLOCKS_DIFFER_MS));
        }
    }
}

/// The key that counts the hits of `key` that have stayed, because their answers had a counted status.
pub(crate) fn answered_key(key: Key<'_>) -> KeyBuf {
    key_beside(key, b"request:answered ")
}

/// The key that counts those of them whose answer was a challenge, until the `request` comes again with credentials.
pub(super) fn challenged_key(key: Key<'_>, request: u64) -> KeyBuf {
    key_beside(key, format!("request:challenged {request:x} ").as_bytes())
}

fn key_beside(key: Key<'_>, head: &[u8]) -> KeyBuf {
    KeyBuf::new(Key { name: &[head, key.name.strip_prefix(b"request:").unwrap_or(key.name)].concat(), ..key })
}

fn take(ticket: u64) -> Option<InFlight> {
    let (process, request) = OPEN.with_borrow_mut(|open| open.remove(&ticket))?;
    (process == pid()).then_some(request)
}
