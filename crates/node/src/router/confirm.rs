//! Confirms conditional operations (`setnx`, `cas`, `append`, `incr_within`), which must have one outcome in the whole cluster.
//!
//! At the start of a partition, an owner may apply one and be replaced before another host has the change. So the reply
//! waits until no later owner can miss the change. A change that is not confirmed in time is undone.

use std::time::Duration;

use kv_net::wire::message::{Call, Receipt, Reply, Request};

use kv_store::metrics::Dropped;
use kv_store::placement;
use kv_store::record::{RequestId, Term, WriteId};
use kv_store::segment::table::Owner;
use kv_store::store::{Op, Outcome};

use super::{NEIGHBOURS_MAX, Router};

/// The state from just before a conditional operation is applied.
#[derive(Clone, Copy, Debug)]
pub(super) struct Begun {
    term: Term,
    /// Position of the replicator.
    position: u64,
    /// It names no later write yet.
    receipt: Receipt,
}

impl Router {
    /// Records the state before the owner of `term` applies `call`. Error: the reply if the store refuses.
    pub(super) fn begin(&self, request: RequestId, call: &Call, term: Term) -> Result<Begun, Box<Reply>> {
        let refused = |refusal| Reply { outcome: Outcome::Refused(refusal), state: None, degraded: false };
        // The release of a session is never undone.
        let state = if call.unlocks_session() {
            None
        } else {
            self.store.state_up_to(call.key.as_key(), 0).map_err(refused)?
        };
        Ok(Begun { term, position: self.replicator.position(), receipt: Receipt::of(request, state) })
    }

    /// Queues the receipt for the members, and returns it. Call it right after applying, so that no batch with the change leaves first.
    pub(super) fn issue_receipt(&self, call: &Call, begun: Begun, outcome: &Outcome) -> Option<Receipt> {
        if !outcome.has_changed() || call.unlocks_session() {
            return None;
        }
        let key = call.key.as_key();
        let Ok(after) = self.write_id(key) else {
            self.store.segment().annex().count_dropped(Dropped::Undo, 1);
            return None;
        };
        let receipt = Receipt { after, ..begun.receipt };
        if receipt.after == WriteId::default() {
            return None;
        }
        if let (Op::IncrWithin { .. }, Outcome::Values(values)) = (&call.op, outcome) {
            self.note_counted(receipt, values.first()?.ok()?);
            return Some(receipt);
        }
        self.keep_receipt(receipt, true);
        // The holder's node deletes a session lock that its request did not get.
        if key.is_session_lock() {
            return Some(receipt);
        }
        for node_id in self.replicator.likely_holders(placement::slot(key.name)).iter().take(NEIGHBOURS_MAX) {
            self.replicator.queue_receipt(node_id, receipt);
        }
        Some(receipt)
    }

    pub(super) fn spread_receipt(&self, call: &Call, receipt: Receipt) {
        let slot = placement::slot(call.key.as_key().name);
        for node_id in self.replicator.likely_holders(slot).iter().take(NEIGHBOURS_MAX) {
            let _ = self.peers.send(node_id, Request::Receipt(receipt));
        }
    }

    /// Returns `reply` once the change of `call` cannot be lost. Otherwise undoes the call and returns a refusal.
    pub(super) async fn confirm(&self, call: &Call, begun: Begun, reply: Reply, witness: Option<&str>) -> Reply {
        if !reply.outcome.has_changed() {
            return reply;
        }
        let slot = placement::slot(call.key.as_key().name);

        let committed = self.replicator.commit(&call.key, begun.position, self.commit_timeout(call), witness).await;
        // If the slot has moved since, the new owner may lack the change.
        if committed && self.owns(slot, begun.term) {
            return reply;
        }
        tracing::debug!(slot, "not confirmed by a quorum in time");
        self.undo_everywhere(begun.receipt.request, call);
        super::refused(call)
    }

    /// Less than the caller waits, so that a refusal still reaches it.
    pub(super) fn commit_timeout(&self, call: &Call) -> Duration {
        self.timeout_of(call) * 3 / 4
    }

    pub(super) fn owns(&self, slot: u16, term: Term) -> bool {
        let table = self.peers.table();
        table.own_term(slot) == Some(term) || table.ownership(slot) == (Owner::Frozen, term)
    }
}
