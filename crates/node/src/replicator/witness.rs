//! Decides which host may confirm a direct call, and serves as such a witness. See
//! `docs/design/direct.md`.

use std::sync::atomic::Ordering::Relaxed;

use kv_net::cluster::{Member, NodeInfo, View};
use kv_net::dataplane::Peer;
use kv_net::wire::message::Response;
use kv_store::record::{KeyState, Term};
use kv_store::segment::witness::{Witness, Witnesses};

use super::{Replicator, Stored};
use crate::direct::MAILED_MAX;

/// A witness has normally answered after so many milliseconds. If the slot moved earlier, the call would be undone.
const CHECKED_AFTER_MS: u64 = 50;

/// For so many milliseconds after a claim, nodes confirm all calls.
const PAUSE_MS: u64 = 1_000;

/// So many members are tried beside the fixed witnesses. If these do not help, further ones would not either.
const CANDIDATES_MAX: usize = 8;

impl Replicator {
    fn witness(&self) -> &Witness {
        &self.store.annex().witness
    }

    /// Whether `member` may be the witness of a call that writes `len` bytes.
    fn may_witness(&self, view: &View, member: &Member, len: u32) -> bool {
        member.is_ready()
            && !member.is_me
            && view.voters.any(|voter| voter == member.info.node_id)
            && self.scope().copies_all()
            && !self.rules.is_large(Some(len))
            && self.store.now_ms() >= self.no_witness_until_ms.load(Relaxed)
    }

    /// Whether the host of `caller` is to be the witness of a call that writes `len` bytes.
    pub fn choose_witness(&self, caller: &Peer, len: u32) -> bool {
        let view = self.peers.view();
        let is_chosen = host_of(&view, caller).is_some_and(|member| self.may_witness(&view, member, len));
        if is_chosen {
            self.witness().note_use(self.store.now_ms());
        }
        is_chosen
    }

    /// The members that a thread can ask to be a witness for `slot`. The fixed ones are first. The others follow from
    /// `node_id` on, so that all get the same work.
    fn candidates<'v>(&'v self, view: &'v View, slot: u16, node_id: &'v str) -> impl Iterator<Item = &'v NodeInfo> {
        let fixed = view.voters.fixed_witnesses(slot).flatten().filter_map(|node_id| view.member(node_id));
        let (before, after) =
            view.members.split_at(view.members.partition_point(|it| it.info.node_id.as_str() < node_id));
        let all = fixed.chain(after.iter().chain(before).filter(|it| !it.info.client).take(CANDIDATES_MAX));
        let able = all
            .filter(move |member| member.info.node_id != node_id && self.may_witness(view, member, MAILED_MAX as u32));
        able.map(|member| &member.info)
            .filter(|info| self.peers.is_reachable(&info.node_id) && !self.peers.is_watched(&info.node_id))
    }

    /// A member that confirms a write to `slot` together with this host and `node_id`.
    pub fn witness_beside<'v>(&'v self, view: &'v View, slot: u16, node_id: &'v str) -> Option<&'v NodeInfo> {
        self.candidates(view, slot, node_id).find(|info| view.confirms(slot, |it| it == node_id || it == info.node_id))
    }

    /// Names the witnesses for this host's own threads.
    pub fn publish_witness(&self) {
        self.witness().set(self.own_witnesses(&self.peers.view()));
    }

    fn own_witnesses(&self, view: &View) -> Option<Witnesses> {
        let slot = self.typical_slot(view)?;
        let (me, index) = (&view.me().info.node_id, |info: &NodeInfo| self.peers.index_of(&info.node_id));
        if let Some(only) = self.witness_beside(view, slot, me) {
            return Some(Witnesses { first: index(only)?, second: None });
        }
        let first = self.candidates(view, slot, me).next()?;
        let second = self.witness_beside(view, slot, &first.node_id)?;
        Some(Witnesses { first: index(first)?, second: Some(index(second)?) })
    }

    /// A slot of this host, if all of them have the same fixed witnesses. They do while the voters are the owners.
    fn typical_slot(&self, view: &View) -> Option<u16> {
        let held = self.peers.held();
        let first = held.iter().next()?;
        let is_known = self.same_witnesses_epoch.load(Relaxed) == view.epoch;
        if !is_known && !view.voters.have_same_witnesses(first, held.iter()) {
            return None;
        }
        self.same_witnesses_epoch.store(view.epoch, Relaxed);
        Some(first)
    }

    /// Withdraws the witnesses of this host's threads. Call it before the host takes slots, which may have others.
    pub fn forget_witnesses(&self) {
        self.same_witnesses_epoch.store(0, Relaxed);
        self.witness().set(None);
    }

    /// Chooses no witness for a while. Returns whether the last one has had its time.
    pub fn pause_witnesses(&self) -> bool {
        let now_ms = self.store.now_ms();
        self.no_witness_until_ms.store(now_ms + PAUSE_MS, Relaxed);
        self.witness().set(None);
        now_ms >= self.witness().used_at_ms() + CHECKED_AFTER_MS
    }

    /// Stores states that the owner in `term` has written, if this host would object to a takeover.
    pub fn serve_as_witness(&self, caller: &Peer, copies: &[KeyState], term: Term) -> Response {
        let (view, now_ms) = (self.peers.view(), self.peers.since_boot_ms());
        let vouches = |copy: &KeyState| {
            let slot = copy.key.slot();
            let owner = self.peers.owner_of(slot).and_then(|node_id| view.member(&node_id));
            owner.filter(|owner| !owner.is_me && self.peers.table().term(slot) == term).is_some_and(|owner| {
                self.peers.lease().vouches_for(&view, &owner.info.node_id, owner.info.generation, now_ms)
            })
        };
        let is_stored = host_of(&view, caller).is_some()
            && view.me().is_ready()
            && copies.iter().all(|copy| vouches(copy) && self.take_copy(copy, true) == Stored::Whole);
        if is_stored { Response::Done } else { Response::Voided }
    }
}

/// The member on whose segment the PHP process `caller` works.
fn host_of<'v>(view: &'v View, caller: &Peer) -> Option<&'v Member> {
    view.member(&caller.node_id).filter(|member| member.info.origin == caller.origin)
}
