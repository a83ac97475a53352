//! Decides when a joining node becomes ready, and when survivors go on without their voters. See
//! `docs/design/membership.md`.
//!
//! This module does no I/O and reads no clock.

use kv_net::cluster::{GossipState, Member, Phase, SeedsHeard, View};

use super::gossip_numbers::is_in_minority;
use super::status::ready_others;

/// Gossip rounds for which the members of the view must have stayed the same before a node becomes ready. The longer
/// ones apply to a node that founds a cluster.
const SETTLE_ROUNDS: u64 = 2;
/// A seed is silent, and may be founding a cluster too.
pub(super) const SILENT_SEED_ROUNDS: u64 = 10;
/// A cluster may exist: the name in `ephpm_kv.join` has only this host, or half of the seeds are silent.
const UNSEEN_CLUSTER_ROUNDS: u64 = 50;
/// The silent seeds are a quorum of all seeds. Behind a partition, they would found a cluster without this wait.
const FEW_SEEDS_ROUNDS: u64 = 100;

/// What a founder knows beside gossip.
#[derive(Clone, Copy, Debug)]
pub(super) struct Founder {
    /// A voter set, a snapshot or a setting says who may go on, so the seeds need not.
    pub knows_the_others: bool,
    /// A seed is a name.
    pub has_name: bool,
}

/// The gossip rounds for which the members must have stayed the same before this node becomes ready.
pub(super) fn rounds_to_settle(view: &View, gossip_state: &GossipState, founder: Founder) -> u64 {
    if view.me().info.client || ready_others(view).next().is_some() {
        return SETTLE_ROUNDS;
    }
    if !founder.knows_the_others && gossip_state.seeds_heard == SeedsHeard::Few {
        FEW_SEEDS_ROUNDS
    } else if !founder.knows_the_others
        && (founder.has_name && is_alone(view) || gossip_state.seeds_heard == SeedsHeard::Half)
    {
        UNSEEN_CLUSTER_ROUNDS
    } else if gossip_state.seeds_silent || is_greeted(gossip_state) {
        SILENT_SEED_ROUNDS
    } else if gossip_state.seeds_are_me {
        2 * SETTLE_ROUNDS
    } else {
        SETTLE_ROUNDS
    }
}

/// Whether gossip knows of a ready member. It needs a few rounds to report a node live after its first message.
pub(super) fn is_greeted(gossip_state: &GossipState) -> bool {
    gossip_state.peers.iter().any(|seen| !seen.info.client && seen.phase == Phase::Ready)
}

/// Whether the view has no other member.
pub(super) fn is_alone(view: &View) -> bool {
    members(view).all(|member| member.is_me)
}

/// Whether this node may join. A new member does not join the smaller side of a partition. Nor does it go on from a
/// part of the keys while the voters that have them all are missing. `has_set`: it knows an agreed voter set.
/// `was_member`: its segment has held the lease, so the others may be waiting for it to claim its slots again.
pub(super) fn is_let_in(view: &View, gossip_state: &GossipState, has_set: bool, was_member: bool) -> bool {
    let is_in_minority = is_in_minority(gossip_state, view);
    let mut ready = ready_others(view).peekable();
    if view.too_old.as_ref().is_some_and(|(_, owns)| *owns) {
        false
    } else if view.me().info.client {
        true
    } else if ready.peek().is_some() {
        was_member || view.voters.any(|voter| view.is_me(voter)) || ready.any(|it| !is_in_minority(&it.info.node_id))
    } else {
        !has_set || view.voters.any(|voter| view.member(voter).is_some())
    }
}

/// Whether this node is the one of its side that removes the missing voters, so that all get the same new set.
pub(super) fn leads_the_survivors(view: &View) -> bool {
    let staying = members(view).filter(|member| !member.phase.leaves());
    staying.min_by_key(|member| member.phase != Phase::Ready).is_some_and(|member| member.is_me)
}

/// The nodes of the view that are not clients.
pub(super) fn members(view: &View) -> impl Iterator<Item = &Member> {
    view.members.iter().filter(|member| !member.info.client)
}
