//! Remembers the hosts that may have confirmed a write, also when the view has none of them any more. See
//! `docs/design/witnesses.md`.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use kv_net::cluster::{Departure, Phase, View, Voter, Voters};
use kv_net::wire::message::Response;
use kv_store::error::CallResult;
use kv_store::zone::Zone;
use tokio::time::Instant;

use super::Facts;
use crate::replicator::scope::Scope;
use crate::slots::SlotSet;

/// Other replicas have the keys of a former member after this time.
const REPLACED_AFTER: Duration = Duration::from_secs(15);

#[derive(Default)]
pub struct Holders {
    /// The members that have lately been owners or replicas. A new one is that before it is a voter.
    keepers: BTreeMap<Voter, Option<Former>>,
    /// The members that were last seen joining. Another host may have seen them ready.
    joiners: BTreeMap<Voter, Option<Former>>,
    /// The voters of the last view.
    voters: Voters,
    /// That view had no quorum. A joining member may then get its slots from a provisional owner.
    lacked_quorum: bool,
    /// The voter sets that have ended before this node had the copies of their quorum.
    former_sets: Vec<Voters>,
    left: BTreeMap<Voter, Departure>,
    /// The slots whose copies this host has dropped, and that have had no sure owner since.
    pub dropped: SlotSet,
    /// The members that have dropped their copies of a claimed slot, and with them the writes that they had confirmed.
    have_dropped: BTreeSet<String>,
}

/// A member that keeps no keys any more.
struct Former {
    since: Instant,
    /// The bound at that time. It may end with this member.
    copy_all_max: usize,
}

impl Holders {
    pub(super) fn set_view(&mut self, facts: &Facts<'_>, view: &View, copy_all_max: usize) {
        for former in self.keepers.values_mut().chain(self.joiners.values_mut()) {
            former.get_or_insert(Former { since: facts.now, copy_all_max });
        }
        self.keepers.extend(view.owners_eligible().iter().map(|member| (member.info.voter(), None)));
        for member in view.other_members() {
            if member.phase == Phase::Joining {
                self.joiners.insert(member.info.voter(), None);
            } else {
                self.joiners.remove(&member.info.voter());
            }
        }
        if self.voters != view.voters {
            let former = std::mem::replace(&mut self.voters, view.voters.clone());
            let current: BTreeSet<Voter> = view.voters.all().collect();
            if !former.all().any(|voter| current.contains(&voter)) {
                // The whole cluster has stopped. Its snapshots and the count of lost keys account for that.
                self.former_sets.clear();
                self.keepers.retain(|_, former| former.is_none());
            } else if (self.lacked_quorum || !facts.provisional().is_empty()) && !self.former_sets.contains(&former) {
                self.former_sets.push(former);
            }
        }
        self.lacked_quorum = !view.quorum && !view.me().info.client;
        for (voter, departure) in &view.left {
            let known = self.left.entry(voter.clone()).or_insert(*departure);
            *known = (*known).max(*departure);
        }
        self.forget_replaced(facts.now);
    }

    fn forget_replaced(&mut self, now: Instant) {
        for members in [&mut self.keepers, &mut self.joiners] {
            members.retain(|_, former| former.as_ref().is_none_or(|it| now - it.since < REPLACED_AFTER));
        }
        if !self.left.is_empty() {
            let all = self.all();
            self.left.retain(|voter, _| all.contains(voter));
        }
    }

    /// Notes what the `reply` of `node_id` to a claim says of its copies.
    pub fn note_reply(&mut self, node_id: &str, reply: &CallResult<Response>) {
        if let Ok(Response::Claimed { has_dropped: true, .. }) = reply {
            self.have_dropped.insert(node_id.to_owned());
        }
    }

    /// Call it when this node has finished its takeovers.
    pub(super) fn end_takeovers(&mut self) {
        self.former_sets.clear();
        self.have_dropped.clear();
    }

    fn all(&self) -> BTreeSet<Voter> {
        let voters = self.former_sets.iter().chain([&self.voters]).flat_map(Voters::all);
        voters.chain(self.keepers.keys().cloned()).collect()
    }

    /// Those of `slots` that may lack a confirmed write, if a takeover in `view` has the copies of the `heard` members.
    /// The `well` members are ready and connected.
    pub fn unwitnessed(
        &mut self,
        facts: &Facts<'_>,
        view: &View,
        heard: &BTreeSet<String>,
        well: &BTreeSet<Voter>,
        scope: &Scope,
        slots: &SlotSet,
    ) -> SlotSet {
        self.forget_replaced(facts.now);
        let all = self.all();
        let is_here = |voter: &Voter| view.member(&voter.node_id).is_some_and(|it| it.info.voter_id == voter.id);
        let has_given_copies = |node_id: &String| match view.is_me(node_id) {
            true => !slots.overlaps(&self.dropped),
            false => heard.contains(node_id) && !self.have_dropped.contains(node_id),
        };
        let is_heard = |it: &Voter| is_here(it) && has_given_copies(&it.node_id);
        let mut unheard: BTreeSet<Voter> = view.voters.all().chain(all.clone()).filter(|it| !is_heard(it)).collect();
        // A leaver passes on the writes of its own slots, but not those that it has witnessed. So it is harmless only
        // while no owner is missing.
        let has_handed_over =
            |voter: &Voter| self.left.get(voter) == Some(&Departure::HandedOver) || !all.contains(voter);
        if unheard.iter().all(|voter| has_handed_over(voter) || well.contains(voter)) {
            unheard.retain(|voter| !has_handed_over(voter));
        }
        // Above `copy_all_max` the replicas confirm. They follow from the old owner's view, which this node cannot know.
        let lost_joiners = self.joiners.keys().filter(|it| !is_here(it));
        let hosts: BTreeSet<&str> = all.iter().chain(lost_joiners.clone()).map(|it| it.node_id.as_str()).collect();
        let missing: BTreeSet<Voter> = unheard.iter().chain(lost_joiners).cloned().collect();
        let bounds = self.keepers.values().flatten().map(|former| former.copy_all_max);
        let lowest_bound = bounds.fold(scope.copy_all_max(), usize::min);
        let may_be_all_keepers = hosts.len() > lowest_bound
            && missing.len() > scope.replicas_max()
            && (scope.replicas_max() == 0 || !are_in_one_of_several_zones(view, &missing));
        let sets = || self.former_sets.iter().chain([&view.voters]);
        let may_lack_write = |slot: &u16| may_be_all_keepers || sets().any(|it| it.may_hide_write(*slot, &unheard));
        slots.iter().filter(may_lack_write).collect()
    }
}

/// If so, each slot has a keeper that is none of the `voters`.
fn are_in_one_of_several_zones(view: &View, voters: &BTreeSet<Voter>) -> bool {
    let zones: BTreeSet<Zone> = voters.iter().map(|voter| Zone::of_voter(voter.id)).collect();
    let mut all = zones.clone();
    all.extend(view.owners_eligible().iter().map(|member| Zone::of_voter(member.info.voter_id)));
    zones.len() == 1 && all.len() > 1 && !all.contains(&Zone::NONE)
}
