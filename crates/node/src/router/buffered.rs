//! Sends the amounts of the increment buffer to their owners, each exactly once. See `docs/design/buffer.md`.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use kv_net::wire::message::Call;
use kv_request_limits::secret::Hide;
use kv_store::error::NoReply::{NotApplied, Unknown};
use kv_store::error::Refusal;
use kv_store::log_throttle::LogThrottle;
use kv_store::metrics::Lost;
use kv_store::record::{Key, Stamp};
use kv_store::store::{Buffered, Expected, Op, SentAs, WriteRole};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;
use xxhash_rust::xxh3::xxh3_64;

use super::late::Since;
use super::{OWNER_POLL, Pending, Router, Target};
use crate::caller::{is_overtaken, new_call};
use crate::inspect::redact;
use crate::task;

/// Time between two checks of whether the node that an earlier node has called is in the table.
const MEMBER_POLL: Duration = Duration::from_millis(100);

/// Hits that have no result after this time were sent to an owner that is gone.
const OVERDUE: Duration = Duration::from_secs(2);

/// What an amount waits for.
enum Waits {
    /// An owner, or a shard that a paused process holds.
    Retry,
    /// The result of a request.
    Result(Pending, Stamp),
    /// The same, for a request of an earlier node.
    Inherited(SentAs),
}

/// The amounts that this node has taken and not delivered.
#[derive(Default)]
pub(super) struct Deliveries {
    /// By a hash of the key's name, and by cell. A collision only delays a call.
    open: Mutex<BTreeMap<(u64, u32), Delivery>>,
    ended: Notify,
    refused_log: Mutex<LogThrottle>,
}

struct Delivery {
    taken_at: Instant,
    /// The index of the key's owner at that time. Later amounts for it wait. `None` while this one waits for a dropped
    /// copy.
    owner: Option<u16>,
    buffered: Arc<Buffered>,
    expected: Expected,
}

fn hash_of(node_id: &str) -> u32 {
    xxh3_64(node_id.as_bytes()) as u32
}

fn place_of(buffered: &Buffered) -> (u64, u32) {
    (xxh3_64(buffered.key.as_key().name), buffered.reference)
}

/// The places in [`Deliveries::open`] that `key` may have; `None`: any key.
fn places(key: Option<Key<'_>>) -> RangeInclusive<(u64, u32)> {
    let hash = key.map(|key| xxh3_64(key.name));
    (hash.unwrap_or(0), 0)..=(hash.unwrap_or(u64::MAX), u32::MAX)
}

impl Router {
    /// Opens the buffer, and goes on with the amounts that an earlier node has taken.
    pub fn open_buffer(self: &Arc<Self>) {
        for (buffered, sent) in self.store.recover_buffered() {
            self.follow(buffered, sent.map_or(Waits::Retry, Waits::Inherited));
        }
        self.store.rescan_buffer();
        self.store.open_buffer(self.table().generation.load(Ordering::Acquire));
    }

    /// Sends the amounts that are due, and publishes those whose result is overdue. Returns whether any is on its way.
    pub fn send_buffered(self: &Arc<Self>) -> bool {
        self.deliver(self.store.take_buffered(|key| self.is_due(key)));
        let open = self.deliveries.open.lock();
        let overdue = open.values().filter(|delivery| delivery.taken_at.elapsed() > self.call_timeout());
        let sum = overdue.map(|delivery| delivery.buffered.amount.unsigned_abs()).fold(0, u64::saturating_add);
        self.store.annex().buffer.unresolved.store(sum, Ordering::Relaxed);
        !open.is_empty()
    }

    /// An amount keeps growing while its owner has not answered the last one. Otherwise a silent owner would use up
    /// the key's cells.
    fn is_due(&self, key: Key<'_>) -> bool {
        let Target::Peer(index) = self.target(key.slot(), false) else { return true };
        !self.deliveries.open.lock().range(places(Some(key))).any(|(_, it)| it.owner == Some(index))
    }

    /// Sends all amounts and waits for them, before a call that deletes many keys.
    pub async fn flush_buffered(self: &Arc<Self>) {
        self.deliver(self.store.take_buffered(|_| true));
        self.await_buffered(None).await;
    }

