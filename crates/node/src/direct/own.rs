//! Takes and releases a lock of this host's own slots without its node. The thread applies the calls, and has one or two
//! other members store the result. See `docs/design/direct.md`.

use std::sync::atomic::Ordering::SeqCst;

use kv_net::wire::message::{Call, Confirmation, DirectCalls, Receipt, Reply, Request, Response};
use kv_store::error::Refusal;
use kv_store::record::{KeyState, RequestId, Stamp, State, Term};
use kv_store::segment::bell::Ring;
use kv_store::segment::table::NodeState;
use kv_store::store::{Outcome, Store, WriteRole};

use super::{Callee, Detour, Links, LockChange, is_regular, needs_long_letter, withdraw};
use crate::caller::still_holds_lease;

/// A thread waits one part in this many of `ephpm_kv.timeout_ms` for the witness. Then its node asks all members.
pub const PART_FOR_WITNESS: u32 = 4;

/// The index of the first witness of `direct`, if this host may decide it.
pub(super) fn witness_of(store: &Store, direct: &DirectCalls) -> Option<u16> {
    let (table, calls) = (store.table(), &direct.calls);
    let witnesses = store.annex().witness.get()?;
    // The undo of any other conditional call depends on their order, which only the node keeps.
    let is_possible = matches!(direct.confirmation, Confirmation::OwnerAlone | Confirmation::WithCaller)
        && calls.iter().any(Call::may_be_lock)
        && !calls.iter().any(needs_long_letter)
        && table.owns(calls[0].key.slot())
        && table.state() == NodeState::Ready
        && witnesses.indices().all(|index| table.member(index).takes_calls())
        && !table.node_is_silent(store.now_ms());
    is_possible.then_some(witnesses.first)
}

/// Applies `direct` as the owner.
pub async fn decide(
    store: &Store,
    witness: &Callee,
    direct: DirectCalls,
    links: impl Links,
) -> Result<Vec<Reply>, Detour> {
    let at = direct.calls.iter().position(Call::may_be_lock).ok_or(Detour::Node)?;
    let lock = LockChange::begin(store, &direct.calls[at])?;
    let replies = apply_and_confirm(store, witness, &direct, at, links).await;
    let is_taken = lock.end(store, &direct.calls[at], replies.as_ref().and_then(|replies| replies.get(at)));
    replies.filter(|_| !is_taken).ok_or(Detour::Node)
}

/// The conditional call has the index `at`. `None`: the calls are safe to repeat, and the node must decide them.
async fn apply_and_confirm(
    store: &Store,
    witness: &Callee,
    direct: &DirectCalls,
    at: usize,
    mut links: impl Links,
) -> Option<Vec<Reply>> {
    let (segment, call, begun_ms) = (store.segment(), &direct.calls[at], store.clock().since_boot_ms());
    let slot = call.key.slot();
    segment.annex().witness.note_use(store.now_ms());
    let me = segment.table().self_index()?;
    let (term, before) = (segment.table().own_term(slot)?, store.state(call.key.as_key()).ok()?);
    if before.as_ref().is_some_and(|state| !is_regular(state)) {
        return None;
    }
    let mut replies = apply(store, &direct.calls, term);
    // A handover or a vote that begins after this check sends the change first.
    std::sync::atomic::fence(SeqCst);
    let is_owner = still_holds_lease(segment.table(), slot, WriteRole::Owner { term }, store.now_ms());
    let witnesses = segment.annex().witness.get().filter(|_| is_owner);
    let has_changed = replies.get(at).is_some_and(Reply::is_true);
    if !has_changed || call.unlocks_session() && (!is_owner || direct.confirmation == Confirmation::OwnerAlone) {
        return is_owner.then_some(replies);
    }
    if is_owner && call.locks_session() {
        return Some(replies);
    }
    let copies = direct.calls[..=at].iter().map(|call| copy_of(store, call)).collect::<Option<Vec<KeyState>>>();
    let is_witnessed = match witnesses.zip(copies) {
        Some((witnesses, copies)) => links.ask_witnesses(witnesses, Request::Witness(copies, term)).await,
        None => false,
    };
    if !(is_witnessed
        || is_owner && links.ask(me, Request::Confirm(call.key.clone(), term)).await.1 == Ok(Response::Done))
    {
        let request = RequestId { stream: segment.origin(), id: segment.hlc(store.clock()).to_bits() };
        let after = replies[at].state.as_ref().map(State::write_id).unwrap_or_default();
        let receipt = Receipt::of(request, before).aged(store.clock().since_boot_ms().saturating_sub(begun_ms));
        replies.truncate(at);
        replies.push(withdraw(store, witness, call, Receipt { after, ..receipt }, begun_ms, None));
    } else if call.is_urgent() {
        segment.ring_for(Ring::Lock);
    }
    Some(replies)
}

/// Applies the calls up to the first that does not answer `true`.
fn apply(store: &Store, calls: &[Call], term: Term) -> Vec<Reply> {
    let mut replies: Vec<Reply> = Vec::with_capacity(calls.len());
    for call in calls {
        if replies.last().is_some_and(|reply| !reply.is_true()) {
            break;
        }
        let called = store.call_at(Stamp::NONE, call.key.as_key(), &call.op, WriteRole::Owner { term }, None);
        let (outcome, state) = called.unwrap_or((Outcome::Refused(Refusal::Busy), None));
        replies.push(Reply { outcome, state, degraded: false });
    }
    replies
}

fn copy_of(store: &Store, call: &Call) -> Option<KeyState> {
    Some(KeyState { key: call.key.clone(), state: store.state(call.key.as_key()).ok()?.filter(is_regular)? })
}
