//! The small numbers that nodes publish in gossip.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering::Relaxed;

use kv_net::cluster::{BOUNDS_COPIES, GossipHandle, GossipPeer, GossipState, Member, NodeInfo, Phase, View, Vote};
use kv_store::config::COPY_ALL_AUTO;
use kv_store::record::{Stamp, Term};
use kv_store::segment::annex::AbsenceWords;

use super::Node;
use crate::peers::Reported;

/// Minimum time between two publications of the position, in milliseconds.
const POSITION_EVERY_MS: u64 = 1_000;

/// Gossip key: the number of the node's last batch.
const POSITION: &str = "position";

/// Gossip key: the node's position at its latest promise. These batches have all that the old voter set confirmed alone.
pub const PROMISED_AT: &str = "promised.at";

/// Gossip key: 1 while a ready member has no quorum. A joining node that sees only such members waits.
pub const MINORITY: &str = "minority";

/// Gossip key: the [`kv_store::segment::annex::Annex::heard_at`] of a ready or leaving node that hears no quorum.
const HEARD_AT: &str = "heard";

/// Gossip key: 1 while the node misses a member. A new host has no other way to learn that one is away.
const MISSES: &str = "misses";

/// Gossip key: a member's [`kv_store::segment::annex::Annex::program`].
const PROGRAM: &str = "program";

/// Gossip key: the number of the host's keys.
pub const KEYS: &str = "keys";

/// Gossip keys: the members that have just been slow, and those that keep failing. Each is a [`Named`].
const SUSPECTS: &str = "health.suspects";
pub const COMPLAINS_OF: &str = "health.complains";

/// Gossip key: an ejected or leaving member has given up all slots whose term is below this number.
pub const RELEASED: &str = "released";

/// Gossip key: 1 from the moment at which the host stops. The node may be ready for a little longer.
pub const STOPS: &str = "stops";

/// Gossip key: 1 if the node leaves for another node of its host, as at a reload, or with undelivered shares.
pub const RETURNS: &str = "returns";

/// Gossip keys: the words of [`crate::absences::Absences`].
const ABSENT: [[&str; 5]; 4] = [
    ["absent.0", "synced.0", "age.0", "floor.0", "origin.0"],
    ["absent.1", "synced.1", "age.1", "floor.1", "origin.1"],
    ["absent.2", "synced.2", "age.2", "floor.2", "origin.2"],
    ["absent.3", "synced.3", "age.3", "floor.3", "origin.3"],
];

/// Up to four members, as one number for gossip. Each is a hash of 16 bits.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Named(pub u64);

impl Named {
    pub fn of<'a>(members: impl Iterator<Item = &'a NodeInfo>) -> Self {
        Self(members.take(4).fold(0, |all, member| all << 16 | Self::hash(member)))
    }

    pub fn contains(self, member: &NodeInfo) -> bool {
        (0..4).any(|at| self.0 >> (16 * at) & 0xffff == Self::hash(member))
    }

    fn is_full(self) -> bool {
        self.0 >> 48 != 0
    }

    fn hash(member: &NodeInfo) -> u64 {
        (member.origin % 0xffff) + 1
    }
}

/// The number that `member` publishes under `name`.
pub fn number_of(gossip_state: &GossipState, member: &Member, name: &str) -> Option<u64> {
    peer_of(gossip_state, member)?.numbers.get(name).copied()
}

/// What this generation of `member` publishes.
pub fn peer_of<'a>(gossip_state: &'a GossipState, Member { info, .. }: &Member) -> Option<&'a GossipPeer> {
    let first = gossip_state.peers.partition_point(|peer| peer.info.node_id < info.node_id);
    let mut named = gossip_state.peers[first..].iter().take_while(|peer| peer.info.node_id == info.node_id);
    named.find(|peer| peer.info.generation == info.generation)
}

/// The [words](crate::absences::Absences::to_words) that `peer` publishes.
pub fn absent_words(peer: &GossipPeer) -> impl Iterator<Item = AbsenceWords> {
    let number = |name: &str| peer.numbers.get(name).copied();
    ABSENT.iter().map_while(move |names| number(names[0]).map(|_| names.map(|name| number(name).unwrap_or(0))))
}

/// The numbers that this node has published. One that it has not published counts as 0.
pub struct PublishedNumbers<'a> {
    node: &'a Node,
    gossip: &'a dyn GossipHandle,
    numbers: BTreeMap<&'static str, u64>,
    at_ms: u64,
    vote: Vote,
}

impl<'a> PublishedNumbers<'a> {
    pub fn new(node: &'a Node, gossip: &'a dyn GossipHandle) -> Self {
        Self { node, gossip, numbers: BTreeMap::new(), at_ms: 0, vote: Vote::default() }
    }

