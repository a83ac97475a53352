//! The graceful leave: a node delivers its slots and shares to other members before it exits.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use kv_net::cluster::{GossipHandle, Phase};
use kv_store::segment::table::NodeState;
use tokio::time::Instant;

use super::Node;

/// How long a node that has handed everything over waits for the last answers.
const LAST_ACKS_TIMEOUT: Duration = Duration::from_millis(200);

/// Waits until this host's shares reach their owners, at most until `until`. A script can count and exit before its
/// node has found the cluster.
pub async fn find_owners(node: &Arc<Node>, until: Instant) {
    while Instant::now() < until {
        let (foreign, _) = node.replicator.tick();
        node.handoff.take(foreign);
        let view = node.peers.view();
        if node.handoff.all_delivered() || view.joined && no_successor_expected(node, !view.quorum) {
            break;
        }
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

/// Does what a leave does for the host's writes and locks, but the node stays.
pub(super) async fn deliver(node: &Arc<Node>, deadline: Instant) {
    let _ = tokio::time::timeout_at(deadline, node.router.release_last_locks()).await;
    node.end_rest();
    while !send_pending(node) && !no_successor_expected(node, !node.peers.view().quorum) && Instant::now() < deadline {
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    if node.ownership.holds_any() {
        flush(node, deadline).await;
    }
}

/// Sends the shares and buffered increments that wait. Returns whether the owners have everything.
fn send_pending(node: &Arc<Node>) -> bool {
    // If an owner reports that it did not apply an unanswered call, this host must still count it.
    node.read_mail();
    node.router.send_buffered();
    let resolved = node.segment.table().unresolved.load(Ordering::Relaxed) == 0 && node.router.is_buffer_delivered();
    let (foreign, _) = node.replicator.tick();
    node.handoff.take(foreign);
    resolved && node.handoff.all_delivered()
}

/// Sends this host's changes to every peer, and waits for their acknowledgements.
async fn flush(node: &Arc<Node>, deadline: Instant) {
    for node_id in node.peers.up() {
        let left = deadline.saturating_duration_since(Instant::now());
        let (_, foreign) = node.replicator.flush_to(&node_id, u64::MAX, left.min(Duration::from_millis(100))).await;
        node.handoff.take(foreign);
    }
}

/// Whether another member is eligible to take this node's slots.
fn has_successor(node: &Node) -> bool {
    node.peers.view().owners_eligible().iter().any(|member| !member.is_me)
}

/// Whether waiting for a successor is pointless. If this node has lost its quorum (`lost_quorum`), the missing voters
/// may only be partitioned and may return soon.
fn no_successor_expected(node: &Node, lost_quorum: bool) -> bool {
    let view = node.peers.view();
    let is_away = |node_id: &str| view.member(node_id).is_none();
    !(has_successor(node) || lost_quorum && view.voters.any(is_away))
}

/// Hands over slots and shares, then stays while the other members need this node's vote. Publishes [`Phase::Gone`]
/// only if they know every request that this node applied. Then a request that they do not know was not applied.
pub async fn leave(node: &Arc<Node>, gossip: &dyn GossipHandle, deadline: Instant) {
    let _ = tokio::time::timeout_at(deadline, node.router.release_last_locks()).await;
    hand_over(node, gossip, deadline).await;
    while vote_is_needed(node) && Instant::now() < deadline {
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

/// Whether the remaining members lack a quorum until the leaving ones are removed from the voters.
fn vote_is_needed(node: &Node) -> bool {
    let view = node.peers.view();
    let stays = |node_id: &str| view.member(node_id).is_some_and(|member| !member.phase.leaves());
    view.quorum && view.voters.any(|voter| view.is_me(voter)) && has_successor(node) && !view.voters.is_quorum(stays)
}

async fn hand_over(node: &Arc<Node>, gossip: &dyn GossipHandle, deadline: Instant) {
    let table = node.segment.table();
    tracing::info!("leaving the cluster");
    let mut lost_quorum = false;
    table.set_state(NodeState::Leaving, "");
    node.leaving.send_replace(true);
    node.end_rest();
    node.store.close_buffer();
    if node.peers.view().quorum {
        // The others remove this voter. The next node may have settings for another cluster.
        _ = node.segment.annex().vote.set("");
    }
    node.membership.lock().set_phase(Phase::Leaving);
    gossip.set_phase(Phase::Leaving).await;
    loop {
        let is_delivered = send_pending(node);
        // The node may notice a partition only during the leave.
        lost_quorum |= !node.peers.view().quorum;
        let nothing_held = !node.ownership.holds_any() && is_delivered;
        if nothing_held || no_successor_expected(node, lost_quorum) || Instant::now() >= deadline {
            break;
        }
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    table.lease_until_ms.store(0, Ordering::Release);
    // Finish the calls in progress. From now on, PHP processes count new calls locally.
    node.closing.store(true, Ordering::Relaxed);
    finish_calls(node, deadline, lost_quorum).await;
    node.router.give_up();
    node.ownership.close();
    // Flush the changes that arrived while the slots moved.
    flush(node, deadline).await;
    // The last replies are still in flight, and a thread that was paused during a call may count only now.
    let acks_deadline = Instant::now() + LAST_ACKS_TIMEOUT;
    loop {
        lost_quorum |= !node.peers.view().quorum;
        let delivered = node.handoff.all_delivered() || no_successor_expected(node, lost_quorum);
        if delivered && applied_ids_are_replicated(node) {
            break;
        }
        if Instant::now() >= if delivered { acks_deadline } else { acks_deadline.max(deadline) } {
            return;
        }
        let (foreign, _) = node.replicator.tick();
        node.handoff.take(foreign);
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    gossip.set_phase(Phase::Gone).await;
}

/// Waits for the calls in progress, on direct connections too. Then resolves those that have timed out.
async fn finish_calls(node: &Node, deadline: Instant, lost_quorum: bool) {
    let calls_deadline = Instant::now() + Duration::from_millis(2 * node.config.timeout_ms);
    // The last steps of the leave need some time too.
    let has_time = || Instant::now() + LAST_ACKS_TIMEOUT < deadline;
    let is_any_asking = || {
        node.segment.calls().forget_dead();
        node.segment.calls().asking() != 0
    };
    while (!node.router.is_idle() || has_time() && is_any_asking()) && Instant::now() < calls_deadline {
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    loop {
        node.read_mail();
        let is_resolved = node.segment.table().unresolved.load(Ordering::Relaxed) == 0;
        if is_resolved || !has_time() || no_successor_expected(node, lost_quorum || !node.peers.view().quorum) {
            return;
        }
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

/// Whether a quorum of the other voters, and every member that is no voter yet, knows the requests that this node
/// applied. A caller that asks a quorum about such a request then finds it.
fn applied_ids_are_replicated(node: &Node) -> bool {
    let (view, acked) = (node.peers.view(), |node_id: &str| node.replicator.has_acked_all(node_id));
    let others = view.voters.without(&view.me().info.node_id);
    let counts = |node_id: &str| others.any(|voter| voter == node_id);
    let mut newcomers =
        view.members.iter().filter(|member| !member.is_me && !member.info.client && !counts(&member.info.node_id));
    (!others.any(|_| true) || others.is_quorum(acked)) && newcomers.all(|member| acked(&member.info.node_id))
}
