//! Routes a call: applies it here as the owner, sends it to the owner, or applies it here without the owner (degraded).
//!
//! Only the router decides a call that has reached it. Exactly one thing happens to an increment: the owner applies it,
//! this host counts it in its share, or it is counted as lost. See `docs/design/calls.md`.

mod allowance;
mod apply;
mod buffered;
mod combine;
mod late;
mod locks;
mod read;
mod reconcile;
mod serve;
mod undo;
mod unresolved;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use kv_net::wire::message::{Call, Keeps, Reply, Request, Response};
use kv_store::config::Config;
use kv_store::error::NoReply::{NotApplied, Unknown};
use kv_store::error::{CallResult, Cause, Refusal};
use kv_store::metrics::Lost;
use kv_store::outcomes::CallOutcome;
use kv_store::record::{Body, KeyState, RequestId, Stamp, Term};
use kv_store::segment::table::{Owner, Table};
use kv_store::store::{Op, Outcome, Store};
use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot};
use tokio::time::Instant;

use self::apply::Caller;
use crate::caller::{
    Group, apply_degraded, can_be_abandoned, expect_counter, is_overtaken, kept_of_reply, may_have_late_writes,
    with_known_amounts,
};
use crate::hinted_handoff::HintedHandoff;
use crate::peers::{Peers, reply_by};
use crate::replicator::Replicator;
use crate::task;
use crate::wait::{Deadline, Urgency, note_late, note_reply};

/// Redirections that one call follows before it degrades.
const REDIRECTS_MAX: u32 = 3;

/// Time between two checks for the new owner of a slot that is moving.
const OWNER_POLL: Duration = Duration::from_millis(2);

/// Most members that get a receipt or exchange a session. Replicas come first.
const NEIGHBOURS_MAX: usize = 16;

/// Routes the calls that PHP threads cannot run inline.
pub struct Router {
    store: Store,
    peers: Arc<Peers>,
    replicator: Arc<Replicator>,
    handoff: Arc<HintedHandoff>,
    allowances: allowance::Allowances,
    /// The combined increments that have a frame in flight.
    groups: Mutex<BTreeMap<Group, combine::Queue>>,
    locks: locks::Locks,
    undos: Mutex<undo::Undos>,
    /// The calls that this node has applied, while they await their confirmation.
    unconfirmed: Mutex<BTreeMap<RequestId, Call>>,
    /// Counts the calls that this node decides for its own host.
    own_calls: AtomicU64,
    config: Config,
    /// Each task that decides calls holds a clone.
    open: Arc<()>,
    deliveries: buffered::Deliveries,
    busy_queue: late::BusyQueue,
    /// Cleared by [`Router::give_up_missing_hosts`].
    awaits_missing_hosts: AtomicBool,
    /// The node is shutting down and has counted all unresolved calls as lost.
    gave_up: AtomicBool,
    /// Ends the conditional calls in progress at that moment.
    giving_up: Notify,
    /// Recent streams of PHP processes on which a call timed out.
    silent: [AtomicU64; 16],
}

/// Where a call goes next.
enum Target {
    Here(Term),
    Peer(u16),
    NoOwnerYet,
    Unreachable,
}

/// A request whose result is unknown.
struct Pending {
    node_id: String,
    origin: u64,
    request: RequestId,
    /// The call has overtaken earlier ones of this host, so its answer is degraded.
    is_early: bool,
    /// Set while the connection is open and a late reply may arrive.
    reply: Option<oneshot::Receiver<CallResult<Response>>>,
}

impl Router {
    /// Creates a router. `config` says how long callers wait.
    pub fn new(
        store: Store,
        peers: Arc<Peers>,
        replicator: Arc<Replicator>,
        handoff: Arc<HintedHandoff>,
        config: Config,
    ) -> Self {
        Self {
            store,
            peers,
            replicator,
            handoff,
            groups: Mutex::default(),
            allowances: allowance::Allowances::default(),
            locks: locks::Locks::default(),
            undos: Mutex::default(),
            unconfirmed: Mutex::default(),
            own_calls: AtomicU64::new(1),
            config,
            open: Arc::default(),
            deliveries: buffered::Deliveries::default(),
            busy_queue: late::BusyQueue::default(),
            awaits_missing_hosts: AtomicBool::new(true),
            gave_up: AtomicBool::new(false),
            giving_up: Notify::new(),
            silent: Default::default(),
        }
    }

    /// Whether no call is being decided.
    pub fn is_idle(&self) -> bool {
        Arc::strong_count(&self.open) == 1 && self.is_buffer_delivered()
    }

