//! Counts the increments whose callers have only got an estimate. No caller hears a refusal of these, so each is
//! counted, or reported as lost.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use kv_net::wire::message::{Call, Reply};
use kv_store::error::Refusal;
use kv_store::log_throttle::LogThrottle;
use kv_store::metrics::Lost;
use kv_store::record::{Key, KeyBuf};
use kv_store::store::{Expected, Op, Outcome};
use tokio::sync::{Mutex, MutexGuard, OwnedMutexGuard};
use tokio::time::Instant;

use super::Router;
use super::unresolved::{is_forgotten, pause_asking};
use crate::busy::RETRY_EVERY;
use crate::caller::{amount, apply_degraded, estimate_uncounted, expect_counter, is_overtaken};
use crate::task;

/// Most calls that wait for their turn at a busy shard. Each has a task.
const WAITING_MAX: usize = 10_000;

/// An attempt on a busy shard blocks the node's thread, so only one late increment at a time retries. Each shard has a
/// line of calls, and the first calls of all lines take turns.
#[derive(Default)]
pub(super) struct BusyQueue {
    lines: parking_lot::Mutex<BTreeMap<usize, Arc<Mutex<()>>>>,
    turn: Mutex<()>,
    /// Each call that waits in a line holds a clone.
    place: Arc<()>,
    full_log: parking_lot::Mutex<LogThrottle>,
}

/// The right to retry.
struct Turn<'a> {
    first_in_line: OwnedMutexGuard<()>,
    turn: MutexGuard<'a, ()>,
}

impl BusyQueue {
    /// A call that has `had` its turn stays the first in its line. `None`: the queue is too full for a new call.
    async fn await_turn(&self, shard: usize, had: Option<Turn<'_>>) -> Option<Turn<'_>> {
        let first_in_line = match had {
            Some(Turn { first_in_line, turn }) => {
                tokio::time::sleep(RETRY_EVERY).await;
                drop(turn);
                first_in_line
            }
            None => self.await_first_place(shard).await?,
        };
        Some(Turn { first_in_line, turn: self.turn.lock().await })
    }

    async fn await_first_place(&self, shard: usize) -> Option<OwnedMutexGuard<()>> {
        if Arc::strong_count(&self.place) > WAITING_MAX {
            if self.full_log.lock().due() {
                tracing::warn!("dropping increments: too many wait for the store (ephpm_kv_lost_total)");
            }
            return None;
        }
        let _place = self.place.clone();
        let line = self.lines.lock().entry(shard).or_default().clone();
        Some(line.lock_owned().await)
    }
}

/// When a call became unresolved.
#[derive(Clone, Copy)]
pub(super) struct Since {
    pub asked_at: Instant,
    pub expected: Expected,
}

impl Router {
    /// Begins the counter of `call`, unless its thread has gone on and has ended that.
    pub(super) fn since(&self, call: &Call) -> Since {
        let has_ended = is_overtaken(&self.store, call)
            && (self.has_later_end(call) || self.store.was_ended_since(call.key.as_key(), call.made_at));
        let expected = if has_ended { Expected::ENDED } else { expect_counter(&self.store, call) };
        Since { asked_at: Instant::now(), expected }
    }

    /// Answers a call whose thread may have gone on. No owner gets it, because it could arrive after a later one.
    ///
    /// A thread that has stopped waiting has applied its write itself, and any other does so after this refusal.
    pub(super) fn answer_overtaken(self: &Arc<Self>, call: &Call) -> Reply {
        let key = call.key.as_key();
        let has_window = || matches!(self.store.state_up_to(key, 0), Ok(Some(state)) if !state.is_tombstone());
        let outcome = match &call.op {
            Op::Incr { .. } => {
                self.count_later(call.clone());
                return estimate_uncounted(&self.store, call);
            }
            // Its thread has begun the window. A hit must not count in the next one.
            Op::Limit { rule, .. } if rule.policy.adds_up() && has_window() => {
                self.store.count_late(key, &call.op, self.since(call).expected)
            }
            Op::LimitAll(_) => return apply_degraded(&self.store, call),
            _ => None,
        };
        Reply { outcome: outcome.unwrap_or(Outcome::Refused(Refusal::NoOwner)), state: None, degraded: true }
    }

