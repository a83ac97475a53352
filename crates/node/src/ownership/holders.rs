//! Remembers the hosts that may have confirmed a write, also when the view has none of them any more. See
//! `docs/design/witnesses.md`.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use kv_net::cluster::{Departure, View, Voter, Voters};
use tokio::time::Instant;

/// Other replicas have the keys of a former member after this time.
const REPLACED_AFTER: Duration = Duration::from_secs(15);

#[derive(Default)]
pub(super) struct Holders {
    /// The members that have lately been owners or replicas. A new one is that before it is a voter.
    keepers: BTreeMap<Voter, Option<Former>>,
    /// The voters of the last view.
    voters: Voters,
    /// That view had no quorum. A joining member may then get its slots from a provisional owner.
    lacked_quorum: bool,
    /// The voter sets that have ended before this node had the copies of their quorum.
    former_sets: Vec<Voters>,
    left: BTreeMap<Voter, Departure>,
}

/// A member that keeps no keys any more.
struct Former {
    since: Instant,
    /// The bound at that time. It may end with this member.
    copy_all_max: usize,
}

impl Holders {
    pub(super) fn set_view(&mut self, view: &View, copy_all_max: usize, holds_provisional: bool) {
        for former in self.keepers.values_mut() {
            former.get_or_insert(Former { since: Instant::now(), copy_all_max });
        }
        self.keepers.extend(view.owners_eligible().iter().map(|member| (member.info.voter(), None)));
        if self.voters != view.voters {
            let former = std::mem::replace(&mut self.voters, view.voters.clone());
            let current: BTreeSet<Voter> = view.voters.all().collect();
            if !former.all().any(|voter| current.contains(&voter)) {
                // The whole cluster has stopped. Its snapshots and the count of lost keys account for that.
                self.former_sets.clear();
                self.keepers.retain(|_, former| former.is_none());
            } else if (holds_provisional || self.lacked_quorum) && !self.former_sets.contains(&former) {
                self.former_sets.push(former);
            }
        }
        self.lacked_quorum = !view.quorum && !view.me().info.client;
        for (voter, departure) in &view.left {
            let known = self.left.entry(voter.clone()).or_insert(*departure);
            *known = (*known).max(*departure);
        }
        self.forget_replaced();
    }

    pub(super) fn forget_replaced(&mut self) {
        self.keepers.retain(|_, former| former.as_ref().is_none_or(|it| it.since.elapsed() < REPLACED_AFTER));
        if !self.left.is_empty() {
            let all = self.all();
            self.left.retain(|voter, _| all.contains(voter));
        }
    }

    /// Call it when this node has finished its takeovers.
    pub(super) fn forget_former_sets(&mut self) {
        self.former_sets.clear();
    }

    pub(super) fn former_sets(&self) -> &[Voters] {
        &self.former_sets
    }

    pub(super) fn all(&self) -> BTreeSet<Voter> {
        let voters = self.former_sets.iter().chain([&self.voters]).flat_map(Voters::all);
        voters.chain(self.keepers.keys().cloned()).collect()
    }

    pub(super) fn has_handed_over(&self, voter: &Voter) -> bool {
        self.left.get(voter) == Some(&Departure::HandedOver)
    }

    /// The lowest `copy_all_max` that has lately been in force.
    pub(super) fn lowest_bound(&self, current: usize) -> usize {
        self.keepers.values().flatten().map(|former| former.copy_all_max).fold(current, usize::min)
    }
}