    /// Counts `call` as in progress. A simulated direct call is a task, and cannot hold a cell as a real one does.
    #[cfg(feature = "testing")]
    pub async fn while_open<T>(&self, call: impl Future<Output = T>) -> T {
        let _open = self.open.clone();
        call.await
    }

    /// At shutdown, counts all unresolved calls as lost and empties the increment buffer. It refuses and undoes the
    /// conditional calls that still wait.
    pub fn give_up(&self) {
        self.gave_up.store(true, Ordering::Relaxed);
        self.giving_up.notify_waiters();
        let amount = self.table().unresolved.swap(0, Ordering::Relaxed);
        self.store.metrics().lose(Lost::Unresolved, amount);
        self.store.empty_buffer();
    }

    /// Whether [`Self::give_up`] has run.
    pub fn has_given_up(&self) -> bool {
        self.gave_up.load(Ordering::Relaxed)
    }

    /// Decides `call` by `deadline` and hands the reply to `done`, exactly once. Must run on the node's runtime.
    /// `ticket` is the caller's id for the call, see [`Router::abandon`].
    pub fn submit(self: &Arc<Self>, ticket: RequestId, call: Call, deadline: Instant, done: Done) {
        if !is_overtaken(&self.store, &call) {
            self.send_buffered_before(&call);
        }
        if matches!(call.op, Op::Set { .. } | Op::Del) && may_have_late_writes(&self.store) {
            self.note_end(&call);
        }
        if let Some(group) = Group::of(&call) {
            return self.submit_combined(group, call, deadline, done);
        }
        let router = self.clone();
        let open = self.open.clone();
        task::spawn(async move {
            done(router.decide_for(ticket, &call, deadline).await);
            drop(open);
        });
    }

    /// Charges the time of the requests whose workers were killed. Each charge is a call to the budget's owner.
    pub fn charge_killed_at_owners(self: &Arc<Self>) {
        for charge in self.store.segment().appendix().running.take_killed(None, self.store.now_ms()) {
            let call = Call::new(charge.key, Op::Limit { rule: charge.rule, hit: charge.hit });
            let router = self.clone();
            task::spawn(async move {
                if let Outcome::Refused(_) = router.decide_own(call).await.outcome {
                    router.store.annex().count(CallOutcome::TimeUncharged);
                }
            });
        }
    }

    /// Decides a PHP thread's call. Records its lock and its success, in case the thread ends or stops waiting.
    async fn decide_for(self: &Arc<Self>, ticket: RequestId, call: &Call, deadline: Instant) -> Reply {
        self.order_after_buffered(call).await;
        if can_be_abandoned(call) && self.is_abandoned(ticket) {
            self.release_session_lock(call);
            return Reply::NO_OWNER;
        }
        let mut request = None;
        if !call.op.is_conditional() {
            return self.decide_as(&mut request, call, deadline).await;
        }
        self.expect_lock(call);
        let reply = tokio::select! {
            biased;
            reply = self.decide_as(&mut request, call, deadline) => reply,
            () = self.giving_up.notified() => {
                request.inspect(|request| self.undo_everywhere(*request, call));
                refused(call)
            }
        };
        self.note_lock(call, &reply);
        if let Some(request) = request.filter(|_| reply.outcome.has_changed() && !call.unlocks_session()) {
            self.note_success(ticket, request, call);
        }
        reply
    }

    /// Decides a call that the node itself makes now.
    async fn decide_own(self: &Arc<Self>, call: Call) -> Reply {
        let deadline = Instant::now() + self.peers.waits().timeout_of(&call);
        self.decide_as(&mut None, &call, deadline).await
    }