    /// Replaces the refusals of a busy shard in the reply to an increment with estimates, and counts
    /// those amounts later. The caller may have timed out, and then relies on this node.
    pub fn defer_if_busy(self: &Arc<Self>, call: &Call, mut reply: Reply) -> Reply {
        let Op::Incr { deltas, ttl_ms, kind } = &call.op else { return reply };
        let Outcome::Values(values) = &mut reply.outcome else { return reply };
        let busy = values.iter_mut().zip(deltas).filter(|(value, _)| **value == Err(Refusal::Busy));
        let (values, deltas): (Vec<_>, Vec<i64>) = busy.unzip();
        if deltas.is_empty() {
            return reply;
        }
        let call_of = |deltas| call.with(Op::Incr { deltas, ttl_ms: *ttl_ms, kind: *kind });
        let estimated = estimate_uncounted(&self.store, &call_of(deltas.clone()));
        let Outcome::Values(estimates) = estimated.outcome else { return reply };
        let mut promised = Vec::new();
        for ((value, delta), estimate) in values.into_iter().zip(deltas).zip(estimates) {
            *value = estimate;
            if estimate.is_ok() {
                promised.push(delta);
            }
        }
        self.count_later(call_of(promised));
        Reply { degraded: true, ..reply }
    }

    /// Starts a task that counts an increment whose caller gets an estimate.
    fn count_later(self: &Arc<Self>, call: Call) {
        let since = self.since(&call);
        let router = self.clone();
        self.spawn_unresolved(amount(&call), async move { router.count_late(&call, since).await });
    }

    /// Shows `amount` as unresolved while `task` runs. If the node ends first, the amount is reported as lost.
    pub(super) fn spawn_unresolved(&self, amount: u64, task: impl Future<Output = ()> + Send + 'static) {
        if self.has_given_up() {
            return self.store.metrics().lose(Lost::Unresolved, amount);
        }
        let peers = self.peers.clone();
        peers.table().unresolved.fetch_add(amount, Ordering::Relaxed);
        task::spawn(async move {
            task.await;
            // `give_up` may have reset the sum meanwhile.
            let open = &peers.table().unresolved;
            _ = open.fetch_update(Ordering::Relaxed, Ordering::Relaxed, |sum| sum.checked_sub(amount));
        });
    }

    /// Counts an increment that no owner has applied in this host's share, unless its counter has ended.
    pub(super) async fn count_late(&self, call: &Call, since: Since) {
        let Op::Incr { deltas, ttl_ms, kind } = &call.op else { return };
        let key = call.key.as_key();
        let mut turn = None;
        let mut has_asked = false;
        for (at, delta) in deltas.iter().enumerate() {
            let lose_rest = || deltas[at..].iter().for_each(|it| self.lose(Lost::Unresolved, it.unsigned_abs()));
            let loss = loop {
                if self.has_given_up() {
                    return;
                }
                let is_over = ttl_ms.is_some_and(|ttl_ms| since.asked_at.elapsed() >= Duration::from_millis(ttl_ms));
                if since.expected == Expected::ANY && is_over {
                    break Some(Lost::WindowEnded);
                }
                if turn.is_some() && is_forgotten(since.asked_at) {
                    break Some(Lost::Unresolved);
                }
                let op = Op::Incr { deltas: vec![*delta], ttl_ms: *ttl_ms, kind: *kind };
                let Some(outcome) = self.store.count_late(key, &op, since.expected) else {
                    if std::mem::replace(&mut has_asked, true) {
                        break Some(self.store.cause_of_end(key, is_over));
                    }
                    // Other increments must not wait for this owner.
                    turn = None;
                    if !self.restore_expected(&call.key, since).await {
                        return lose_rest();
                    }
                    continue;
                };
                match outcome.into_int() {
                    Err(Refusal::Busy) => {
                        turn = self.busy_queue.await_turn(self.store.shard_of(key), turn).await;
                        if turn.is_none() {
                            return lose_rest();
                        }
                    }
                    result => break result.err().map(Lost::from),
                }
            };
            if let Some(reason) = loss {
                self.lose(reason, delta.unsigned_abs());
            }
        }
    }

    /// Gets the expected counter from its owner, if this host may only have dropped its copy. Returns `false` if no owner
    /// has answered for as long as a call stays unresolved.
    pub(super) async fn restore_expected(&self, key: &KeyBuf, since: Since) -> bool {
        while self.may_have_dropped(key.as_key(), since.expected) && !self.copy_from_owner(key).await {
            if !self.may_wait_for_missing(since.asked_at) {
                return false;
            }
            pause_asking(since.asked_at).await;
        }
        true
    }

    /// Whether only the owner can tell that the `expected` counter has ended.
    pub(super) fn may_have_dropped(&self, key: Key<'_>, expected: Expected) -> bool {
        let table = self.table();
        let is_replaced = || matches!(self.store.state_up_to(key, 0), Ok(Some(state)) if state.counted().is_none());
        expected != Expected::ENDED
            && !table.is_complete()
            && !table.owns(key.slot())
            && self.store.lacks_expected(key, expected)
            && !is_replaced()
    }

    /// Reports an unresolved amount as lost, unless [`Router::give_up`] has done so.
    pub(super) fn lose(&self, reason: Lost, amount: u64) {
        if !self.has_given_up() {
            self.store.metrics().lose(reason, amount);
        }
    }
}
