//! The small numbers that nodes publish in gossip.

use super::parts::Node;
use crate::cluster::{GossipHandle, GossipPeer, Snapshot, View, Vote};

/// Time between two positions that this node publishes, in milliseconds.
const TELL_POSITION_MS: u64 = 1_000;

/// Name of the gossiped number of the last batch.
const POSITION: &str = "position";

/// Name of the number that is 1 while a host is isolated.
pub(super) const ISOLATED: &str = "apart";

/// Name of the number that is 1 while a ready member has no quorum. A joining node that sees only such members waits.
const MINORITY: &str = "minority";

/// Name of the number that is 1 while a member misses another that may come back: new hosts have never heard of that one.
const MISSES: &str = "misses";

/// The number that `node_id`, in the view's generation, publishes under `name`.
fn number_of(snapshot: &Snapshot, view: &View, node_id: &str, name: &str) -> Option<u64> {
    let member = view.member(node_id)?;
    let same = |s: &&GossipPeer| s.info.node_id == node_id && s.info.generation == member.info.generation;
    snapshot.peers.iter().find(same)?.numbers.get(name).copied()
}

/// The numbers that this node has published.
#[derive(Default)]
pub(super) struct PublishedNumbers {
    position: u64,
    isolated: bool,
    minority: bool,
    misses: bool,
    at_ms: u64,
    vote: Vote,
}

impl PublishedNumbers {
    /// Publishes the changed numbers; the position once a second at the most. `minority`: this member has no quorum.
    pub(super) async fn tell(&mut self, node: &Node, gossip: &dyn GossipHandle, view: &View, minority: bool) {
        let isolated = node.segment.table().is_isolated();
        for (name, is_so, told) in [
            (MINORITY, minority, &mut self.minority),
            (MISSES, view.misses_anyone(), &mut self.misses),
            (ISOLATED, isolated, &mut self.isolated),
        ] {
            if is_so != *told {
                *told = is_so;
                gossip.set_number(name, is_so.into()).await;
            }
        }
        let (position, now) = (node.replicator.position(), node.now_ms());
        if position != self.position && now >= self.at_ms + TELL_POSITION_MS {
            (self.position, self.at_ms) = (position, now);
            gossip.set_number(POSITION, position).await;
        }
    }

    /// Publishes this node's vote if it has changed. The view that follows from the vote must be in force.
    pub(super) fn tell_vote(&mut self, gossip: &dyn GossipHandle, vote: Vote) {
        if vote == self.vote {
            return;
        }
        if vote.number != 0 && vote.rank() != self.vote.rank() {
            tracing::info!(number = vote.number, voters = ?vote.voters, "new voter set");
        }
        gossip.set_vote(vote.clone());
        self.vote = vote;
    }
}

/// Reads the peers' batch positions, and whether they miss a member.
pub(super) fn hear_numbers(node: &Node, view: &View, snapshot: &Snapshot) {
    let mut misses = false;
    for member in view.members.iter().filter(|member| !member.is_me) {
        if let Some(position) = number_of(snapshot, view, &member.info.node_id, POSITION) {
            node.replicator.heard_position(&member.info.node_id, member.info.generation, position);
        }
        misses |= number_of(snapshot, view, &member.info.node_id, MISSES) == Some(1);
    }
    node.peers.others_miss(misses);
}

/// Returns a test of whether the member with a node id is isolated.
pub(super) fn is_isolated<'a>(snapshot: &'a Snapshot, view: &'a View) -> impl Fn(&str) -> bool + 'a {
    move |node_id| number_of(snapshot, view, node_id, ISOLATED) == Some(1)
}

/// Tells of a member's node id whether that has no quorum.
pub(super) fn is_in_minority<'a>(snapshot: &'a Snapshot, view: &'a View) -> impl Fn(&str) -> bool + 'a {
    move |node_id| number_of(snapshot, view, node_id, MINORITY) == Some(1)
}
