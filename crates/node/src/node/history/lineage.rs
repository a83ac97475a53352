//! Agrees on the cluster's identity and resumption, and notices when two clusters meet. See `docs/design/snapshots.md`.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use kv_net::cluster::View;
use kv_store::record::Stamp;
use kv_store::segment::lineage::{Identity, Lineage, Resumption};
use kv_store::segment::position::WakeState;

use super::tombstones::horizon_of_snapshot;
use crate::lifecycle::{Report, resumption_of};
use crate::node::parts::Node;
use crate::node::parts::members::lacks_keys;

/// For how long a newer snapshot can be merged once the cluster has two members, in milliseconds: an hour.
const OPEN_FOR_MS: u64 = 3_600_000;
/// The same while a host of a larger cluster runs alone: 30 days.
const OPEN_ALONE_FOR_MS: u64 = 30 * 24 * OPEN_FOR_MS;

/// The hosts of another cluster appear one by one. Within so many milliseconds of each other, they get one warning.
const ONE_MEETING_MS: u64 = 60_000;

/// A member keeps its identity for so many milliseconds of a meeting, so that all hosts of the other cluster see it.
const SHOWN_FOR_MS: u64 = 1_000;

/// Keeps the host's [`Lineage`] current.
#[derive(Default)]
pub struct Follower {
    /// The other clusters that are in the view.
    met: BTreeSet<Identity>,
    /// By cluster: when it was last in the view, in milliseconds since boot.
    seen_ms: BTreeMap<Identity, u64>,
    /// Until then this member takes no other identity.
    shown_until_ms: u64,
}

impl Follower {
    /// Runs once in each round of the membership.
    pub fn tick(&mut self, node: &Node, view: &View, others: &[Report<'_>]) {
        let before = node.lineage().get();
        let wake = node.wake();
        let mut lineage = before;
        if lineage.identity == Identity::default() && !node.me.client {
            lineage.identity = Identity(node.segment.origin()).with_agreed(false);
        }
        if !matches!(wake, WakeState::Waiting | WakeState::Merging) && !node.is_leaving() {
            self.meet(node, lineage.identity, others);
            if node.peers.since_boot_ms() >= self.shown_until_ms {
                lineage.identity = next_identity(node, view, lineage.identity, others);
            }
            follow_resumption(node, &mut lineage, others);
        }
        if view.me().is_ready() && node.holds_lease() {
            lineage.is_complete = node.table().is_complete() && node.table().copies_dropped() == 0;
        }
        node.lineage().set(lineage);
        if wake == WakeState::Awake && lineage.resumption.run != before.resumption.run {
            node.want_snapshot();
        }
    }

    /// If members of another cluster have appeared, says so, and claims this node's slots again. That merges the copies
    /// of both clusters: each slot has had an owner on either side.
    fn meet(&mut self, node: &Node, own: Identity, others: &[Report<'_>]) {
        let foreign = || others.iter().filter(|other| other.is_ready() && other.identity.is_foreign(own));
        let met: BTreeSet<Identity> = foreign().map(|other| other.identity).collect();
        let now_ms = node.peers.since_boot_ms();
        self.seen_ms.retain(|_, at_ms| now_ms < *at_ms + ONE_MEETING_MS);
        for identity in met.difference(&self.met).filter(|_| !node.me.client) {
            if !self.seen_ms.contains_key(identity) {
                self.shown_until_ms = now_ms + SHOWN_FOR_MS;
                let hosts: Vec<&str> = foreign().filter(|it| it.identity == *identity).map(|it| it.node_id).collect();
                tracing::warn!(cluster = %own, other = %identity, ?hosts,
                    "two clusters have met and become one: a lock may have had two winners, and a counter may have given a number twice");
            }
            node.ownership.claim_again();
        }
        // A member that takes the other identity has not met a third cluster in its former companions.
        self.met = met.iter().copied().chain(met.first().map(|_| own)).collect();
        self.seen_ms.extend(self.met.iter().map(|identity| (*identity, now_ms)));
    }
}

/// An agreed identity wins over a proposal, that of a ready member over the others, and then the lowest.
fn next_identity(node: &Node, view: &View, own: Identity, others: &[Report<'_>]) -> Identity {
    let is_ready = view.me().is_ready();
    let is_client = node.me.client;
    // Hosts without data must not found a cluster under the identity of a snapshot.
    let theirs =
        others.iter().filter(|it| it.identity != Identity::default() && (it.is_ready() || !it.identity.is_agreed()));
    let best = theirs
        .map(|other| (other.identity, other.is_ready()))
        .chain((!is_client).then_some((own, is_ready)))
        .max_by_key(|(identity, is_ready)| (identity.is_agreed(), *is_ready, Reverse(*identity)))
        .map_or(own, |(identity, _)| identity);
    if own.is_agreed() && !is_client {
        // Members that have sent their keys have seen this node's identity.
        return if is_ready && !lacks_keys(node, view) { best } else { own };
    }
    let has_it =
        |voter: &str| view.is_me(voter) || others.iter().any(|it| it.node_id == voter && it.identity.is_same(best));
    let all_have_it = || node.holds_lease() && view.voters.names().iter().all(|voter| has_it(voter));
    best.with_agreed(is_ready && (best.is_agreed() || !is_client && all_have_it()))
}

fn follow_resumption(node: &Node, lineage: &mut Lineage, others: &[Report<'_>]) {
    if let Some(theirs) = resumption_of(others).filter(|theirs| theirs.rank() > lineage.resumption.rank()) {
        node.observe(theirs.run);
        lineage.resumption = theirs;
    }
    if others.iter().any(Report::is_ready) {
        lineage.is_alone = false;
        lineage.resumption.open_until = lineage.resumption.open_until.min(node.time().plus_ms(OPEN_FOR_MS));
    } else if lineage.resumption.run == Stamp::NONE && !node.has_data() {
        lineage.is_alone = true;
    }
}

/// Carries out [`Action::Resume`](crate::lifecycle::Action::Resume).
pub fn resume(node: &Node, others: &[Report<'_>], adopted: Option<Resumption>, from: u64, is_awaited: bool) {
    // Merges tell by this stamp which shares are of the snapshots, whatever the wall clocks say.
    others.iter().for_each(|other| node.observe(other.loaded_at));
    let before = node.lineage().get();
    let now = node.stamp();
    let leased_at = node.position().leased_at.get();
    let resumption = match adopted {
        Some(theirs) => theirs,
        None if !node.has_data() => Resumption::default(),
        // The other hosts of the cluster have not been back since the last start.
        None if (before.is_alone || is_awaited) && now < before.resumption.open_until => {
            Resumption { run: now, ..before.resumption }
        }
        None => {
            let open_until = now.plus_ms(if before.is_alone { OPEN_FOR_MS } else { OPEN_ALONE_FOR_MS });
            Resumption { from, leased_at, at: now, open_until, run: now }
        }
    };
    node.observe(resumption.run);
    node.annex().horizon.raise(horizon_of_snapshot(node));
    node.annex().kept_followed_at.set(leased_at);
    node.lineage().set(Lineage { resumption, is_alone: true, ..before });
}
