//! Finds out which members this node complains of, and for how long the complaints of a quorum keep it out. See
//! `docs/design/membership.md`. Times are milliseconds.

use kv_net::cluster::{GossipState, Member, NodeInfo, Phase, View};

use crate::node::parts::Node;
use crate::node::parts::gossip_numbers::{COMPLAINS_OF, Named, number_of, peer_of};

/// An ejected member returns when it has had no complaints for this long. The time doubles with each further ejection.
const FIRST_WAIT_MS: u64 = 2_000;

/// The longest such wait. A member that has not been ejected for this long begins with the first wait again.
const LONGEST_WAIT_MS: u64 = 256_000;

/// How long an ejected member offers its slots in a handover. Then it releases them, and the others take them over.
const HANDOVER_MS: u64 = 1_000;

/// The claims of a new member excuse stalls for at most so long. A claim that is stuck must not protect a slow member.
const CLAIMS_MS: u64 = 10_000;

/// The members that this node suspects, and those that it complains of.
pub fn judge_members(node: &Node, view: &View, gossip_state: &GossipState) -> (Named, Named) {
    // A member that is silent in gossip too is on its way out of the view.
    let is_live =
        |member: &Member| peer_of(gossip_state, member).is_some_and(|peer| peer.live) && !member.phase.leaves();
    let peers = &node.peers;
    let others = || view.other_members();
    // Members are busy while keys move, and an ejection would move more.
    let is_moving = |it: &Member| !it.is_ready() && it.phase != Phase::Gone && !peers.has_released(&it.info.node_id);
    let is_any_moving = view.without_clients().any(is_moving);
    let now = peers.since_boot_ms();
    if is_any_moving {
        peers.health().moved_ms = now;
    }
    let has_just_moved = now < peers.health().moved_ms + CLAIMS_MS;
    let is_any_suspected = others().any(|it| peers.health().is_suspected(&it.info.node_id, now));
    let are_keys_moving = is_any_moving || has_just_moved && is_any_suspected && !node.ownership.is_settled();
    for member in others() {
        let node_id = &member.info.node_id;
        if are_keys_moving && !peers.has_released(node_id) {
            peers.health().excuse(node_id);
        }
        let is_cut = is_live(member) && !peers.is_reachable(node_id);
        peers.health().set_unreachable(node_id, is_cut, now);
    }
    let health = peers.health();
    let live = || others().filter(|member| is_live(member)).map(|member| &member.info);
    let suspects = live().filter(|it| health.is_suspected(&it.node_id, now));
    let accused = live().filter(|it| health.is_unreachable(&it.node_id, now) || health.is_slow(&it.node_id, now));
    (Named::of(suspects), Named::of(accused))
}

/// The node ids of the members that eject this one; empty if they are too few. `own`: this node's complaints.
pub fn accusers(view: &View, gossip_state: &GossipState, own: Named) -> Vec<String> {
    let complaints = |member: &Member| match member.is_me {
        true => own,
        false => Named(number_of(gossip_state, member, COMPLAINS_OF).unwrap_or(0)),
    };
    let against = |accused: &NodeInfo| -> Vec<&NodeInfo> {
        let complains = |member: &&Member| member.is_ready() && complaints(member).contains(accused);
        view.without_clients().filter(complains).map(|member| &member.info).collect()
    };
    // One complaint does not show which end of the link is at fault.
    let are_enough = |nodes: &[&NodeInfo]| {
        nodes.len() > 1 && view.voters.is_quorum(|voter| nodes.iter().any(|node| node.node_id == voter))
    };
    // If all members are slow, moving the slots helps nobody.
    let mut nodes = against(&view.me().info);
    nodes.retain(|node| !are_enough(&against(node)));
    nodes.iter().filter(|_| are_enough(&nodes)).map(|node| node.node_id.clone()).collect()
}

/// The timer that keeps an accused member out.
#[derive(Default)]
pub struct Ejection {
    since_ms: Option<u64>,
    accused_ms: u64,
    wait_ms: u64,
}

/// A change of that.
#[derive(Debug, PartialEq)]
pub enum Change {
    Ejected,
    Returns,
}

impl Ejection {
    /// `is_needed`: no other member can own the slots.
    pub fn step(&mut self, is_accused: bool, is_needed: bool, now_ms: u64) -> Option<Change> {
        let quiet_ms = now_ms - self.accused_ms;
        if is_accused {
            self.accused_ms = now_ms;
        }
        match self.since_ms {
            None if is_accused => {
                let last_wait_ms = if quiet_ms > self.wait_ms + LONGEST_WAIT_MS { 0 } else { self.wait_ms };
                self.since_ms = Some(now_ms);
                self.wait_ms = (2 * last_wait_ms).clamp(FIRST_WAIT_MS, LONGEST_WAIT_MS);
                Some(Change::Ejected)
            }
            Some(_) if !is_accused && (is_needed || quiet_ms >= self.wait_ms) => {
                self.since_ms = None;
                Some(Change::Returns)
            }
            None | Some(_) => None,
        }
    }

    pub fn is_ejected(&self) -> bool {
        self.since_ms.is_some()
    }

    /// Whether the time for a handover is over.
    pub fn must_release(&self, now_ms: u64) -> bool {
        self.since_ms.is_some_and(|since_ms| now_ms >= since_ms + HANDOVER_MS)
    }
}

#[cfg(test)]
mod tests;
