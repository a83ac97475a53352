//! Operations that must have one outcome for the whole cluster. An owner that is being cut off may decide one and be
//! superseded before another host has heard of it. So the answer waits until a successor cannot miss the change. A change
//! that is not confirmed in time is undone.

use super::{NEIGHBOURS_MAX, Router, is_unlock};
use crate::placement;
use crate::record::{RequestId, WriteId};
use crate::segment::table::Owner;
use crate::store::Outcome;
use crate::wire::message::{Call, Receipt, Reply, Request};

/// A conditional operation, before it is decided.
#[derive(Clone, Copy, Debug)]
pub(super) struct Begun {
    request: RequestId,
    term: u64,
    /// Position of the replicator.
    position: u64,
    before: WriteId,
    /// Remaining time of the value that is there.
    ttl_ms: Option<u64>,
}

impl Router {
    /// To be called before the owner of `term` decides `call`.
    pub(super) fn begin(&self, request: RequestId, call: &Call, term: u64) -> Begun {
        let state = self.store.state_up_to(call.key.as_key(), 0);
        let (before, ttl_ms) = state.map(|state| (state.write_id(), state.ttl_ms)).unwrap_or_default();
        Begun { request, term, position: self.replicator.position(), before, ttl_ms }
    }

    /// To be called right after the decision, so that no batch with the change leaves before its receipt.
    pub(super) fn send_receipt(&self, call: &Call, begun: Begun, outcome: &Outcome) {
        if !changes(outcome) || is_unlock(call) {
            return;
        }
        let (key, Begun { request, before, ttl_ms, .. }) = (call.key.as_key(), begun);
        let receipt = Receipt { request, before, after: self.write_id(key), ttl_ms };
        if receipt.after == WriteId::default() {
            return;
        }
        self.take_receipt(receipt);
        for node_id in self.replicator.may_have(placement::slot(key.name)).iter().take(NEIGHBOURS_MAX) {
            let _ = self.peers.send(node_id, Request::Receipt(receipt));
        }
    }

    /// The answer to `call`, which was decided with `reply`, once its change cannot be lost; or else a refusal.
    pub(super) async fn confirm(&self, call: &Call, begun: Begun, reply: Reply) -> Reply {
        if !changes(&reply.outcome) {
            return reply;
        }
        let slot = placement::slot(call.key.as_key().name);
        // So that the caller, which waits a little longer, hears of a refusal.
        let committed = self.replicator.commit(call.key.as_key(), begun.position, self.call_timeout * 3 / 4).await;
        // A slot that has changed hands since may have done so with the change or without.
        if committed && self.owns(slot, begun.term) {
            return reply;
        }
        tracing::debug!(slot, "not confirmed by a quorum in time");
        self.undo_everywhere(begun.request, call);
        super::refused(call)
    }

    fn owns(&self, slot: u16, term: u64) -> bool {
        let table = self.peers.table();
        table.own_term(slot) == Some(term) || table.ownership(slot) == (Owner::Frozen, term)
    }
}

/// Whether a conditional operation has changed anything.
pub(super) fn changes(outcome: &Outcome) -> bool {
    match outcome {
        Outcome::Done(done) => *done,
        Outcome::Values(values) => values.iter().any(Result::is_ok),
        Outcome::Decided(_) | Outcome::DecidedAll(_) | Outcome::Refused(_) => false,
    }
}
