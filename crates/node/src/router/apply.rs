//! Applies a call as its owner, and confirms it if it is conditional.
//!
//! A conditional operation (`setnx`, `cas`, `append`, `incr_within`) must have one outcome in the whole cluster.
//! At the start of a partition, an owner may apply one and be replaced before another host has the change. So the reply
//! waits until no later owner can miss the change. A change that is not confirmed in time is undone.

use kv_net::wire::message::{Call, Receipt, Reply};
use kv_store::error::{CallResult, Refusal};
use kv_store::record::{RequestId, Term};
use kv_store::segment::table::Owner;
use kv_store::store::{Op, Outcome, WriteRole};

use super::Router;
use crate::caller::{after_buffered, incarnation_state, is_unwitnessed, role_of_hit, role_of_write};
use crate::wait::Urgency;

/// Where a call comes from.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Caller<'a> {
    /// A process of this host.
    Own,
    /// Another node, which may ask later whether its request was applied.
    Node,
    /// A process of the host with this node id. It stores the state of the reply.
    Direct(&'a str),
    /// The same, for a call that is neither confirmed nor undone.
    Independent(&'a str),
}

/// A conditional call has changed its key, and is not confirmed yet.
#[derive(Clone, Copy)]
pub struct Change {
    term: Term,
    /// The position of the replicator before the change.
    position: u64,
    /// It names no write if the change cannot be undone.
    pub(super) receipt: Receipt,
}

impl Router {
    /// Applies `call` as the owner in `term`. A reply with a [`Change`] must wait for [`Self::confirm`], or for
    /// witnesses. Error: a node has used or voided the `request` id before.
    pub(super) fn apply(
        &self,
        caller: Caller<'_>,
        request: RequestId,
        call: &Call,
        term: Term,
    ) -> CallResult<(Reply, Option<Change>)> {
        let key = call.key.as_key();
        let is_conditional = call.op.is_conditional();
        let holds_lease = self.store.holds_lease();
        if call.op.is_read() {
            return Ok((self.read_as_owner(call), None));
        }
        if is_conditional && !holds_lease {
            return Ok((super::refused(call), None));
        }
        if holds_lease && let Some(outcome) = self.clear_for(call, term) {
            return Ok((Reply { outcome, state: None, degraded: false }, None));
        }
        let is_confirmed = is_conditional && !matches!(caller, Caller::Independent(_));
        let position = is_confirmed.then(|| self.replicator.position());
        // The release of a session is never undone.
        let may_be_undone = is_confirmed && !call.unlocks_session();
        let before = match may_be_undone.then(|| self.store.state_up_to(key, 0)).transpose() {
            Ok(state) => state.flatten(),
            Err(refusal) => {
                return Ok((Reply { outcome: Outcome::Refused(refusal), state: None, degraded: false }, None));
            }
        };
        let owner = WriteRole::Owner { term };
        let role = match &call.op {
            Op::Incr { .. } => owner,
            Op::Limit { rule, .. } => role_of_hit(rule, owner, holds_lease),
            _ => role_of_write(owner, holds_lease),
        };
        let (outcome, state) = if caller == Caller::Own {
            let outcome = after_buffered(&self.store, call, || self.store.execute(key, &call.op, role));
            (outcome, incarnation_state(&self.store, call))
        } else {
            // Callers never resolve hits on limits.
            let is_recorded = caller == Caller::Node && !matches!(call.op, Op::Limit { .. });
            self.store.call_at(call.stamp, key, &call.op, role, is_recorded.then_some(request))?
        };
        self.spread(caller, call, &outcome);
        let change = position.filter(|_| outcome.has_changed()).map(|position| {
            let receipt = may_be_undone.then(|| self.issue_receipt(call, Receipt::of(request, before), &outcome));
            Change { term, position, receipt: receipt.flatten().unwrap_or(Receipt::of(request, None)) }
        });
        // This process may have been paused meanwhile. For a change, its confirmation decides that.
        let degraded = change.is_none() && !(holds_lease && self.still_holds_lease(key.slot(), term));
        // The caller's host may not know that the slot is unwitnessed: this node may have no connection to it.
        let degraded = degraded || caller != Caller::Own && is_unwitnessed(&self.store, key, &call.op, &outcome);
        Ok((Reply { outcome, state, degraded }, change))
    }

    /// [`Self::apply`] for a process, whose request ids are not recorded.
    pub(super) fn apply_for(
        &self,
        caller: Caller<'_>,
        request: RequestId,
        call: &Call,
        term: Term,
    ) -> (Reply, Option<Change>) {
        let busy = Reply { outcome: Outcome::Refused(Refusal::Busy), state: None, degraded: false };
        self.apply(caller, request, call, term).unwrap_or((busy, None))
    }

    /// Sends the change of `call` before the next tick, if it is urgent and the load allows it.
    fn spread(&self, caller: Caller<'_>, call: &Call, outcome: &Outcome) {
        let has_changed = !matches!(outcome, Outcome::Done(false) | Outcome::Refused(_));
        if has_changed && call.is_urgent() && self.store.segment().note_urgent_write() {
            match caller {
                _ if call.may_be_lock() => self.replicator.hurry_soon(),
                Caller::Direct(node_id) | Caller::Independent(node_id) => self.replicator.spread(Some(node_id)),
                Caller::Own | Caller::Node => self.replicator.spread(None),
            }
        }
    }

    /// Returns `reply` once the change of `call` cannot be lost. Otherwise undoes the call and returns a refusal.
    ///
    /// Run it to its end, also after a lost connection. Whoever drops it must undo the call, as [`Self::decide_for`] does.
    pub async fn confirm(&self, call: &Call, change: Change, reply: Reply, witness: Option<&str>) -> Reply {
        let slot = call.key.slot();
        let request = change.receipt.request;
        self.unconfirmed.lock().insert(request, call.clone());
        // If `give_up` ends this wait, the entry stays. A second undo of the call does nothing.
        let committed = self.replicator.commit(&call.key, change.position, Urgency::of(call), witness).await;
        self.unconfirmed.lock().remove(&request);
        // If the slot has moved since, the new owner may lack the change.
        if committed && self.owns(slot, change.term) {
            return reply;
        }
        tracing::debug!(slot, "not confirmed by a quorum in time");
        self.undo_everywhere(request, call);
        super::refused(call)
    }

    pub(super) fn owns(&self, slot: u16, term: Term) -> bool {
        let table = self.table();
        table.own_term(slot) == Some(term) || table.ownership(slot) == (Owner::Frozen, term)
    }
}
