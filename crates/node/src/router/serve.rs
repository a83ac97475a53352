//! The owner's side of a call: applies calls from peers and flushes to the store.

use kv_net::dataplane::Peer;
use kv_net::wire::message::{Call, Reply, Response};
use kv_store::record::Key;
use kv_store::segment::table::Owner;
use kv_store::store::{Op, Outcome, RequestId, WriteRole};

use super::Router;
use super::apply::{Caller, Change};
use crate::caller::role_of_hit;

/// Bytes that a flush scans before it yields.
const SCAN_BYTES: usize = 256 * 1024;

impl Router {
    /// Applies a peer's call, or answers `NotOwner`.
    pub fn serve(&self, peer: &Peer, id: u64, call: &Call) -> (Response, Option<Change>) {
        let slot = call.key.slot();
        let (owner, term) = self.peers.table().ownership(slot);
        if !self.peers.table().is_self(owner) {
            return (Response::NotOwner { owner: self.peers.owner_of(slot), term }, None);
        }

        let request = RequestId { stream: peer.stream, id };
        let degraded = !self.store.holds_lease();
        // Once it sees a quorum, a provisional owner is about to get the copies that the caller may have.
        let is_behind = degraded && self.store.annex().provisional.contains(slot) && self.peers.view().quorum;
        if is_behind || self.lacks_bytes(call) {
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

    /// Deletes every key of `namespace` in the slots that this host owns. `false`: some slots are in a handover or
    /// provisional, or a paused process holds a part of the store.
    pub async fn flush_owned(&self, namespace: &[u8]) -> bool {
        let table = self.peers.table();
        let provisional = &self.store.annex().provisional;
        let is_final = !provisional.slots().any(|slot| table.owns(slot));
        let mut cursor = Some(0);
        while let Some(from) = cursor {
            let in_it =
                |key: Key<'_>| key.without_ledger().namespace == namespace && table.own_term(key.slot()).is_some();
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
