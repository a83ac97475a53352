//! The decisions that a PHP thread makes without the node: the route of a call, and the degraded reply.
//!
//! These functions use only the segment. They never wait and open no connection. The bridge, the router and the
//! simulation share them.
//!
//! # Why a call is degraded
//!
//! | cause | decided in |
//! |---|---|
//! | the host has not joined, and the slot has no owner | [`route`] |
//! | the owner has left the view, or its circuit breaker is open (`Peers::open_breaker`) | [`route`] |
//! | this host's node is dead or paused | [`route`] |
//! | the owner holds no lease (`node::tasks::status`), or the slot moved mid-call | the owner's [`still_holds_lease`] |
//! | the call got [no reply](kv_store::error::NoReply) | `Router::decide_as`, `SegmentAccess::ask_node`, `SegmentAccess::ask_owner` |
//! | no quorum confirmed a conditional operation | `Router::confirm` |
//! | a takeover may have lost the key | [`is_unwitnessed`] |
//! | a read used a copy, or found no bytes | [`route_read`], `Router::read` |
//!
//! [`Why`] names the reason for users.

mod degraded;

mod group;
mod route;
mod unwitnessed;
mod why;

pub use degraded::{
    after_buffered, amount, answer_of_node, apply_degraded, estimate, estimate_uncounted, expect_counter,
    follow_buffered, incarnation_state, with_known_amounts,
};
pub use group::{Group, part_of};
use std::sync::atomic::Ordering;

use crate::lease::LEASE_MS;
use crate::wait::Waits;
use bytes::{Bytes, BytesMut};
use kv_net::wire::message::{Call, Keeps, Reply, Request};
use kv_store::config::Config;
use kv_store::metrics::Dropped;
use kv_store::ratelimit::{Decision, Hit, Rule};
use kv_store::record::{Key, KeyBuf, KeyState, RequestId, Stamp};
use kv_store::segment::Segment;
use kv_store::segment::holder::Holder;
use kv_store::store::Op;
use kv_store::store::Store;
pub use route::{
    ReadRoute, Route, as_owner, direct_owner, has_moved, needs_node, role_of_hit, role_of_write, route, route_call,
    route_read, still_holds_lease,
};
pub use unwitnessed::{is_unwitnessed, may_have_been_lost};
pub use why::Why;

/// Decides a hit of the policy "allowance" on another host's key without a call, if this host can.
pub fn spend_allowance(store: &Store, config: &Config, key: Key<'_>, rule: &Rule, hit: Hit) -> Option<Decision> {
    let owner = direct_owner(store.table(), key.slot())?;
    // A report waits for a tick, and perhaps for the reply to the one before.
    store.spend_allowance(owner, key, rule, hit, 2 * config.replicate_ms + 10)
}

/// How much the caller's host stores of the state in `reply`, if it `keeps` so much of the key's batches.
pub(crate) fn kept_of_reply(store: &Store, call: &Call, reply: &Reply, keeps: Keeps) -> Keeps {
    // A read leaves only a counter, for a degraded increment to go on from.
    let is_counter = reply.state.as_ref().is_some_and(|state| state.counted().is_some());
    if call.op.is_read() && (!is_counter || reply.degraded) {
        return Keeps::Nothing;
    }
    // Without the owner, this host would read a value that its own call has replaced.
    let replaces = reply.outcome.has_changed() && !matches!(call.op, Op::Expire { .. });
    let has_older = || matches!(store.held(call.key.as_key()), Ok(Some(_)));
    if keeps == Keeps::Nothing && replaces && has_older() { Keeps::Whole } else { keeps }
}

/// Read your writes for a direct call to the owner. If every host has every key, updates this host's copy before the
/// call returns.
pub fn keep_answer(store: &Store, call: &Call, reply: &Reply) {
    if let Some(state) = reply.state.as_ref().filter(|_| store.table().copies_all()) {
        store.keep_answer(&KeyState { key: call.key.clone(), state: state.clone() }, reply.degraded);
    }
}

/// A call of this host that begins now. The node undoes a conditional one, so that needs no stamp.
pub fn new_call(store: &Store, key: KeyBuf, op: Op) -> Call {
    if op.is_conditional() || op.is_read() {
        return Call::new(key, op);
    }
    let made_at = store.segment().hlc(store.clock());
    Call { stamp: store.next_in_series(key.as_key()).unwrap_or(made_at), key, op, made_at }
}

/// Whether a PHP thread tells its node when it stops waiting for this call. For a conditional call, the thread has
/// returned `false`. For a session write, it has written the local copy, and a late write would replace newer ones.
pub fn can_be_abandoned(call: &Call) -> bool {
    call.op.is_conditional() || call.writes_session()
}

/// Tells the node that a PHP thread has stopped waiting for the call with this ticket.
pub fn abandon(store: &Store, config: &Config, ticket: RequestId, call: &Call) {
    note_late_write(store, config, call);
    store.annex().abandoned.raise(call.made_at);
    if can_be_abandoned(call) {
        leave_for_node(store.segment(), &Request::Abandon(ticket), Dropped::Undo);
    }
}

/// Whether the thread of `call` may have stopped waiting for the node, and may have made further calls.
pub fn is_overtaken(store: &Store, call: &Call) -> bool {
    call.made_at != Stamp::NONE && call.made_at <= store.annex().abandoned.get()
}

/// Whether the node may still apply a write for which a PHP thread has stopped waiting.
pub fn may_have_late_writes(store: &Store) -> bool {
    store.now_ms() < store.annex().late_writes_until_ms.load(Ordering::Relaxed)
}

/// Sends this host's writes through the node for as long as `call`, which has timed out there, may still be applied. A
/// node that is paused for longer has lost its lease, which stops direct calls too.
pub fn note_late_write(store: &Store, config: &Config, call: &Call) {
    if !call.op.is_read() {
        let until_ms = store.now_ms() + 2 * (LEASE_MS + Waits(config, store).timeout().as_millis() as u64);
        store.annex().late_writes_until_ms.fetch_max(until_ms, Ordering::Relaxed);
    }
}

/// Whether `holder` is a process of this host that has ended, or its host is not in the view.
pub fn is_holder_gone(segment: &Segment, holder: Holder) -> bool {
    if holder.is_of(segment.origin()) {
        return holder.process.is_gone();
    }
    let mut present = segment.table().members.iter().filter(|member| member.is_present());
    !present.any(|member| holder.is_of(member.origin()))
}

/// The call that releases the lock `key`, if it has this `token`.
pub fn release_of(key: KeyBuf, token: Bytes) -> Call {
    Call::new(key, Op::Cas { expected: Some(token), new: None, ttl_ms: None, kind: None })
}

/// Has the node end the lock of a process that `call` takes or releases, until an owner has answered.
pub fn watch_lock(segment: &Segment, call: Call) {
    leave_for_node(segment, &Request::Call(call), Dropped::LockWatch);
}

/// Leaves a request for this host's node, or for the next one. A full mailbox drops it, which counts as `dropped`.
pub fn leave_for_node(segment: &Segment, request: &Request, dropped: Dropped) {
    let mut message = BytesMut::new();
    kv_net::wire::encode_request(0, request, &mut message);
    segment.annex().count_dropped(dropped, usize::from(!segment.leave_mail(&message)));
}
