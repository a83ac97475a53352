//! The graceful leave of a node: it hands over its slots and its shares first.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::time::Instant;

use super::parts::Node;
use crate::cluster::{GossipHandle, Phase};
use crate::segment::table::NodeState;

/// How long a node that has handed everything over waits for the last answers.
const TELL_TIMEOUT: Duration = Duration::from_millis(200);

/// A script may count and end before its node has found the cluster. Waits for owners that can take its shares, unless
/// the node has already searched for longer.
pub(super) async fn find_owners(node: &Arc<Node>, until: Instant) {
    while Instant::now() < until {
        let (foreign, _) = node.replicator.tick();
        node.handoff.take(foreign);
        let view = node.peers.view();
        if node.handoff.all_delivered() || view.joined && has_no_successor(node, !view.quorum) {
            break;
        }
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

/// Whether another member can take this node's slots.
fn has_heirs(node: &Node) -> bool {
    node.peers.view().owners_eligible().iter().any(|member| !member.is_me)
}

/// Whether no member can take this node's data, now or soon. Without a quorum (`isolated`), remembered members may
/// return at any moment.
fn has_no_successor(node: &Node, isolated: bool) -> bool {
    let view = node.peers.view();
    let is_away = |node_id: &str| view.member(node_id).is_none();
    !(has_heirs(node) || isolated && view.voters.any(is_away))
}

/// Hands slots and shares over, announces the leave, and waits until the cluster knows. It publishes `Gone` only if the
/// others have all its applied request ids. Then an id that they lack was not applied.
pub(super) async fn leave(node: &Arc<Node>, gossip: &dyn GossipHandle, deadline: Instant) {
    let _ = tokio::time::timeout_at(deadline, node.router.release_last_locks()).await;
    hand_over(node, gossip, deadline).await;
    while vote_is_needed(node) && Instant::now() < deadline {
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

/// Whether the members that stay have a quorum only with leavers, until they have removed these from the voters.
fn vote_is_needed(node: &Node) -> bool {
    let view = node.peers.view();
    let stays = |node_id: &str| view.member(node_id).is_some_and(|member| !member.phase.leaves());
    view.quorum && view.voters.any(|voter| view.is_me(voter)) && has_heirs(node) && !view.voters.is_quorum(stays)
}

async fn hand_over(node: &Arc<Node>, gossip: &dyn GossipHandle, deadline: Instant) {
    let table = node.segment.table();
    tracing::info!("leaving the cluster");
    let mut isolated = false;
    table.set_state(NodeState::Leaving, "");
    node.leaving.send_replace(true);
    node.membership.lock().set_phase(Phase::Leaving);
    gossip.set_phase(Phase::Leaving).await;
    loop {
        // Resolve the unanswered calls. This host counts those that the owner did not apply.
        node.read_mail();
        let resolved = table.unresolved.load(Ordering::Relaxed) == 0;
        let (foreign, _) = node.replicator.tick();
        node.handoff.take(foreign);
        // Also when it finds that out only now.
        isolated |= !node.peers.view().quorum;
        let nothing_held = !node.ownership.holds_any() && node.handoff.all_delivered() && resolved;
        if nothing_held || has_no_successor(node, isolated) || Instant::now() >= deadline {
            break;
        }
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    table.lease_until_ms.store(0, Ordering::Release);
    // Calls that have begun are decided; new ones of other processes are theirs to count.
    node.closing.store(true, Ordering::Relaxed);
    let calls_deadline = Instant::now() + Duration::from_millis(2 * node.config.timeout_ms);
    while !node.router.is_idle() && Instant::now() < calls_deadline {
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    node.router.give_up();
    node.ownership.close();
    // Last changes that came in while slots moved.
    for node_id in node.peers.up() {
        let left = deadline.saturating_duration_since(Instant::now());
        let (_, foreign) = node.replicator.flush_to(&node_id, u64::MAX, left.min(Duration::from_millis(100))).await;
        node.handoff.take(foreign);
    }
    // The last requests are still in flight, and a paused thread may count only now.
    let told_by = Instant::now() + TELL_TIMEOUT;
    loop {
        isolated |= !node.peers.view().quorum;
        let delivered = node.handoff.all_delivered() || has_no_successor(node, isolated);
        if delivered && quorum_has_applied_ids(node) {
            break;
        }
        if Instant::now() >= if delivered { told_by } else { told_by.max(deadline) } {
            return;
        }
        let (foreign, _) = node.replicator.tick();
        node.handoff.take(foreign);
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    gossip.set_phase(Phase::Gone).await;
}

/// Whether a quorum of the others has this node's applied request ids, and so do the members that are no voters yet. A
/// node that resolves a call asks a quorum, so it will find them.
fn quorum_has_applied_ids(node: &Node) -> bool {
    let (view, told) = (node.peers.view(), |node_id: &str| node.replicator.has_acked_all(node_id));
    let others = view.voters.without(&view.me().info.node_id);
    let counts = |node_id: &str| others.any(|voter| voter == node_id);
    let mut newcomers =
        view.members.iter().filter(|member| !member.is_me && !member.info.client && !counts(&member.info.node_id));
    (!others.any(|_| true) || others.is_quorum(told)) && newcomers.all(|member| told(&member.info.node_id))
}