    /// Decides one call, which may carry several deltas. Sets `request` to the id under which the owner knows it.
    async fn decide_as(self: &Arc<Self>, request: &mut Option<RequestId>, call: &Call, deadline: Instant) -> Reply {
        if call.op.is_read() {
            return self.read(call, deadline).await;
        }
        let slot = call.key.slot();
        let moving = self.deadline(call, deadline);
        let mut redirects = 0;
        loop {
            if is_overtaken(&self.store, call) {
                return self.answer_overtaken(call);
            }
            let deadline = moving.end();
            match self.target(slot, call.waits_for_slow_owner()) {
                Target::Here(_) if self.lacks_bytes(call) && Instant::now() < deadline => {
                    self.fetch_missing_bytes(&call.key, deadline).await;
                    if self.lacks_bytes(call) && !self.wait_for_owner(moving).await {
                        return self.degrade(call, "no reachable member has the bytes of the value");
                    }
                }
                Target::Here(term) if call.op.is_conditional() => {
                    return match self.apply_for(Caller::Own, *request.insert(self.own_request()), call, term) {
                        (reply, Some(change)) => self.confirm(call, change, reply, None).await,
                        (reply, None) => reply,
                    };
                }
                Target::Here(term)
                    if call.op.has_allowance() || self.store.resets_allowances(call.key.as_key(), &call.op) =>
                {
                    if let Some(reply) = self.decide_reserved(call, term, deadline).await {
                        return reply;
                    }
                }
                Target::Here(term) => return self.defer_if_busy(call, self.apply_here(call, term)),
                Target::Peer(index) => {
                    let mut pending = match self.send_call(index, call, deadline) {
                        Ok(pending) => pending,
                        Err(why) => return self.degrade(call, why),
                    };
                    *request = Some(pending.request);
                    match self.await_reply(index, call, &mut pending, moving).await {
                        Ok(reply) => return reply,
                        Err(why @ Unknown(_)) => {
                            tracing::debug!(slot, %why, "degraded");
                            return self.leave_unresolved(call, pending);
                        }
                        Err(NotApplied(Cause::TimedOut)) if Instant::now() + OWNER_POLL < moving.end() => {}
                        Err(NotApplied(Cause::Redirected)) if redirects < REDIRECTS_MAX => redirects += 1,
                        Err(NotApplied(Cause::SlotMoving)) if self.wait_for_owner(moving).await => {}
                        Err(why) => return self.degrade(call, why),
                    }
                }
                Target::NoOwnerYet if !self.wait_for_owner(moving).await => {
                    return self.degrade(call, "the slot has no owner yet");
                }
                Target::NoOwnerYet => {}
                Target::Unreachable => return self.degrade(call, "the owner cannot be reached"),
            }
        }
    }

    /// A request id for a call that this node applies itself.
    fn own_request(&self) -> RequestId {
        let stream = self.store.origin() ^ self.table().generation.load(Ordering::Relaxed);
        RequestId { stream, id: self.own_calls.fetch_add(1, Ordering::Relaxed) }
    }

    /// The host's table.
    fn table(&self) -> &Table {
        self.store.table()
    }

    /// How long a plain call waits at the moment.
    fn call_timeout(&self) -> Duration {
        self.peers.waits().timeout()
    }

