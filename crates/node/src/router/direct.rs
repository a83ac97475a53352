//! The owner's side of direct calls. See `docs/design/direct.md`.

use std::sync::Arc;

use kv_net::dataplane::Peer;
use kv_net::wire::message::{Call, Confirmation, DirectCalls, DirectReplies, Reply, Response};

use kv_store::record::{Body, Incarnation, KeyBuf, RequestId, State, Term};
use kv_store::store::Op;

use super::Router;
use super::apply::{Caller, Change};
use crate::wait::Urgency;

/// A conditional call that is applied, and needs the acknowledgements of nodes.
pub struct Unconfirmed {
    call: Call,
    change: Change,
    /// The index of its reply.
    at: usize,
    witness: Option<String>,
}

impl Router {
    /// Applies the calls of another host's PHP process. Unless this host owns their slots under the lease, the answer is
    /// `NotOwner`, and the caller's node decides them.
    pub fn serve_direct(&self, peer: &Peer, id: u64, direct: DirectCalls) -> (Response, Option<Unconfirmed>) {
        let are_independent = direct.are_independent();
        let caller = if are_independent { Caller::Independent(&peer.node_id) } else { Caller::Direct(&peer.node_id) };
        let DirectCalls { calls, reads_unless, confirmation, .. } = direct;
        let term_of = |call: &Call| self.peers.table().term(call.key.slot());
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
                let is_whole = |state: &&State| call.op.written().is_some() || !state.is_placeholder();
                let len = reply.state.as_ref().filter(is_whole).map(|state| state.byte_len().unwrap_or(0));
                let has_witness = confirmation == Confirmation::WithCaller
                    && len.is_some_and(|len| self.replicator.choose_witness(peer, len));
                answer.to_witness = has_witness.then_some(change.receipt);
                let view = self.peers.view();
                let is_confirmed = confirmation == Confirmation::OwnerAlone && call.unlocks_session()
                    || has_witness && call.locks_session()
                    || has_witness && view.confirms(call.key.slot(), |voter| voter == peer.node_id);
                if has_witness && !is_confirmed {
                    answer.second_witness =
                        self.replicator.witness_beside(&view, call.key.slot(), &peer.node_id).map(|it| it.origin);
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
        let Some((len, state)) = reply.state.as_mut().and_then(|state| Some((state.byte_len()?, state))) else {
            return;
        };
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
            replies[at].0 = self.confirm(&call, change, replies[at].0.clone(), witness.as_deref()).await;
            if !replies[at].0.outcome.has_changed() {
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
}
