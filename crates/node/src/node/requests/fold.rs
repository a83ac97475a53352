//! Answers an owner that folds counters. See `docs/design/folding.md`.

use std::sync::atomic::Ordering::Relaxed;

use kv_net::dataplane::Peer;
use kv_net::wire::message::Response;
use kv_store::record::{KeyState, Stamp};
use kv_store::store::Fold;

use crate::node::parts::Node;

/// Whether this node lets counters be folded now. The error says why not.
pub fn consent(node: &Node) -> Result<(), String> {
    if !node.has_rejoined() {
        return Err(format!("{} has not rejoined", node.me.node_id));
    }
    // A base would cover what a newer snapshot has.
    if node.time() < node.lineage().get().resumption.open_until {
        return Err("the cluster has resumed from snapshots".to_owned());
    }
    Ok(())
}

/// Records for the next snapshot that this host takes part in a fold.
pub fn note_fold(node: &Node) {
    node.annex().folded_at.store(node.cluster_time(), Relaxed);
}

/// Serves [`kv_net::wire::message::Request::Seal`].
pub fn answer(node: &Node, peer: &Peer, at: Stamp, folds: Vec<Fold>) -> Response {
    if !node.peers.is_member(peer) {
        return Response::not_in_view();
    }
    if let Err(why) = consent(node) {
        return Response::Error(why);
    }
    node.observe(at);
    let mut copies = Vec::new();
    for fold in folds {
        note_fold(node);
        match node.store.seal(&fold) {
            Ok(state) => copies.extend(state.map(|state| KeyState { key: fold.copy.key, state })),
            Err(refusal) => return refusal.into(),
        }
    }
    Response::Page { copies, next: None }
}
