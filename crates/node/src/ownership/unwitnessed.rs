//! Finds the slots whose takeover has heard no witness of their last writes, and names them to all nodes. See
//! `docs/design/witnesses.md`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use kv_net::cluster::{View, Voter};
use kv_net::wire::message::{Request, Response, SlotRange};
use kv_store::segment::unwitnessed::{REMEMBERED_MS, Unwitnessed};
use kv_store::zone::Zone;
use tokio::time::Instant;

use super::Ownership;
use super::announce::ANNOUNCE_TIMEOUT;
use crate::replicator::{ranges_of, slots_of};

/// Other replicas have the keys of a former member after this time.
const REPLACED_AFTER: Duration = Duration::from_secs(15);

/// The members that have lately been owners or replicas. A new one is that before it is a voter.
#[derive(Default)]
pub(super) struct RecentKeepers(BTreeMap<Voter, Option<Former>>);

/// A member that keeps no keys any more.
struct Former {
    since: Instant,
    /// It has left gracefully or was ejected, so other hosts have its writes.
    has_handed_over: bool,
}

impl RecentKeepers {
    pub(super) fn set_view(&mut self, view: &View) {
        for (voter, former) in &mut self.0 {
            let has_handed_over = is_in(view, voter);
            former.get_or_insert(Former { since: Instant::now(), has_handed_over });
        }
        self.0.extend(view.owners_eligible().iter().map(|member| (member.info.voter(), None)));
        self.forget_replaced();
    }

    fn forget_replaced(&mut self) {
        self.0.retain(|_, former| former.as_ref().is_none_or(|former| former.since.elapsed() < REPLACED_AFTER));
    }

    /// Those that may have writes which no other host has.
    fn holders(&self) -> impl Iterator<Item = Voter> {
        let holders = self.0.iter().filter(|(_, former)| former.as_ref().is_none_or(|it| !it.has_handed_over));
        holders.map(|(voter, _)| voter.clone())
    }
}

fn is_in(view: &View, voter: &Voter) -> bool {
    view.member(&voter.node_id).is_some_and(|member| member.info.voter_id == voter.id)
}

impl Ownership {
    fn unwitnessed(&self) -> &Unwitnessed {
        &self.store.segment().annex().unwitnessed
    }

    /// This node is about to answer for `slots` with the copies of the `heard` members. Flags the slots that may lack a
    /// confirmed write, and waits until the connected nodes know of them.
    pub(super) async fn flag_unwitnessed(&self, view: &View, heard: &BTreeSet<String>, slots: &[u16]) {
        let now_ms = self.store.clock().now_ms();
        let slots = self.find_unwitnessed(view, heard, slots);
        if slots.is_empty() {
            return;
        }
        // A claim can need several attempts.
        let new = slots.iter().filter(|slot| !self.unwitnessed().may_lack(**slot, Some(0), now_ms)).count();
        if new != 0 {
            self.unwitnessed().taken.fetch_add(new as u64, Relaxed);
            tracing::error!(
                slots = new,
                "no witness of these slots has answered: their last locks and writes may be lost (ephpm_kv_lost_total)"
            );
        }
        self.unwitnessed().add(slots.into_iter(), REMEMBERED_MS, now_ms);
        let Some(request) = self.list_unwitnessed() else { return };
        let mut asked = tokio::task::JoinSet::new();
        for node_id in self.peers.up() {
            // A silent node reads the list before any announcement that follows.
            let timeout = if self.peers.is_reachable(&node_id) { ANNOUNCE_TIMEOUT } else { Duration::ZERO };
            let (peers, request) = (self.peers.clone(), request.clone());
            asked.spawn(async move { peers.ask(&node_id, request, timeout).await });
        }
        asked.join_all().await;
    }

    fn find_unwitnessed(&self, view: &View, heard: &BTreeSet<String>, slots: &[u16]) -> Vec<u16> {
        let scope = self.replicator.scope();
        let keepers = &mut self.inner.lock().keepers;
        keepers.forget_replaced();
        let holders: BTreeSet<Voter> = view.voters.all().chain(keepers.holders()).collect();
        let is_heard = |it: &Voter| is_in(view, it) && (view.is_me(&it.node_id) || heard.contains(&it.node_id));
        let unheard: BTreeSet<Voter> = holders.difference(&view.left).filter(|it| !is_heard(it)).cloned().collect();
        let hosts: BTreeSet<&str> = holders.iter().chain(keepers.0.keys()).map(|it| it.node_id.as_str()).collect();
        // Above `copy_all_max` the replicas confirm. They follow from the old owner's view, which this node cannot know.
        let zones = |voters: &BTreeSet<Voter>| voters.iter().map(|it| view.zone_of(it.id)).collect::<BTreeSet<Zone>>();
        let has_copy_in_another_zone =
            scope.replicas_max() != 0 && zones(&unheard).len() == 1 && zones(&holders).len() > 1;
        let may_be_all_keepers = unheard.len() > scope.replicas_max() && !has_copy_in_another_zone;
        let may_hide_any = hosts.len() > scope.copy_all_max() && may_be_all_keepers;
        slots.iter().copied().filter(|slot| may_hide_any || view.voters.may_hide_write(*slot, &unheard)).collect()
    }

    /// The request that names all such slots. `None`: there are none.
    pub(super) fn list_unwitnessed(&self) -> Option<Request> {
        let left_ms = self.unwitnessed().left_ms(self.store.clock().now_ms()) as u32;
        let slots = || ranges_of(&self.unwitnessed().slots().collect::<Vec<u16>>());
        (left_ms != 0).then(|| Request::Unwitnessed { slots: slots(), left_ms })
    }

    /// Serves [`Request::Unwitnessed`].
    pub fn take_unwitnessed(&self, slots: &[SlotRange], left_ms: u32) -> Response {
        self.unwitnessed().add(slots.iter().flat_map(slots_of), left_ms.into(), self.store.clock().now_ms());
        Response::Done
    }
}
