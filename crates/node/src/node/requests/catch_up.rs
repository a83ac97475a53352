//! Brings this host's copies up to date with all owners, for a thread that has taken a lock.

use std::sync::Arc;

use kv_net::wire::message::{Request, Response};
use tokio::time::Instant;

use crate::node::parts::Node;

/// Asks all members for their changes. `Done`: this host has every write that had returned before.
pub async fn ask(node: Arc<Node>, deadline: Instant) -> Response {
    let view = node.view();
    let timeout = deadline.saturating_duration_since(Instant::now());
    let others = || view.other_members();
    if !others().all(|member| node.peers.is_reachable(&member.info.node_id)) {
        return Response::Voided;
    }
    let mut asked = node.peers.asking();
    for member in others() {
        asked.ask(&member.info.node_id, Request::CatchUp, timeout);
    }
    let have_all_sent = asked.are_all_done().await;
    if have_all_sent && !node.ownership.is_claiming() { Response::Done } else { Response::Voided }
}

/// Sends all changes to `node_id`.
pub async fn answer(node: Arc<Node>, node_id: String) -> Response {
    let was_resending = node.ownership.is_resending();
    let is_flushed = node.replicator.flush_to(&node_id, u64::MAX, node.call_timeout()).await;
    // A new owner has yet to send the writes that it has found on other hosts.
    let is_new_owner = was_resending || node.ownership.is_resending() || node.ownership.is_claiming();
    let is_current = node.holds_lease() && !is_new_owner;
    if is_flushed && is_current { Response::Done } else { Response::Voided }
}
