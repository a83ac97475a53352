//! The node's interface to its gossip, real or simulated.

use std::sync::Arc;

use async_trait::async_trait;
use tokio::sync::watch;

use super::{Gossip, Phase, Snapshot, Vote};

/// Publishes this node's state, and shows the state of the others.
#[async_trait]
pub trait GossipHandle: Send + Sync {
    /// The latest snapshot, refreshed on every change and periodically.
    fn watch(&self) -> watch::Receiver<Arc<Snapshot>>;

    /// Publishes this node's phase. Returns when it is on its way.
    async fn set_phase(&self, phase: Phase);

    /// Publishes a number under a name. Returns when it is on its way.
    async fn set_number(&self, name: &str, value: u64);

    /// Publishes this node's vote and tells all live nodes at once.
    fn set_vote(&self, vote: Vote);
}

#[async_trait]
impl GossipHandle for Gossip {
    fn watch(&self) -> watch::Receiver<Arc<Snapshot>> {
        Gossip::watch(self)
    }

    async fn set_phase(&self, phase: Phase) {
        Gossip::set_phase(self, phase).await;
    }

    async fn set_number(&self, name: &str, value: u64) {
        Gossip::set_number(self, name, value).await;
    }

    fn set_vote(&self, vote: Vote) {
        Gossip::set_vote(self, vote);
    }
}
