//! The owner's side of a call: serves the calls of other nodes, direct calls and flushes.
//! See `docs/design/calls.md` and `docs/design/direct.md`.

use std::sync::Arc;

use kv_net::dataplane::Peer;
use kv_net::wire::message::{Call, Confirmation, DirectCalls, DirectReplies, Reply, Response};
use kv_store::record::{Body, Incarnation, Key, KeyBuf, RequestId, State, Term};
use kv_store::segment::table::Owner;
use kv_store::store::{Op, Outcome, WriteRole};

use super::Router;
use super::apply::{Caller, Change};
use crate::caller::role_of_hit;
use crate::wait::Urgency;

/// Bytes that a flush scans before it yields.
const SCAN_BYTES: usize = 256 * 1024;

/// A conditional call that is applied, and needs the acknowledgements of nodes.
pub struct Unconfirmed {
    call: Call,
    change: Change,
    /// The index of its reply.
    at: usize,
    witness: Option<String>,
}

impl Router {
    /// Applies a peer's call, or answers `NotOwner`.
    pub fn serve(&self, peer: &Peer, id: u64, call: &Call) -> (Response, Option<Change>) {
        let slot = call.key.slot();
        let (owner, term) = self.table().ownership(slot);
        if !self.table().is_self(owner) {
            return (Response::NotOwner { owner: self.peers.owner_of(slot), term }, None);
        }

        let request = RequestId { stream: peer.stream, id };
        let degraded = !self.store.holds_lease();
        // Once it sees a quorum, a provisional owner is about to get the copies that the caller may have.
        let is_behind = degraded && self.store.annex().provisional.contains(slot) && self.peers.view().quorum;
        if is_behind {
            // The caller retries.
            return (Response::NotOwner { owner: None, term }, None);
        }
        if let Op::LimitAll(calls) = &call.op {
            if calls.iter().any(|call| call.key.slot() != slot) {
                return (Response::Error("limits of several slots".to_string()), None);
            }

            let decided = self.store.limit_all(calls, |rule| role_of_hit(rule, WriteRole::Owner { term }, !degraded));
            let outcome = decided.map_or_else(Outcome::Refused, Outcome::DecidedAll);
            let degraded = degraded || !self.still_holds_lease(slot, term);
            return (Response::Reply(Reply { outcome, state: None, degraded }), None);
        }
        match self.apply(Caller::Node, request, call, term) {
            Ok((reply, change)) => (Response::Reply(reply), change),
            Err(_) => (Response::Voided, None),
        }
    }

    /// Applies the calls of another host's PHP process. Unless this host owns their slots under the lease, the answer is
    /// `NotOwner`, and the caller's node decides them.
    pub fn serve_direct(&self, peer: &Peer, id: u64, direct: DirectCalls) -> (Response, Option<Unconfirmed>) {
        let are_independent = direct.are_independent();
        let caller = if are_independent { Caller::Independent(&peer.node_id) } else { Caller::Direct(&peer.node_id) };
        let DirectCalls { calls, reads_unless, confirmation, .. } = direct;
        let term_of = |call: &Call| self.table().term(call.key.slot());
        let needs_one_slot = !are_independent && calls.iter().any(|call| call.op.is_conditional());
        let request = RequestId { stream: peer.stream, id };
        let needs_node = |call: &Call| {
            needs_one_slot && call.key.slot() != calls[0].key.slot()
                || !self.still_holds_lease(call.key.slot(), term_of(call))
                || self.lacks_bytes(call)
                || self.store.resets_allowances(call.key.as_key(), &call.op)
        };
        if calls.iter().any(needs_node) {
            return (Response::NotOwner { owner: None, term: term_of(&calls[0]) }, None);
        }
        let mut answer = DirectReplies { replies: Vec::new(), to_witness: None, second_witness: None };
        let mut unconfirmed = None;
        let mut bytes = 0;
        for (at, call) in calls.iter().enumerate() {
            let (mut reply, change) = self.apply_for(caller, request, call, term_of(call));
            if let Some(change) = change {
                // A witness needs the bytes, which the reply to an append may lack.
                let can_witness = |state: &State| {
                    (call.op.written().is_some() || !state.is_placeholder())
                        && self.replicator.choose_witness(peer, state.byte_len().unwrap_or(0))
                };
                let has_witness =
                    confirmation == Confirmation::WithCaller && reply.state.as_ref().is_some_and(can_witness);
                answer.to_witness = has_witness.then_some(change.receipt);
                let view = self.peers.view();
                let slot = call.key.slot();
                let is_confirmed = confirmation == Confirmation::OwnerAlone && call.unlocks_session()
                    || has_witness && (call.locks_session() || view.confirms(slot, |voter| voter == peer.node_id));
                if has_witness && !is_confirmed {
                    answer.second_witness =
                        self.replicator.witness_beside(&view, slot, &peer.node_id).map(|it| it.origin);
                }
                unconfirmed = (!is_confirmed && answer.second_witness.is_none()).then(|| Unconfirmed {
                    call: call.clone(),
                    change,
                    at,
                    witness: has_witness.then(|| peer.node_id.clone()),
                });
            }
            self.choose_bytes(call, &mut reply, reads_unless.filter(|_| at + 1 == calls.len()));
            let keeps = self.replicator.kept_by(
                &peer.node_id,
                call.key.as_key(),
                reply.state.as_ref().and_then(State::byte_len),
            );
            bytes += reply.state.as_ref().map_or(0, |state| state.body.size());
            let goes_on = (are_independent || call.op.is_read() || reply.is_true()) && bytes < DirectCalls::BYTES_MAX;
            answer.replies.push((reply, keeps));
            if !goes_on {
                break;
            }
        }
        (Response::Direct(answer), unconfirmed)
    }

