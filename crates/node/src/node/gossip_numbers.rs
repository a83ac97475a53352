//! The small numbers that nodes publish in gossip.

use kv_net::cluster::{GossipHandle, GossipPeer, GossipState, View, Vote, Voters};

use super::Node;

/// Minimum time between two publications of the position, in milliseconds.
const POSITION_EVERY_MS: u64 = 1_000;

/// Gossip key: the number of the node's last batch.
const POSITION: &str = "position";

/// Gossip key: 1 while the host is isolated.
pub(super) const ISOLATED: &str = "apart";

/// Gossip key: 1 while a ready member has no quorum. A joining node that sees only such members waits.
const MINORITY: &str = "minority";

/// Gossip key: 1 while the node misses a default voter. A new host has no other way to learn that one is away.
const MISSES: &str = "misses";

/// The number that the view's generation of `node_id` publishes under `name`.
pub(super) fn number_of(gossip_state: &GossipState, view: &View, node_id: &str, name: &str) -> Option<u64> {
    peer_of(gossip_state, view, node_id)?.numbers.get(name).copied()
}

fn peer_of<'a>(gossip_state: &'a GossipState, view: &View, node_id: &str) -> Option<&'a GossipPeer> {
    let member = view.member(node_id)?;
    gossip_state.peers.iter().find(|s| s.info.generation == member.info.generation && s.info.node_id == node_id)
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
    /// Publishes the changed numbers, the position at most once a second. `minority`: this member has no quorum.
    pub(super) async fn publish(&mut self, node: &Node, gossip: &dyn GossipHandle, view: &View, minority: bool) {
        let isolated = node.segment.table().is_isolated();
        for (name, is_so, published) in [
            (MINORITY, minority, &mut self.minority),
            (MISSES, view.misses_anyone(), &mut self.misses),
            (ISOLATED, isolated, &mut self.isolated),
        ] {
            if is_so != *published {
                *published = is_so;
                gossip.set_number(name, is_so.into()).await;
            }
        }
        let (position, now) = (node.replicator.position(), node.now_ms());
        if position != self.position && now >= self.at_ms + POSITION_EVERY_MS {
            (self.position, self.at_ms) = (position, now);
            gossip.set_number(POSITION, position).await;
        }
    }

    /// Keeps and publishes this node's vote if it has changed. The caller must first apply the view that follows from it.
    pub(super) fn publish_vote(&mut self, node: &Node, gossip: &dyn GossipHandle, vote: Vote) {
        if vote == self.vote {
            return;
        }
        if vote.number != 0 && vote.rank() != self.vote.rank() {
            tracing::info!(number = vote.number, voters = ?vote.voters, "new voter set");
        }
        if !*node.leaving.borrow() {
            let (kept, text) = (&node.segment.annex().vote, vote.to_string());
            let is_agreed = vote.number != 0 && !node.peers.view().me().info.client;
            _ = kept.set(if is_agreed { &text } else { "" });
        }
        gossip.set_vote(vote.clone());
        self.vote = vote;
    }
}

/// Reads the peers' batch positions, and whether any peer misses a default voter.
pub(super) fn read_numbers(node: &Node, view: &View, gossip_state: &GossipState) {
    let mut misses = false;
    for member in view.members.iter().filter(|member| !member.is_me) {
        if let Some(position) = number_of(gossip_state, view, &member.info.node_id, POSITION) {
            node.replicator.heard_position(&member.info.node_id, member.info.generation, position);
        }
        misses |= number_of(gossip_state, view, &member.info.node_id, MISSES) == Some(1);
    }
    node.peers.others_miss(misses);
}

/// Returns a test for whether a member reports that it is isolated.
pub(super) fn is_isolated<'a>(gossip_state: &'a GossipState, view: &'a View) -> impl Fn(&str) -> bool + 'a {
    move |node_id| number_of(gossip_state, view, node_id, ISOLATED) == Some(1)
}

/// Returns a test for whether a member reports that it has no quorum.
pub(super) fn is_in_minority<'a>(gossip_state: &'a GossipState, view: &'a View) -> impl Fn(&str) -> bool + 'a {
    move |node_id| number_of(gossip_state, view, node_id, MINORITY) == Some(1)
}

/// Whether a member has default voters that this node does not know, and no quorum of them in this view. A member
/// reports no minority before it is ready. `failover` is `ephpm_kv.two_host_failover`.
pub(super) fn is_outvoted(gossip_state: &GossipState, view: &View, node_id: &str, failover: bool) -> bool {
    let is_present = |voter: &str| view.member(voter).is_some();
    let is_unknown = |voter: &String| !is_present(voter) && !view.voters.any(|known| known == voter);
    let vote = peer_of(gossip_state, view, node_id).and_then(|peer| peer.vote.as_ref());
    vote.filter(|vote| vote.number == 0 && vote.voters.iter().any(is_unknown)).is_some_and(|vote| {
        let voters: Voters = vote.voters.iter().cloned().chain([node_id.to_owned()]).collect();
        !(if failover { voters.with_failover(is_present) } else { voters }).is_quorum(is_present)
    })
}
