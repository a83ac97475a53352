//! Decides whether counters may be folded, and answers an owner that folds. See `docs/design/folding.md`.

use std::sync::atomic::Ordering::Relaxed;

use kv_net::cluster::membership::remember_ms;
use kv_net::cluster::{GossipPeer, Phase};
use kv_net::dataplane::Peer;
use kv_net::wire::message::Response;
use kv_store::record::KeyState;
use kv_store::store::Urgency;

use crate::lifecycle::Copies;
use crate::node::history::isolation::away_max_ms;
use crate::node::parts::Node;
use crate::node::parts::gossip_numbers::RETURNS;
use crate::node::parts::members::members;

/// A node out of the view that may come back with shares.
fn absent(node: &Node) -> Option<String> {
    let may_return = |(peer, heard_ms): &(&GossipPeer, u64)| {
        let has_stopped = peer.phase == Phase::Gone && !peer.numbers.contains_key(RETURNS);
        // Scripts are often killed, and each may be a client.
        let is_isolated = peer.info.client && node.now_ms().saturating_sub(*heard_ms) > 2 * away_max_ms(true);
        !has_stopped && !is_isolated
    };
    node.membership.lock().out_of_view().find(may_return).map(|(peer, _)| peer.info.node_id.clone())
}

/// Whether this node lets counters of this urgency be folded now. The error says why not.
pub fn consent(node: &Node, urgency: Urgency) -> Result<(), String> {
    let view = node.peers.view();
    if node.state().copies != Copies::Followed || node.segment.table().is_isolated() {
        return Err(format!("{} has not rejoined", view.me().info.node_id));
    }
    // The merge of a newer snapshot tells by the shares what was counted since the resumption.
    if node.stamp() < node.lineage().get().resumption.open_until {
        return Err("the cluster has resumed from snapshots".to_owned());
    }
    if urgency == Urgency::Crowded {
        return Ok(());
    }
    let me = &view.me().info;
    let started_ms = me.generation / 1_000_000;
    let is_young = node.store.clock().wall_ms() < started_ms + remember_ms();
    if is_young && has_former_snapshot(node, started_ms) {
        return Err(format!("{} has written no snapshot since its start", me.node_id));
    }
    // It may have gone just before this node started.
    if is_young && view.voters.any(|voter| view.member(voter).is_none()) {
        return Err("a voter may return".to_owned());
    }
    if node.config.two_host_failover && members(&view).count() == 1 {
        return Err("the second host may be counting alone".to_owned());
    }
    if node.segment.annex().folds_wait_until_ms.load(Relaxed) != 0 {
        return Err("a host may return that has failed over".to_owned());
    }
    absent(node).map_or(Ok(()), |node_id| Err(format!("{node_id} may return")))
}

/// web2 loads a snapshot with undelivered increments, delivers them, and crashes. It loads the same file again. After a
/// fold, no owner would recognise these increments.
fn has_former_snapshot(node: &Node, started_ms: u64) -> bool {
    (1..started_ms).contains(&node.segment.annex().snapshot.current_at_ms.load(Relaxed))
}

/// Records for the next snapshot that this host takes part in a fold.
pub fn note_fold(node: &Node) {
    node.segment.annex().folded_at.store(node.position().cluster_time.load(Relaxed), Relaxed);
}

/// Serves [`kv_net::wire::message::Request::Fold`].
pub fn answer(node: &Node, peer: &Peer, copies: Vec<KeyState>, urgency: Urgency) -> Response {
    if !node.peers.is_member(peer) {
        return Response::Error("the sender is not in the view: retry later".to_owned());
    }
    if let Err(why) = consent(node, urgency) {
        return Response::Error(why);
    }
    if !copies.is_empty() {
        note_fold(node);
    }
    let mut objections = Vec::new();
    for copy in copies {
        match node.store.take_fold(&copy) {
            Ok(state) => objections.extend(state.map(|state| KeyState { key: copy.key, state })),
            Err(refusal) => return refusal.into(),
        }
    }
    Response::Page { copies: objections, next: None }
}