    /// Waits for the amounts of `key` that are on their way, until they are half a call's timeout old. A redirected
    /// amount would otherwise arrive after a later call.
    pub(super) async fn await_buffered(&self, key: Option<Key<'_>>) {
        let begun = Instant::now();
        loop {
            let ended = self.deliveries.ended.notified();
            let taken_at = |(_, delivery): (_, &Delivery)| Some(delivery.taken_at).filter(|at| *at <= begun);
            let Some(last) = self.deliveries.open.lock().range(places(key)).filter_map(taken_at).max() else { return };
            if tokio::time::timeout_at(last + self.call_timeout() / 2, ended).await.is_err() {
                return self.expect_counters(places(key));
            }
        }
    }

    /// Begins the counters of overdue amounts, so that later calls find them.
    fn expect_counters(&self, places: RangeInclusive<(u64, u32)>) {
        let is_ours = !self.has_given_up();
        for (_, Delivery { buffered, expected, .. }) in self.deliveries.open.lock().range_mut(places) {
            if is_ours && *expected == Expected::ANY && buffered.rule.is_none() && !self.store.has_ended(buffered) {
                *expected = self.store.expect_taken(buffered);
            }
        }
    }

    /// Sends the hits that this host has allowed on `key` (`None`: on any). Returns whether they are delivered by
    /// `deadline`. It does not wait for those that a fault has delayed already.
    pub(super) async fn report_hits(self: &Arc<Self>, key: Option<Key<'_>>, deadline: Instant) -> bool {
        self.store.rescan_buffer();
        self.deliver(match key {
            Some(key) => self.store.take_buffered_of(key),
            None => self.store.take_buffered(|key| key.is_limit()),
        });
        let begun = Instant::now();
        let is_awaited =
            |it: &Delivery| it.buffered.rule.is_some() && it.taken_at <= begun && begun - it.taken_at < OVERDUE;
        loop {
            let ended = self.deliveries.ended.notified();
            if !self.deliveries.open.lock().range(places(key)).any(|(_, it)| is_awaited(it)) {
                return !key.is_some_and(|key| self.store.is_pending(key) && !self.table().owns(key.slot()));
            }
            if tokio::time::timeout_at(deadline, ended).await.is_err() {
                return false;
            }
        }
    }

    /// Sends the amounts that wait for the key of `call`, so that the owner gets them first.
    pub(super) fn send_buffered_before(self: &Arc<Self>, call: &Call) {
        self.deliver(self.store.take_buffered_of(call.key.as_key()));
    }

    /// Lets `call` follow the amounts that were sent before it. Only the answer of a set does not depend on them.
    pub(super) async fn order_after_buffered(self: &Arc<Self>, call: &Call) {
        if !matches!(call.op, Op::Set { .. }) {
            self.await_buffered(Some(call.key.as_key())).await;
        }
        if matches!(call.op, Op::Set { .. } | Op::Del) && !is_overtaken(&self.store, call) {
            self.send_buffered_before(call);
            self.store.end_buffered(call.key.as_key());
        }
    }

    /// Whether every amount that this node has taken is delivered.
    pub fn is_buffer_delivered(&self) -> bool {
        self.deliveries.open.lock().is_empty()
    }

    fn deliver(self: &Arc<Self>, amounts: Vec<Buffered>) {
        for buffered in amounts {
            if let Some(waits) = self.dispatch(&buffered, true) {
                self.follow(buffered, waits);
            }
        }
    }

    /// Applies an amount here or sends it. Unless it `may_wait` for an owner, it goes into this host's share instead.
    /// `None`: it is delivered.
    fn dispatch(&self, buffered: &Buffered, may_wait: bool) -> Option<Waits> {
        let role = match self.target(buffered.key.slot(), false) {
            Target::Here(term) => WriteRole::Owner { term },
            Target::NoOwnerYet if may_wait => return Some(Waits::Retry),
            Target::Peer(index) if may_wait => match self.send(index, buffered) {
                None => WriteRole::Degraded,
                sent => return sent,
            },
            _ => WriteRole::Degraded,
        };
        self.report(buffered, self.store.apply_buffered(buffered, role))
    }

    /// The link's task writes the request, on this thread. So the id is in the segment before the request leaves.
    fn send(&self, index: u16, buffered: &Buffered) -> Option<Waits> {
        let call = new_call(&self.store, buffered.key.clone(), buffered.op());
        let pending = self.send_call(index, &call, Instant::now() + self.call_timeout()).ok()?;
        let Pending { request, origin, .. } = pending;
        let sent = SentAs { request, origin, node: hash_of(&pending.node_id), stamp: call.stamp };
        self.store.note_sent(buffered, Some(sent));
        Some(Waits::Result(pending, call.stamp))
    }

