//! Finds the slots whose takeover has heard no witness of their last writes, and names them to all nodes. See
//! `docs/design/witnesses.md`.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use kv_net::cluster::{Phase, View, Voter};
use kv_net::wire::message::{Request, Response, SlotRange};
use kv_store::segment::unwitnessed::{REMEMBERED_MS, Unwitnessed};
use kv_store::zone::Zone;

use super::Ownership;
use super::announce::ANNOUNCE_TIMEOUT;
use crate::slots::SlotSet;

fn is_in(view: &View, voter: &Voter) -> bool {
    view.member(&voter.node_id).is_some_and(|member| member.info.voter_id == voter.id)
}

/// If so, each slot has a keeper that is none of the `voters`.
fn are_in_one_of_several_zones(view: &View, voters: &BTreeSet<Voter>) -> bool {
    let zones: BTreeSet<Zone> = voters.iter().map(|voter| Zone::of_voter(voter.id)).collect();
    let mut all = zones.clone();
    all.extend(view.owners_eligible().iter().map(|member| Zone::of_voter(member.info.voter_id)));
    zones.len() == 1 && all.len() > 1 && !all.contains(&Zone::NONE)
}

impl Ownership {
    fn unwitnessed(&self) -> &Unwitnessed {
        &self.store.annex().unwitnessed
    }

    /// This node is about to answer for `slots` with the copies of the `heard` members. Flags the slots that may lack a
    /// confirmed write, and waits until the connected nodes know of them.
    pub(super) async fn flag_unwitnessed(&self, view: &View, heard: &BTreeSet<String>, slots: &SlotSet) {
        let now_ms = self.store.now_ms();
        let slots = self.find_unwitnessed(view, heard, slots);
        if slots.is_empty() {
            return;
        }
        let new = slots.minus(&self.inner.lock().counted_as_lost).len();
        self.inner.lock().counted_as_lost.add(&slots);
        if new != 0 {
            self.unwitnessed().taken.fetch_add(new as u64, Relaxed);
            tracing::error!(
                slots = new,
                "no witness of these slots has answered: their last locks and writes may be lost (ephpm_kv_lost_total)"
            );
        }
        self.unwitnessed().add(slots.iter(), REMEMBERED_MS, now_ms);
        let Some(request) = self.list_unwitnessed(&slots) else { return };
        let mut asked = tokio::task::JoinSet::new();
        for node_id in self.peers.up() {
            // A silent node reads the list before any announcement that follows.
            let timeout = if self.peers.is_reachable(&node_id) { ANNOUNCE_TIMEOUT } else { Duration::ZERO };
            let (peers, request) = (self.peers.clone(), request.clone());
            asked.spawn(async move { peers.ask(&node_id, request, timeout).await });
        }
        asked.join_all().await;
    }

    fn find_unwitnessed(&self, view: &View, heard: &BTreeSet<String>, slots: &SlotSet) -> SlotSet {
        let scope = self.replicator.scope();
        let holders = &mut self.inner.lock().holders;
        holders.forget_replaced();
        let all = holders.all();
        let is_heard = |it: &Voter| is_in(view, it) && (view.is_me(&it.node_id) || heard.contains(&it.node_id));
        let mut unheard: BTreeSet<Voter> = view.voters.all().chain(all.clone()).filter(|it| !is_heard(it)).collect();
        // A leaver passes on the writes of its own slots, but not those that it has witnessed. So it is harmless only
        // while no owner is missing.
        let has_handed_over = |voter: &Voter| holders.has_handed_over(voter) || !all.contains(voter);
        if unheard.iter().all(|voter| has_handed_over(voter) || self.is_well(voter)) {
            unheard.retain(|voter| !has_handed_over(voter));
        }
        // Above `copy_all_max` the replicas confirm. They follow from the old owner's view, which this node cannot know.
        let hosts: BTreeSet<&str> = all.iter().map(|it| it.node_id.as_str()).collect();
        let may_be_all_keepers = hosts.len() > holders.lowest_bound(scope.copy_all_max())
            && unheard.len() > scope.replicas_max()
            && (scope.replicas_max() == 0 || !are_in_one_of_several_zones(view, &unheard));
        let sets = || holders.former_sets().iter().chain([&view.voters]);
        let may_lack_write = |slot: &u16| may_be_all_keepers || sets().any(|it| it.may_hide_write(*slot, &unheard));
        slots.iter().filter(may_lack_write).collect()
    }

    /// Whether `voter` is ready and connected. A claim leaves out such a member if it has only just joined.
    fn is_well(&self, voter: &Voter) -> bool {
        let view = self.peers.view();
        let is_ready = view.member(&voter.node_id).is_some_and(|member| member.phase == Phase::Ready);
        is_in(&view, voter) && is_ready && self.peers.is_reachable(&voter.node_id)
    }

    /// The request that names such slots `among` these. `None`: there are none.
    fn list_unwitnessed(&self, among: &SlotSet) -> Option<Request> {
        let now_ms = self.store.now_ms();
        let left_ms = Some(self.unwitnessed().left_ms(now_ms) as u32).filter(|left_ms| *left_ms != 0)?;
        let slots: SlotSet =
            among.iter().filter(|it| self.unwitnessed().may_lack(*it, Some(REMEMBERED_MS), now_ms)).collect();
        (!slots.is_empty()).then(|| Request::Unwitnessed { slots: slots.ranges(), left_ms })
    }

    /// Names such slots `among` these to `node_id`. If that is lost with the connection, the next one names all.
    pub(super) fn name_unwitnessed(&self, node_id: &str, among: &SlotSet) {
        if let Some(request) = self.list_unwitnessed(among) {
            let _ = self.peers.send(node_id, request);
        }
    }

    /// Serves [`Request::Unwitnessed`].
    pub fn take_unwitnessed(&self, slots: &[SlotRange], left_ms: u32) -> Response {
        self.unwitnessed().add(SlotSet::of(slots).iter(), left_ms.into(), self.store.now_ms());
        Response::Done
    }
}
