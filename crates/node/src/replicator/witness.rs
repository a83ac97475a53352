//! Decides which host may count for the quorum of a direct call, and serves as such a witness. See
//! `docs/design/direct.md`.

use std::sync::atomic::Ordering::Relaxed;

use kv_net::cluster::{Member, Phase, View};
use kv_net::dataplane::Peer;
use kv_net::wire::hello::DIRECT_SINCE;
use kv_net::wire::message::Response;
use kv_store::placement;
use kv_store::record::KeyState;
use kv_store::segment::table::Owner;
use kv_store::segment::witness::Witness;

use super::{Replicator, Stored};
use crate::direct::MAILED_MAX;

/// A witness has normally answered after so many milliseconds. If the slot moved earlier, the call would be undone.
const CHECKED_AFTER_MS: u64 = 50;

/// For so many milliseconds after a claim, nodes confirm all calls.
const PAUSE_MS: u64 = 1_000;

impl Replicator {
    fn witness(&self) -> &Witness {
        &self.store.segment().annex().witness
    }

    /// Whether `member` may be the witness of a call that writes `len` bytes.
    fn may_witness(&self, view: &View, member: &Member, len: usize) -> bool {
        let scope = self.inner.lock().scope.clone();
        member.phase == Phase::Ready
            && !member.is_me
            && view.voters.any(|voter| voter == member.info.node_id)
            && scope.copies_all()
            && !scope.is_large(len)
            && self.store.clock().now_ms() >= self.no_witness_until_ms.load(Relaxed)
    }

    /// Whether the host of `caller` is to be the witness of a call that writes `len` bytes.
    pub fn choose_witness(&self, caller: &Peer, len: usize) -> bool {
        let view = self.peers.view();
        let is_chosen = host_of(&view, caller).is_some_and(|member| self.may_witness(&view, member, len));
        if is_chosen {
            self.witness().note_use(self.store.clock().now_ms());
        }
        is_chosen
    }

    /// Names the witness for this host's own threads. Each host takes the next one, so that all have the same work.
    pub fn publish_witness(&self) {
        let view = self.peers.view();
        let mut others = view.members.iter().cycle().skip_while(|member| !member.is_me).take(view.members.len());
        let chosen = others.find(|member| {
            let node_id = &member.info.node_id;
            view.voters.is_quorum(|voter| view.is_me(voter) || voter == node_id)
                && self.may_witness(&view, member, MAILED_MAX)
                && member.info.protocol >= DIRECT_SINCE
                && self.peers.is_reachable(node_id)
                && !self.peers.is_watched(node_id)
        });
        self.witness().set(chosen.and_then(|member| self.peers.index_of(&member.info.node_id)));
    }

    /// Chooses no witness for a while. Returns whether the last one has had its time.
    pub fn pause_witnesses(&self) -> bool {
        let now_ms = self.store.clock().now_ms();
        self.no_witness_until_ms.store(now_ms + PAUSE_MS, Relaxed);
        self.witness().set(None);
        now_ms >= self.witness().used_at_ms() + CHECKED_AFTER_MS
    }

    /// Stores the states that a thread of the owner in `term` has written, if this host would object to a takeover.
    pub fn serve_as_witness(&self, caller: &Peer, copies: &[KeyState], term: u64) -> Response {
        let view = self.peers.view();
        let (Some(member), Some(index)) = (host_of(&view, caller), self.peers.index_of(&caller.node_id)) else {
            return Response::Voided;
        };
        let is_its_own = |copy: &KeyState| {
            self.peers.table().ownership(placement::slot(copy.key.as_key().name)) == (Owner::Member(index), term)
        };
        let now_ms = self.peers.since_boot_ms();
        let vouches = self.peers.lease().vouches_for(&view, &caller.node_id, member.info.generation, now_ms);
        let is_stored = vouches
            && view.me().phase == Phase::Ready
            && copies.iter().all(|copy| is_its_own(copy) && self.take_copy(copy, true) == Stored::Whole);
        if is_stored { Response::Done } else { Response::Voided }
    }
}

/// The member on whose segment the PHP process `caller` works.
fn host_of<'v>(view: &'v View, caller: &Peer) -> Option<&'v Member> {
    view.member(&caller.node_id).filter(|member| member.info.origin == caller.origin)
}
