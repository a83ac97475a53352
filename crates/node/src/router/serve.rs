//! The owner's side of a call: applies calls from peers and flushes to the store.

use kv_net::dataplane::Peer;
use kv_net::wire::message::{Call, Reply, Response};
use kv_store::placement;
use kv_store::ratelimit::Rule;
use kv_store::record::{Key, Limited};
use kv_store::segment::table::{Owner, SLOTS};
use kv_store::store::{Op, Outcome, RequestId, Store, WriteRole};

use super::Router;
use super::confirm::Begun;
use crate::caller::role_of_hit;

/// Bytes that a flush scans before it yields.
const SCAN_BYTES: usize = 256 * 1024;

/// The result of serving a call as the owner.
pub struct Served {
    /// The answer.
    pub response: Response,
    /// Set if a conditional operation was decided and must be confirmed.
    begun: Option<Begun>,
}

impl From<Response> for Served {
    fn from(response: Response) -> Self {
        Self { response, begun: None }
    }
}

impl Router {
    /// Applies a peer's call, or answers `NotOwner`.
    pub fn serve(&self, peer: &Peer, id: u64, call: &Call) -> Served {
        let slot = placement::slot(call.key.as_key().name);
        let table = self.peers.table();
        let term = match table.ownership(slot) {
            (owner, term) if table.is_self(owner) => term,
            (Owner::Member(index), term) => {
                return Response::NotOwner { owner: Some(table.member(index).node_id.get()), term }.into();
            }
            (Owner::Nobody | Owner::Frozen, term) => return Response::NotOwner { owner: None, term }.into(),
        };

        let request = RequestId { stream: peer.stream, id };
        let degraded = !table.holds_lease(self.store.clock().now_ms());
        if self.lacks_bytes(call) {
            // This host is still fetching the bytes. The caller retries.
            return Response::NotOwner { owner: None, term }.into();
        }
        if let Op::LimitAll(calls) = &call.op {
            if calls.iter().any(|call| placement::slot(call.key.as_key().name) != slot) {
                return Response::Error("limits of several slots".to_string()).into();
            }

            let outcome = limit_all(&self.store, calls, |rule| role_of_hit(rule, WriteRole::Owner { term }, !degraded));
            let degraded = degraded || !self.still_holds_lease(slot, term);
            return Response::Reply(Reply { outcome, state: None, degraded }).into();
        }
        if matches!(call.op, Op::Get { .. }) {
            return Response::Reply(self.read_as_owner(call)).into();
        }
        let conditional = call.op.is_conditional();
        if degraded && conditional {
            return Response::Reply(super::refused(call)).into();
        }
        let begun = match conditional.then(|| self.begin(request, call, term)).transpose() {
            Ok(begun) => begun,
            Err(reply) => return Response::Reply(*reply).into(),
        };
        let role = super::role_of(&call.op, term, !degraded);
        // Callers never resolve hits on limits.
        let recorded = (!matches!(call.op, Op::Limit { .. })).then_some(request);
        match self.store.call(call.key.as_key(), &call.op, role, recorded) {
            Ok((outcome, state)) => {
                self.hurry(call, &outcome, None);
                if let Some(begun) = begun {
                    self.issue_receipt(call, begun, &outcome);
                }

                // This process may have been paused meanwhile. `confirm` does this check for conditional operations.
                let late = begun.is_none() && !self.still_holds_lease(slot, term);
                Served { response: Response::Reply(Reply { outcome, state, degraded: degraded || late }), begun }
            }
            Err(_) => Response::Voided.into(),
        }
    }

    /// Deletes every key of `namespace` in the slots that this host owns. `false`: some slots are in a handover or
    /// provisional, or a paused process holds a part of the store.
    pub async fn flush_owned(&self, namespace: &[u8]) -> bool {
        let table = self.peers.table();
        let provisional = &self.store.segment().annex().provisional;
        let is_final = !(0..SLOTS as u16).any(|slot| provisional.contains(slot) && table.owns(slot));
        let mut cursor = Some(0);
        while let Some(from) = cursor {
            let in_it = |key: Key<'_>| {
                key.without_ledger().namespace == namespace && table.own_term(placement::slot(key.name)).is_some()
            };
            let Ok((copies, next)) = self.store.scan_up_to(from, SCAN_BYTES, &|key| in_it(key).then_some(0)) else {
                return false;
            };
            for copy in copies {
                let key = copy.key.as_key();
                if let Some(term) = table.own_term(placement::slot(key.name))
                    && self.store.del(key, WriteRole::Owner { term }).is_err()
                {
                    return false;
                }
            }
            cursor = next;
            // The node's other tasks run on this thread, too.
            tokio::task::yield_now().await;
        }
        is_final && (0..SLOTS as u16).all(|slot| table.owner(slot) != Owner::Frozen)
    }

    /// Returns the response to a conditional operation after it is confirmed or refused.
    pub async fn confirm_served(&self, call: &Call, served: Served) -> Response {
        match (served.response, served.begun) {
            (Response::Reply(reply), Some(begun)) => Response::Reply(self.confirm(call, begun, reply, None).await),
            (response, _) => response,
        }
    }
}

/// Applies hits on several limits of one slot.
fn limit_all(store: &Store, calls: &[Limited], role: impl Fn(&Rule) -> WriteRole) -> Outcome {
    store.limit_all(calls, role).map_or_else(Outcome::Refused, Outcome::DecidedAll)
}