    /// The deadline of `call`, whose `end` has followed from the present timeout.
    fn deadline(&self, call: &Call, end: Instant) -> Deadline<'_> {
        self.peers.waits().deadline(Urgency::of(call)).until(end)
    }

    /// Waits briefly for a change of owners. Returns `false` if the deadline is too close.
    async fn wait_for_owner(&self, deadline: Deadline<'_>) -> bool {
        if Instant::now() + OWNER_POLL >= deadline.end_without_owner() {
            return false;
        }
        // A change of owners ends the wait; the timeout covers changes without a notification.
        let _ = tokio::time::timeout(OWNER_POLL, self.peers.changed.notified()).await;
        true
    }

    /// Whether a peer should answer within `timeout`. After another wait, even a quick peer misses the deadline.
    fn is_fair(&self, timeout: Duration) -> bool {
        timeout >= self.call_timeout() / 3
    }

    /// An owner that `may_be_slow` is called although its circuit breaker is open.
    fn target(&self, slot: u16, may_be_slow: bool) -> Target {
        let table = self.table();
        match table.owner(slot) {
            Owner::Nobody | Owner::Frozen => Target::NoOwnerYet,
            owner if table.is_self(owner) => Target::Here(table.term(slot)),
            Owner::Member(index) => {
                if table.member(index).takes_calls() || may_be_slow && table.member(index).is_present() {
                    Target::Peer(index)
                } else {
                    Target::Unreachable
                }
            }
        }
    }

    /// Sends `call` to the member at `index`, once. What this host has done to its keys without an owner goes first.
    fn send_call(&self, index: u16, call: &Call, deadline: Instant) -> CallResult<Pending> {
        let is_early = call.keys().filter(|key| !self.handoff.send_ahead(index, key)).count() != 0;
        if is_early && call.op.is_conditional() {
            return Err(NotApplied(Cause::Rejected));
        }
        let call = call.clone();
        // The owner would take the call for a late one at the age that follows from its own settings.
        let request = if self.call_timeout() > Duration::from_millis(self.config.timeout_ms) {
            Request::CallWithin(deadline.saturating_duration_since(Instant::now()).as_millis() as u32, call)
        } else {
            Request::Call(call)
        };
        let in_flight = self.peers.send_to(index, request)?;
        // Later, the cell may belong to another node or generation.
        let cell = self.table().member(index);
        Ok(Pending {
            node_id: cell.node_id.get(),
            origin: cell.origin(),
            request: RequestId { stream: in_flight.stream, id: in_flight.id },
            is_early,
            reply: Some(in_flight.reply),
        })
    }

    /// Waits for the reply to a call that was just sent. After a timeout, `pending` can still get that reply.
    async fn await_reply(
        &self,
        index: u16,
        call: &Call,
        pending: &mut Pending,
        deadline: Deadline<'_>,
    ) -> CallResult<Reply> {
        let started = Instant::now();
        let mut reply = pending.reply.take().ok_or(Unknown(Cause::Disconnected))?;
        let answer = loop {
            let end = deadline.end().max(Instant::now());
            if let Some(answer) = reply_by(end, &mut reply).await {
                break answer;
            }
            note_late(&self.store, end.elapsed());
            if deadline.left().is_zero() {
                if self.is_fair(started.elapsed()) {
                    self.peers.timed_out(index);
                }
                pending.reply = Some(reply);
                return Err(Unknown(Cause::TimedOut));
            }
        };
        let Ok(Ok(mut response)) = answer else { return Err(Unknown(Cause::Disconnected)) };
        self.peers.answered(index);
        if let Response::Reply(reply) = &mut response {
            reply.degraded |= pending.is_early;
        }
        let reply = self.handle_response(response, call)?;
        if !reply.degraded {
            note_reply(&self.store, std::slice::from_ref(call), started.elapsed());
        }
        Ok(reply)
    }

    /// Turns a peer's response into the call's result. Stores the state or the new owner that it reports.
    fn handle_response(&self, response: Response, call: &Call) -> CallResult<Reply> {
        match response {
            // The caller may have timed out, and then relies on this node to count.
            Response::Reply(Reply { outcome: Outcome::Refused(Refusal::Busy), .. }) if call.op.is_incr() => {
                Err(NotApplied(Cause::Rejected))
            }
            Response::Reply(reply) => {
                self.keep_copy(call, &reply);
                Ok(with_known_amounts(&self.store, call, reply))
            }
            Response::NotOwner { owner, term } => {
                // Only its own claim makes this node an owner.
                let index = owner.and_then(|owner| self.peers.index_of(&owner));
                let news = index != self.table().self_index()
                    && index.is_some_and(|index| self.peers.learn_owner(call.key.slot(), index, term));
                Err(NotApplied(if news { Cause::Redirected } else { Cause::SlotMoving }))
            }
            // An owner that was paused takes the request for a late one. A caller that still waits sends it again.
            Response::Voided => Err(NotApplied(Cause::TimedOut)),
            _ => Err(NotApplied(Cause::Rejected)),
        }
    }

    /// Read your writes: the caller's own copy is up to date before its call returns.
    fn keep_copy(&self, call: &Call, reply: &Reply) {
        let Some(state) = &reply.state else { return };
        let len = state.byte_len();
        let keeps = kept_of_reply(&self.store, call, reply, self.replicator.keeps(call.key.as_key(), len));
        if keeps == Keeps::Nothing {
            return;
        }
        let mut state = state.clone();
        match (keeps, len, &call.op) {
            (Keeps::Placeholder, Some(len), _) if !state.is_diverged_set() => state.body = Body::Placeholder { len },
            // The owner does not echo the bytes of a `set`.
            (_, Some(len), Op::Set { value, .. })
                if state.is_placeholder() && len as usize == value.len() && reply.is_true() =>
            {
                state.body = Body::Bytes(value.clone());
            }
            _ => {}
        }
        self.store.keep_answer(&KeyState { key: call.key.clone(), state }, reply.degraded);
    }

    /// Applies a call that is not conditional to a key that this host now owns, like an inline operation.
    fn apply_here(&self, call: &Call, term: Term) -> Reply {
        self.apply_for(Caller::Own, self.own_request(), call, term).0
    }

    /// Whether this host still owns the slot in `term` and holds the lease.
    fn still_holds_lease(&self, slot: u16, term: Term) -> bool {
        self.table().own_term(slot) == Some(term) && self.store.holds_lease()
    }

    /// Applies the call on this host without an owner, and logs the cause.
    pub fn degrade(self: &Arc<Self>, call: &Call, why: impl std::fmt::Display) -> Reply {
        tracing::debug!(slot = call.key.slot(), %why, "degraded");
        if is_overtaken(&self.store, call) {
            return self.answer_overtaken(call);
        }
        if call.op.is_incr() {
            // A counter that began only now would look like a set to the increments that have waited behind this one.
            expect_counter(&self.store, &Call { stamp: Stamp::NONE, ..call.clone() });
        }
        self.defer_if_busy(call, apply_degraded(&self.store, call))
    }
}

/// The answer to a conditional operation that no owner has decided.
fn refused(call: &Call) -> Reply {
    assert!(call.op.is_conditional() || !cfg!(feature = "testing"));
    Reply::NO_OWNER
}

/// Receives the reply of a submitted call.
pub type Done = Box<dyn FnOnce(Reply) + Send>;