    /// Leaves out the bytes that the caller has, and adds those that it reads.
    fn choose_bytes(&self, call: &Call, reply: &mut Reply, reads_unless: Option<Incarnation>) {
        let has_written = reply.is_true() && call.op.written().is_some();
        let Some(state) = &mut reply.state else { return };
        let Some(len) = state.byte_len() else { return };
        if has_written || reads_unless == Some(state.incarnation) {
            state.body = Body::Placeholder { len };
        } else if reads_unless.is_some()
            && state.is_placeholder()
            && let Ok(Some(whole)) = self.store.state(call.key.as_key())
        {
            *state = whole;
        }
    }

    /// Returns `response` when its conditional call is confirmed. Otherwise it ends with the refusal of that call.
    pub async fn confirm_direct(self: Arc<Self>, mut response: Response, unconfirmed: Unconfirmed) -> Response {
        let Unconfirmed { call, change, at, witness } = unconfirmed;
        if let Response::Direct(DirectReplies { replies, to_witness, .. }) = &mut response {
            let (reply, _) = &mut replies[at];
            *reply = self.confirm(&call, change, reply.clone(), witness.as_deref()).await;
            if !reply.outcome.has_changed() {
                replies.truncate(at + 1);
                *to_witness = None;
            }
        }
        response
    }

    /// Has a quorum of nodes confirm `key`, because no witness has.
    pub async fn confirm_again(self: Arc<Self>, key: KeyBuf, term: Term) -> Response {
        let slot = key.slot();
        let begun = self.replicator.position();
        let look = Call::new(key.clone(), Op::Cas { expected: None, new: None, ttl_ms: None, kind: None });
        let is_confirmed = self.owns(slot, term)
            && self.replicator.resend(&key).is_some()
            && self.replicator.commit(&key, begun, Urgency::of(&look), None).await
            && self.owns(slot, term);
        if is_confirmed { Response::Done } else { Response::Voided }
    }

    /// Deletes every key of `namespace` in the slots that this host owns. `false`: some slots are in a handover or
    /// provisional, or a paused process holds a part of the store.
    pub async fn flush_owned(&self, namespace: &[u8]) -> bool {
        let table = self.table();
        let is_final = !self.store.annex().provisional.slots().any(|slot| table.owns(slot));
        let mut cursor = Some(0);
        while let Some(from) = cursor {
            let in_it = |key: Key<'_>| key.without_ledger().namespace == namespace && table.owns(key.slot());
            let Ok((copies, next)) = self.store.scan_up_to(from, SCAN_BYTES, &|key| in_it(key).then_some(0)) else {
                return false;
            };
            for copy in copies {
                let key = copy.key.as_key();
                if let Some(term) = table.own_term(key.slot())
                    && self.store.del(key, WriteRole::Owner { term }).is_err()
                {
                    return false;
                }
            }
            cursor = next;
            // The node's other tasks run on this thread, too.
            tokio::task::yield_now().await;
        }
        is_final && !self.peers.owners().any(|owner| owner == Owner::Frozen)
    }
}
