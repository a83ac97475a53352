//! Questions about the members of a view.

use std::time::Duration;

use kv_net::cluster::{GossipState, Member, Phase, View};
use kv_store::segment::table::Owner;

use super::Node;
use super::gossip_numbers::{PROMISED_AT, number_of};
use crate::replicator::Synced;

/// The sources whose entries this node does not have yet, or that it cannot call.
pub fn awaited<'v>(node: &Node, view: &'v View) -> impl Iterator<Item = &'v Member> {
    sources(view).filter(|member| lacks_keys_of(node, member))
}

/// Whether any source is [`awaited`].
pub fn lacks_keys(node: &Node, view: &View) -> bool {
    awaited(node, view).next().is_some()
}

fn lacks_keys_of(node: &Node, member: &Member) -> bool {
    node.replicator.synced(&member.info) != Synced::Yes || !node.peers.is_reachable(&member.info.node_id)
}

/// The members that have the cluster's keys: the ready ones, or the leaving ones if no other is ready.
pub fn sources(view: &View) -> impl Iterator<Item = &Member> {
    let is_joining = view.me().phase == Phase::Joining;
    let phase = if is_joining && ready_others(view).next().is_none() { Phase::Leaving } else { Phase::Ready };
    view.other_members().filter(move |member| member.phase == phase)
}

/// The other members that may own slots and do not leave.
pub fn ready_others(view: &View) -> impl Iterator<Item = &Member> {
    view.other_members().filter(|member| member.is_ready())
}

/// Whether the table has a slot of `node_id`.
pub fn owns_slots(node: &Node, node_id: &str) -> bool {
    node.peers.index_of(node_id).is_some_and(|index| node.peers.owners().any(|owner| owner == Owner::Member(index)))
}

/// The time up to which this node has all keys of the ready members, and of others that still own slots. `None`: it
/// lacks some.
pub fn in_sync_as_of(node: &Node, gossip_state: &GossipState, now: u64) -> Option<u64> {
    let view = node.view();
    let is_owner = |member: &&Member| member.is_ready() || owns_slots(node, &member.info.node_id);
    if lacks_keys(node, &view) {
        return None;
    }
    let mut longest = Duration::ZERO;
    for owner in view.other_members().filter(is_owner) {
        // An owner's replies come on another connection than its batches, which may be held up.
        let promised_at = number_of(gossip_state, owner, PROMISED_AT);
        if lacks_keys_of(node, owner) || node.replicator.synced_to(&owner.info, &[]) < promised_at {
            return None;
        }
        longest = longest.max(node.peers.answered_ago(&owner.info.node_id)?);
    }
    Some(now.saturating_sub(longest.as_millis() as u64))
}
