//! Has the peers raise their copies to the term of a new owner, and sends each the states that it lacks. See
//! `docs/design/takeover.md`.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use kv_net::cluster::Member;
use kv_net::dataplane::Peer;
use kv_net::dataplane::link::InFlight;
use kv_net::wire::message::{Keeps, RaisedKey, Request, Response};
use kv_store::record::{KeyBuf, KeyState, Term};
use kv_store::store::Raised;
use tokio::sync::oneshot::error::TryRecvError;
use tokio::task::JoinSet;

use super::Replicator;

/// A peer that has not answered after this time gets the states.
const RAISE_TIMEOUT: Duration = Duration::from_millis(500);

/// By node id: a request that has timed out. The peer gets no other until it answers, or each page would wait.
#[derive(Default)]
pub struct Overdue(BTreeMap<String, InFlight>);

impl Replicator {
    /// Tells all peers that these entries have `term` now, and sends each the states that it may lack.
    pub async fn raise_copies(self: &Arc<Self>, term: Term, entries: &[(KeyBuf, Raised)], overdue: &mut Overdue) {
        overdue.0.retain(|_, request| matches!(request.reply.try_recv(), Err(TryRecvError::Empty)));
        let mut peers = JoinSet::new();
        for member in self.peers.view().others() {
            let node_id = member.info.node_id.clone();
            let keys: Vec<RaisedKey> = self.raised_for(member, entries).collect();
            if keys.is_empty() {
                continue;
            }
            let names = keys.iter().map(|raised| raised.key.clone()).collect();
            let can_answer = !overdue.0.contains_key(&node_id);
            let request = can_answer.then(|| self.peers.send(&node_id, Request::Raise { term, keys }));
            peers.spawn(self.clone().send_differing(node_id, names, request.and_then(Result::ok)));
        }
        overdue.0.extend(peers.join_all().await.into_iter().flatten());
    }

    /// Sends those of `keys` that the answer names, or all if there is none. Returns a request that is overdue.
    async fn send_differing(
        self: Arc<Self>,
        node_id: String,
        mut keys: Vec<KeyBuf>,
        request: Option<InFlight>,
    ) -> Option<(String, InFlight)> {
        let mut overdue = None;
        if let Some(mut request) = request {
            match tokio::time::timeout(self.peers.patient(RAISE_TIMEOUT), &mut request.reply).await {
                Ok(Ok(Ok(Response::Raised { differing }))) => {
                    keys = differing.iter().filter_map(|index| keys.get(*index as usize)).cloned().collect();
                }
                Ok(_refused) => {}
                Err(_elapsed) => overdue = Some(request),
            }
        }
        self.send_keys_to(&node_id, keys).await;
        overdue.map(|request| (node_id, request))
    }

    /// The entries that `member` keeps.
    fn raised_for(&self, member: &Member, entries: &[(KeyBuf, Raised)]) -> impl Iterator<Item = RaisedKey> {
        entries.iter().filter_map(move |(key, raised)| {
            let len = raised.state.byte_len();
            let is_whole = match self.kept_by(&member.info.node_id, key.as_key(), len) {
                Keeps::Nothing => return None,
                Keeps::Placeholder => false,
                // A client gets no spare copy of a session.
                Keeps::Whole => !member.info.client || !self.rules.is_large(len),
            };
            Some(RaisedKey { key: key.clone(), fingerprint: raised.fingerprint, is_whole })
        })
    }

    /// Serves [`Request::Raise`]. For an equal copy it has the effect of a batch with the owner's state.
    pub fn take_raise(&self, peer: &Peer, term: Term, keys: &[RaisedKey]) -> Response {
        if !self.peers.is_member(peer) {
            return Response::not_in_view();
        }
        let keys = self.store.preloading_by(keys, |raised| raised.key.as_key());
        let differing = (0..).zip(keys).filter(|(_, key)| !self.raise_copy(term, key));
        Response::Raised { differing: differing.map(|(index, _)| index).collect() }
    }

    /// Returns whether this host has all that it should have of the key.
    fn raise_copy(&self, term: Term, RaisedKey { key, fingerprint, is_whole }: &RaisedKey) -> bool {
        let slot = key.slot();
        if self.peers.table().holds(slot) {
            return false;
        }
        self.peers.note_copy_term(slot, term);
        let Some(raised) = self.store.raise(key.as_key(), term, Some(*fingerprint)) else { return false };
        if *is_whole {
            self.note_needed(key);
            return !raised.lacks_bytes;
        }
        self.note_unneeded(&KeyState { key: key.clone(), state: raised.state });
        true
    }
}
