//! The node's interface to gossip, which the simulation also implements.

use std::sync::Arc;

use async_trait::async_trait;
use tokio::sync::watch;

use super::{GossipState, Phase, Vote};

/// Publishes this node's state and reports the state of its peers.
#[async_trait]
pub trait GossipHandle: Send + Sync {
    /// The current gossip state, refreshed on every change and periodically.
    fn watch(&self) -> watch::Receiver<Arc<GossipState>>;

    /// Publishes this node's phase. Does not wait until peers have it.
    async fn set_phase(&self, phase: Phase);

    /// Publishes a named number. Does not wait until peers have it.
    async fn set_number(&self, name: &str, value: u64);

    /// Publishes this node's vote and [hurries](Self::hurry).
    fn set_vote(&self, vote: Vote);

    /// Starts an exchange with all live nodes, so that they need not wait for the next round.
    fn tell_all(&self);

    /// The same with up to [`HURRIED_MAX`](super::gossip::HURRIED_MAX) of them, for news that all nodes have together.
    fn hurry(&self);
}