    /// Returns whether the number has changed.
    async fn set(&mut self, name: &'static str, value: u64) -> bool {
        let has_changed = self.numbers.insert(name, value).unwrap_or(0) != value;
        if has_changed {
            self.gossip.set_number(name, value).await;
        }
        has_changed
    }

    /// Publishes the changed numbers, the position at most once a second. `minority`: this member has no quorum.
    pub async fn publish(&mut self, view: &View, minority: bool) {
        let node = self.node;
        self.set(MINORITY, minority.into()).await;
        self.set(MISSES, view.misses_anyone().into()).await;
        self.set(BOUNDS_COPIES, (node.config.copy_all_max != COPY_ALL_AUTO).into()).await;
        if !node.me.client {
            self.set(PROGRAM, node.annex().program.load(Relaxed)).await;
        }
        let now = node.now_ms();
        if now >= self.at_ms + POSITION_EVERY_MS && self.set(POSITION, node.replicator.position()).await {
            self.at_ms = now;
            self.set(KEYS, node.store.stats().entries).await;
        }
    }

    /// Publishes the absent hosts, and since when they may lack this host's writes. Call it before
    /// [`Self::publish_vote`], which may announce a failover.
    pub async fn publish_absences(&mut self) {
        let node = self.node;
        let is_unheard = node.state().phase() != Phase::Joining && !node.hears_quorum();
        self.set(HEARD_AT, if is_unheard { node.annex().heard_at.get().to_bits() } else { 0 }).await;
        for (name, word) in ABSENT.into_iter().flatten().zip(node.annex().absent.get().into_iter().flatten()) {
            self.set(name, word).await;
        }
    }

    /// Publishes this node's judgement of the other members.
    pub async fn publish_complaints(&mut self, suspects: Named, accused: Named) {
        let has_changed = self.set(SUSPECTS, suspects.0).await | self.set(COMPLAINS_OF, accused.0).await;
        // With so many suspects the network is slow, and more gossip would slow it further.
        if has_changed && !suspects.is_full() {
            self.gossip.hurry();
        }
    }

    /// Publishes that this node has given up all slots up to a `term`, or that it may own slots again.
    pub async fn publish_release(&mut self, term: Option<Term>) {
        self.set(RELEASED, term.map_or(0, |term| term.to_bits() + 1)).await;
    }

    /// Publishes [`PROMISED_AT`] if `vote` has a new promise. Call it before [`Self::publish_vote`].
    pub async fn publish_promised_position(&mut self, vote: &Vote) {
        if vote.promised.is_some() && (vote.number, &vote.promised) != (self.vote.number, &self.vote.promised) {
            self.set(PROMISED_AT, self.node.replicator.spread_position()).await;
        }
    }

    /// Publishes this node's vote if it has changed. The caller must first apply the view that follows from it.
    pub fn publish_vote(&mut self, vote: Vote) {
        if vote == self.vote {
            return;
        }
        if vote.number != 0 && vote.rank() != self.vote.rank() {
            tracing::info!(number = vote.number, voters = ?vote.voters, "new voter set");
        }
        self.gossip.set_vote(vote.clone());
        self.vote = vote;
    }
}

/// Passes the peers' numbers to the node's parts.
pub fn read_numbers(node: &Node, view: &View, gossip_state: &GossipState) {
    let annex = node.annex();
    let program = annex.program.load(Relaxed);
    let mut has_twin = false;
    let mut reported = Reported::default();
    let mut suspects = Vec::new();
    for member in view.others() {
        let peer = peer_of(gossip_state, member);
        let number = |name: &str| peer?.numbers.get(name).copied();
        if let Some(position) = number(POSITION) {
            node.replicator.heard_position(&member.info.node_id, member.info.generation, position);
        }
        // A host that starts behind a partition must deliver what the cluster may lack of the copies that it pulls.
        if let Some(heard_at) = number(HEARD_AT).filter(|_| annex.heard_at.get() == Stamp::NONE) {
            annex.heard_at.set(Stamp::from_bits(heard_at));
        }
        has_twin |= number(PROGRAM) == Some(program);
        reported.is_anyone_away |= number(MISSES) == Some(1);
        if let Some(above @ 1..) = number(RELEASED) {
            reported.released.insert(member.info.node_id.clone(), Term::from_bits(above - 1));
        }
        suspects.extend(number(SUSPECTS).filter(|named| *named != 0).map(Named));
    }
    annex.program_of_member.store(if has_twin { program } else { 0 }, Relaxed);
    suspects.dedup();
    let suspects = view.members.iter().filter(|member| suspects.iter().any(|named| named.contains(&member.info)));
    reported.suspects = suspects.map(|member| member.info.node_id.clone()).collect();
    node.peers.set_reported(reported);
}
