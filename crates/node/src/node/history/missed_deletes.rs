//! Finds out whether a member has evicted tombstones of deletes that this host missed while it was away.
//!
//! Such a host may hold deleted keys, however short its absence was. So it asks before it takes the lease again, and
//! before it serves a member's pull. Gossip would bring the answer too late for both.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use kv_net::cluster::View;
use kv_net::wire::message::{Request, Response};
use kv_store::segment::position::{NEVER_JOINED, WakeState};

use super::isolation::{ASK_TIMEOUT, is_away};
use crate::gap::Meanwhile;
use crate::node::parts::Node;
use crate::node::parts::members::ready_others;

/// A host without a quorum for less than this many milliseconds is still in the others' view, and gets their batches.
const AWAY_MIN_MS: u64 = 1_000;

/// The other members may go on for so long after a host's lease has ended, without a quorum. In milliseconds.
const LEASES_APART_MS: u64 = 1_500;

/// Whether this host is away, and has copies from before.
pub fn are_possible(node: &Node) -> bool {
    let position = node.position();
    is_away(node.segment.table(), AWAY_MIN_MS, node.store.clock().since_boot_ms())
        && position.wake() == WakeState::Awake
        && position.cluster_time.load(Relaxed) > NEVER_JOINED
}

/// Asks one member. If that has evicted such a tombstone, this host is isolated from now on.
pub async fn ask(node: &Node, node_id: &str) -> Meanwhile {
    let answer = node.peers.ask(node_id, Request::WasConnected, ASK_TIMEOUT).await;
    let Ok(Response::WasConnected { connected, forgotten_delete }) = answer else { return Meanwhile::Unknown };
    let leased_ms = node.position().leased_at.get().wall_ms();
    if connected && forgotten_delete.wall_ms() > leased_ms + LEASES_APART_MS && are_possible(node) {
        node.segment.table().set_isolated(true);
        return Meanwhile::WentOn;
    }
    Meanwhile::Covered
}

/// Asks the ready members whose answers would give this host the lease. Returns whether it may take it.
pub async fn are_ruled_out(node: &Arc<Node>, view: &View) -> bool {
    let answers = |node_id: &String| node.peers.has_answered_lately(node_id);
    let mut asked = tokio::task::JoinSet::new();
    for node_id in ready_others(view).map(|member| member.info.node_id.clone()).filter(answers) {
        let node = node.clone();
        asked.spawn(async move { ask(&node, &node_id).await });
    }
    let answers = asked.join_all().await;
    let is_told = answers.is_empty() || answers.contains(&Meanwhile::Covered);
    is_told && !answers.contains(&Meanwhile::WentOn)
}