    /// Logs a refusal, because no caller sees it. `None`: the amount needs no retry.
    fn report(&self, buffered: &Buffered, result: Result<(), Refusal>) -> Option<Waits> {
        let refusal = result.err()?;
        if refusal != Refusal::Busy && self.deliveries.refused_log.lock().due() {
            let key = redact(Some(&self.store), buffered.key.as_key(), &mut 0);
            let key = if buffered.key.as_key().is_limit() { Hide::Values.in_key(&key).into() } else { key };
            tracing::warn!(key = %key.escape_ascii(), %refusal, "dropped an amount of ephpm_kv_incr_async(), or hits of an allowance");
        }
        (refusal == Refusal::Busy).then_some(Waits::Retry)
    }

    fn follow(self: &Arc<Self>, buffered: Buffered, mut waits: Waits) {
        let router = self.clone();
        let taken_at = Instant::now();
        let place = place_of(&buffered);
        let owner = self.table().owner(buffered.key.slot()).index();
        let buffered = Arc::new(buffered);
        let delivery = Delivery { taken_at, owner, buffered: buffered.clone(), expected: Expected::ANY };
        self.deliveries.open.lock().insert(place, delivery);
        task::spawn(async move {
            while let Some(next) = router.advance(&buffered, waits, taken_at).await {
                waits = next;
            }
            router.deliveries.open.lock().remove(&place);
            router.deliveries.ended.notify_waiters();
        });
    }

    /// Waits, and takes the next step. After [`Router::give_up`] the cell is no longer this task's.
    async fn advance(&self, buffered: &Buffered, waits: Waits, taken_at: Instant) -> Option<Waits> {
        let is_ours = || (!self.has_given_up()).then_some(());
        let place = place_of(buffered);
        let key = buffered.key.as_key();
        match waits {
            Waits::Retry => {
                tokio::time::sleep(OWNER_POLL).await;
                let expected = self.deliveries.open.lock().get(&place).map_or(Expected::ANY, |it| it.expected);
                if self.may_have_dropped(key, expected) {
                    self.deliveries.open.lock().entry(place).and_modify(|it| it.owner = None);
                }
                let is_known = self.restore_expected(&buffered.key, Since { asked_at: taken_at, expected }).await;
                is_ours()?;
                let is_over = buffered.ttl_ms.is_some_and(|ttl| taken_at.elapsed() >= Duration::from_millis(ttl));
                let has_expired =
                    if expected == Expected::ANY { is_over } else { self.store.lacks_expected(key, expected) };
                if self.store.has_ended(buffered) {
                    self.store.free_buffered(buffered);
                    return None;
                }
                if has_expired && !self.store.is_covered(key) {
                    let cause = self.store.cause_of_end(key, is_over);
                    self.store.lose_buffered(buffered, if is_known { cause } else { Lost::Unresolved });
                    return None;
                }
                self.dispatch(buffered, taken_at.elapsed() < self.call_timeout())
            }
            Waits::Result(pending, stamp) => {
                let call = Call { key: buffered.key.clone(), op: buffered.op(), stamp, made_at: stamp };
                let mut result = std::pin::pin!(self.find_result(&call, pending, taken_at));
                let result = match tokio::time::timeout(self.call_timeout() / 2, &mut result).await {
                    Ok(result) => result,
                    Err(_overdue) => {
                        self.expect_counters(place..=place);
                        result.await
                    }
                };
                is_ours()?;
                match result {
                    Ok(Some(reply)) => {
                        self.close_if_reserved(buffered, &reply.outcome);
                        return self.report(buffered, self.store.finish_buffered(buffered, reply.outcome));
                    }
                    Ok(None) => self.store.free_buffered(buffered),
                    Err(Unknown(_)) => self.store.lose_buffered(buffered, Lost::Unresolved),
                    Err(NotApplied(_)) => {
                        self.store.note_sent(buffered, None);
                        return Some(Waits::Retry);
                    }
                }
                None
            }
            Waits::Inherited(SentAs { request, origin, node, stamp }) => {
                tokio::time::sleep(MEMBER_POLL).await;
                is_ours()?;
                let mut node_ids = self.table().members.iter().map(|member| member.node_id.get());
                match node_ids.find(|node_id| hash_of(node_id) == node) {
                    Some(node_id) => {
                        Some(Waits::Result(Pending { node_id, origin, request, is_early: false, reply: None }, stamp))
                    }
                    None if self.may_wait_for_missing(taken_at) => Some(waits),
                    None => {
                        self.store.lose_buffered(buffered, Lost::Unresolved);
                        None
                    }
                }
            }
        }
    }
}
