//! Puts what a host has counted and written on other hosts, before its node leaves or its last process ends.

use std::sync::atomic::Ordering;
use std::time::Duration;

use kv_net::cluster::View;
use tokio::time::Instant;

use crate::lifecycle::Successors;
use crate::node::parts::Node;
use crate::node::parts::members::ready_others;

/// Time between two looks at whether the other hosts have everything.
pub const POLL: Duration = Duration::from_millis(5);

/// Waits until this host's shares reach their owners, at most until `until`. A script can count and exit before its
/// node has found the cluster.
pub async fn find_owners(node: &Node, until: Instant) {
    while Instant::now() < until {
        node.replicator.tick();
        let is_pointless = node.view().joined && !expects_owners(node);
        if is_pointless || node.handoff.all_delivered() {
            break;
        }
        tokio::time::sleep(POLL).await;
    }
}

/// Does what a leave does for the host's writes and locks, but the node stays.
pub async fn deliver(node: &Node, deadline: Instant) {
    let _ = tokio::time::timeout_at(deadline, node.router.release_last_locks()).await;
    node.end_rest();
    loop {
        send_pending(node);
        let is_done = node.handoff.all_delivered() && !has_open_calls(node);
        if is_done || !expects_owners(node) || Instant::now() >= deadline {
            break;
        }
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    if node.ownership.holds_any() {
        flush(node, deadline).await;
    }
}

/// The hosts that could take this node's keys, without new ones.
pub fn successors(view: &View) -> Successors {
    Successors {
        is_any_ready: ready_others(view).next().is_some(),
        is_any_away: view.voters.any(|voter| !view.has(voter)),
        ..Successors::default()
    }
}

fn expects_owners(node: &Node) -> bool {
    let view = node.view();
    successors(&view).are_expected(!view.quorum)
}

/// Sends the buffered increments and the changes that wait.
pub fn send_pending(node: &Node) {
    // If an owner reports that it did not apply an unanswered call, this host must still count it.
    node.read_mail();
    node.router.send_buffered();
    node.replicator.tick();
}

/// Whether a buffered increment waits, or the fate of a call is unknown.
pub fn has_open_calls(node: &Node) -> bool {
    has_unresolved_calls(node) || !node.router.is_buffer_delivered()
}

/// Whether the fate of a call is unknown.
pub fn has_unresolved_calls(node: &Node) -> bool {
    node.table().unresolved.load(Ordering::Relaxed) != 0
}

/// Sends this host's changes to every peer, and waits for their acknowledgements.
pub async fn flush(node: &Node, deadline: Instant) {
    for node_id in node.peers.up() {
        let left = deadline.saturating_duration_since(Instant::now());
        node.replicator.flush_to(&node_id, u64::MAX, left.min(Duration::from_millis(100))).await;
    }
}
