//! Keeps what admitted requests have taken, and settles it at their end: refunds, worker time and places.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use bytes::Bytes;
use kv_request_limits::plan::Plan;
use kv_request_limits::settings::Statuses;
use kv_store::outcomes::CallOutcome;
use kv_store::ratelimit::{Decision, Hit, LIMIT_MAX, Rule};
use kv_store::record::{Key, KeyBuf};

use super::thread_stats;
use crate::bridge::host::Host;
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
struct Meter {
    key: KeyBuf,
    rule: Rule,
    period_left_ms: Option<u64>,
    since: Instant,
}

/// What one request has taken.
#[derive(Default)]
pub(super) struct InFlight {
    pub(super) hits: Vec<CountedHit>,
    pub(super) place: Option<Place>,
    count_status: Statuses,
    meter: Option<Meter>,
}

impl InFlight {
    /// The request is admitted. Returns its ticket; `None`: its end changes nothing.
    pub(super) fn open(mut self, namespace: &[u8], plan: &Plan) -> Option<u64> {
        self.hits.retain(|_| !plan.count_status.is_any());
        if self.hits.is_empty() && self.place.is_none() && plan.worker_time.is_none() {
            return None;
        }
        self.count_status = plan.count_status.clone();
        self.meter = plan.worker_time.as_ref().map(|budget| Meter {
            key: KeyBuf::new(Key { namespace, name: &budget.key }),
            // The same window is the same count. With this limit, it also takes what is over the budget.
            rule: Rule { limit: LIMIT_MAX, ..budget.rule },
            period_left_ms: budget.left_ms,
            since: Instant::now(),
        });
        LAST_TICKET.set(LAST_TICKET.get() + 1);
        OPEN.with_borrow_mut(|open| open.insert(LAST_TICKET.get(), (pid(), self)));
        Some(LAST_TICKET.get())
    }
}

impl Host {
    /// Ends the request with this ticket; whether it was open. Without a `status` its hits stay counted.
    pub fn finish_request(&self, ticket: u64, status: Option<u16>) -> bool {
        let Some(mut request) = take(ticket) else { return false };
        let was_degraded = self.degraded();
        request.meter.take().inspect(|meter| self.charge(meter));
        if !request.hits.is_empty() {
            let counts = status.is_none_or(|status| request.count_status.contains(status));
            self.count(if counts { CallOutcome::StatusCounted } else { CallOutcome::StatusRefunded });
            for CountedHit { key, rule, .. } in request.hits.extract_if(.., |_| counts) {
                let (key, hit) = (answered_key(key.as_key()), Hit { cost: 1, counts: true });
                // If this fails, the client is refused all the same, and is only banned later.
                _ = self.access().and_then(|access| access.limit(key.as_key(), &rule.plain(), hit));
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
            self.give_back(InFlight { place: take(ticket).and_then(|it| it.place), ..InFlight::default() });
        }
        has_any
    }

    /// Refunds the hits, and then frees the place. So the client's next request finds the refunds.
    pub(super) fn give_back(&self, request: InFlight) {
        request.hits.iter().for_each(|hit| self.refund(hit));
        match request.place {
            // After an error the node frees it.
            Some(Place::Locked(key, token)) => _ = self.unlock(key.as_key(), &token),
            Some(Place::Counted(hit)) => self.refund(&hit),
            None => {}
        }
    }

    /// If the refund fails, the hit stays counted.
    fn refund(&self, CountedHit { key, rule, until }: &CountedHit) {
        if Instant::now() < *until {
            _ = self.access().and_then(|access| access.limit(key.as_key(), rule, Hit { cost: -1, counts: true }));
        }
    }

    fn charge(&self, Meter { key, rule, period_left_ms, since }: &Meter) {
        let hit = Hit { cost: since.elapsed().as_micros().div_ceil(1_000) as i64, counts: true };
        match self.access().and_then(|access| access.limit(key.as_key(), rule, hit)) {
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
pub(super) fn answered_key(key: Key<'_>) -> KeyBuf {
    KeyBuf::new(Key {
        name: &[b"request:answered ", key.name.strip_prefix(b"request:").unwrap_or(key.name)].concat(),
        ..key
    })
}

fn take(ticket: u64) -> Option<InFlight> {
    let (process, request) = OPEN.with_borrow_mut(|open| open.remove(&ticket))?;
    (process == pid()).then_some(request)
}
