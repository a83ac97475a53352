//! Computes the view from gossip and pings: the members, whether this node has joined, and whether it has a quorum.
//!
//! This module does no I/O and reads no clock. Times are milliseconds of any monotonic clock that the caller chooses.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;

use kv_store::config::testing_number;

use super::election::Election;
use super::gossip_peer::{GossipPeer, GossipState, NodeInfo, Phase};
use super::quorum::Voters;
use super::vote::Voter;
use crate::wire::hello::{is_compatible, protocol, way_up};

mod capacity;
mod voters;

/// The name of a number in gossip: 1 if the node's `ephpm_kv.copy_all_max` is set.
pub const BOUNDS_COPIES: &str = "bounds";

/// The name of a number in gossip: 1 if the node leaves without having handed over all of its slots.
pub const ABANDONS_SLOTS: &str = "abandons";

/// A member that is gone is remembered this long after it was last alive.
pub const REMEMBER_MS: u64 = 10 * 60 * 1000;

/// [`REMEMBER_MS`], unless a test overrides it.
pub fn remember_ms() -> u64 {
    testing_number("EPHPM_KV_TEST_REMEMBER_MS").unwrap_or(REMEMBER_MS)
}

/// An earlier node with this node's id may be dead although gossip still reports it live. If gossip reports it live for
/// this long, it is a real duplicate.
const NAMESAKE_TIMEOUT_MS: u64 = 2_000;

/// One member of a view.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Member {
    /// Its identity.
    pub info: NodeInfo,
    /// Its phase.
    pub phase: Phase,
    /// It is this node.
    pub is_me: bool,
}

impl Member {
    /// Whether its phase is [`Phase::Ready`].
    pub fn is_ready(&self) -> bool {
        self.phase == Phase::Ready
    }
}

/// What a member that has left has done with its slots.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Departure {
    /// Their next owners have all writes, as far as this node knows.
    HandedOver,
    /// See [`ABANDONS_SLOTS`].
    Abandoned,
}

/// A node whose protocol this node does not speak. `Display` tells the operator what to do.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{node_id} is live and speaks protocol {theirs}, {} here: {}", protocol(), way_up(*theirs))]
pub struct Incompatible {
    node_id: String,
    theirs: u16,
    /// It is a ready member. While it lives, this node neither joins nor takes the lease: a key could have two owners.
    pub may_own: bool,
}

/// The nodes that this node considers alive. Two of its views with the same epoch are equal.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct View {
    /// Raised by one with each change; local to this node and its run, starting at 1.
    pub epoch: u64,
    /// Sorted by node id; this node included.
    pub members: Vec<Member>,
    me: Member,
    /// The nodes that count for the quorum, in the view or not.
    pub voters: Voters,
    /// The voters and the members that have ended their leave.
    pub left: BTreeMap<Voter, Departure>,
    /// A member or a voter has a bound on the hosts that get all keys.
    pub bounds_copies: bool,
    /// Members that do not know this node's latest voter set. This node does not vouch for them.
    pub outdated: BTreeSet<String>,
    /// See [`View::misses_anyone`].
    anyone_away: bool,
    /// This node has seen another member alive since its start, or has no seed to join. For a member, a ready client
    /// counts too, unless it knows several voters.
    pub joined: bool,
    /// This node has joined, is not refused, and has a quorum of the voters in its view. The lease requires this.
    pub quorum: bool,
    /// Why this node must not take part: another node has its id and was there first, or the cluster is full.
    pub refused: Option<String>,
    /// A live node that is in no view because of its protocol. One that may own slots comes first.
    pub incompatible: Option<Incompatible>,
}

impl View {
    /// The members that may own slots: ready, not clients. A refused node is not among them.
    pub fn owners_eligible(&self) -> Vec<&Member> {
        let may_own = |member: &&Member| member.is_ready() && !(member.is_me && self.refused.is_some());
        self.without_clients().filter(may_own).collect()
    }

    /// The nodes that are not clients, which may include this one.
    pub fn without_clients(&self) -> impl Iterator<Item = &Member> {
        self.members.iter().filter(|member| !member.info.client)
    }

    /// The other nodes, with the clients.
    pub fn others(&self) -> impl Iterator<Item = &Member> + Clone {
        self.members.iter().filter(|member| !member.is_me)
    }

    /// The other nodes, without the clients.
    pub fn other_members(&self) -> impl Iterator<Item = &Member> + Clone {
        self.others().filter(|member| !member.info.client)
    }

    /// This node.
    pub fn me(&self) -> &Member {
        &self.me
    }

    /// Whether a write to `slot` is confirmed if this node and the members that match `has_it` have it.
    pub fn confirms(&self, slot: u16, has_it: impl Fn(&str) -> bool) -> bool {
        // A leaving voter would take its copy with it.
        let is_ready = |node_id: &str| self.member(node_id).is_some_and(Member::is_ready);
        self.voters.confirm(slot, |node_id| self.is_me(node_id) || has_it(node_id), is_ready)
    }

    /// Whether this node and the members that match `pick` are a quorum of the voters.
    pub fn has_quorum_with(&self, pick: impl Fn(&str) -> bool) -> bool {
        self.voters.is_quorum(|node_id| self.is_me(node_id) || pick(node_id))
    }

    /// Whether `node_id` is this node's.
    pub fn is_me(&self, node_id: &str) -> bool {
        self.me.info.node_id == node_id
    }

    /// Whether a member that was ready is out of the view and may return.
    pub fn misses_anyone(&self) -> bool {
        self.anyone_away
    }

    /// Whether a node with this id is in the view.
    pub fn has(&self, node_id: &str) -> bool {
        self.member(node_id).is_some()
    }

    /// Whether `node_id` is in the view, and runs on the segment `origin`.
    pub fn has_segment(&self, node_id: &str, origin: u64) -> bool {
        self.member(node_id).is_some_and(|member| member.info.origin == origin)
    }

    /// The generation of `node_id`. `None`: it is not in the view.
    pub fn generation_of(&self, node_id: &str) -> Option<u64> {
        Some(self.member(node_id)?.info.generation)
    }

    /// The member with this node id.
    pub fn member(&self, node_id: &str) -> Option<&Member> {
        let index = self.members.binary_search_by(|member| member.info.node_id.as_str().cmp(node_id)).ok()?;
        self.members.get(index)
    }
}

#[derive(PartialEq)]
enum Liveness {
    /// Gossip reports it live.
    Live,
    /// Gossip reports it dead, and no ping has failed since.
    Suspect,
    /// A ping failed after gossip reported it dead.
    Dead,
}

struct KnownNode {
    peer: GossipPeer,
    /// Its name in a voter set.
    voter: Voter,
    liveness: Liveness,
    last_heard_ms: u64,
    /// It is a member that was seen ready, in this run or an earlier one.
    was_ready: bool,
}

impl KnownNode {
    fn in_view(&self) -> bool {
        self.liveness != Liveness::Dead
    }

    /// Whether it is out of the view without a graceful leave, and may return with copies of keys.
    fn is_away(&self) -> bool {
        self.was_ready && !self.in_view() && !self.peer.phase.leaves()
    }
}

/// A duplicate: another live node with this node's id.
struct Namesake {
    /// It had the id before this node. This is decided at first sight, because both nodes' phases change later.
    precedes: bool,
    since_ms: u64,
}

/// The state behind the view.
pub struct Membership {
    me: NodeInfo,
    phase: Phase,
    joined: bool,
    /// A peer has named several voters. They may be alive behind a partition, so this node must not found a cluster
    /// with a client. This stays set, because the client forgets them.
    heard_of_voters: bool,
    known: BTreeMap<String, KnownNode>,
    namesakes: BTreeMap<SocketAddr, Namesake>,
    view: Option<Arc<View>>,
    remember_ms: u64,
    /// See [`Membership::set_in_sync`].
    in_sync_ms: Option<u64>,
    /// See [`Membership::set_resending`].
    is_resending: bool,
    /// See [`Membership::set_provisional`].
    is_provisional: bool,
    election: Election,
    incompatible: Option<Incompatible>,
    started_ms: Option<u64>,
    nodes_max: usize,
    /// The cluster has no room for this node.
    is_surplus: bool,
}

impl Membership {
    /// Starts with only this node, joining. `seeds_others`: the seeds include another node (see
    /// [`names_others`](super::names_others)).
    pub fn new(me: NodeInfo, seeds_others: bool) -> Self {
        Self {
            me,
            phase: Phase::Joining,
            joined: !seeds_others,
            heard_of_voters: false,
            known: BTreeMap::new(),
            namesakes: BTreeMap::new(),
            view: None,
            remember_ms: remember_ms(),
            in_sync_ms: None,
            is_resending: false,
            is_provisional: false,
            election: Election::default(),
            incompatible: None,
            started_ms: None,
            nodes_max: capacity::nodes_max(),
            is_surplus: false,
        }
    }

    /// Sets the time up to which this node has all keys of the ready members, judged by their replies. `None`: it lacks
    /// some.
    pub fn set_in_sync(&mut self, as_of_ms: Option<u64>) {
        self.in_sync_ms = as_of_ms;
    }

    /// While this node resends the keys of new slots, it does not vote: a new voter may still lack them.
    pub fn set_resending(&mut self, is_resending: bool) {
        self.is_resending = is_resending;
    }

    /// Sets whether this node holds slots that it took over without a quorum. It may lack their confirmed writes, and
    /// so may a quorum of the next voter set. So it holds ballots up while it can pull from a quorum of this set.
    pub fn set_provisional(&mut self, is_provisional: bool) {
        self.is_provisional = is_provisional;
    }

    /// Applies a gossip state.
    pub fn observe(&mut self, gossip_state: &GossipState, now_ms: u64) {
        self.joined |= gossip_state.seeds_are_me;
        self.observe_namesakes(&gossip_state.namesakes, now_ms);
        let others = gossip_state.peers.iter().filter(|peer| peer.info.node_id != self.me.node_id);
        let (compatible, incompatible): (Vec<&GossipPeer>, _) =
            others.partition(|peer| is_compatible(peer.info.protocol));
        let incompatible = incompatible.iter().filter(|peer| peer.live).map(|peer| Incompatible {
            node_id: peer.info.node_id.clone(),
            theirs: peer.info.protocol,
            may_own: peer.phase == Phase::Ready && !peer.info.client,
        });
        self.incompatible = incompatible.max_by_key(|it| it.may_own);
        let surplus = self.surplus(gossip_state);
        self.is_surplus = surplus.contains(&self.me.node_id);
        self.known.retain(|node_id, _| !surplus.contains(node_id));
        let mut by_id: BTreeMap<&str, Vec<_>> = BTreeMap::new();
        for peer in compatible.into_iter().filter(|peer| !surplus.contains(&peer.info.node_id)) {
            by_id.entry(&peer.info.node_id).or_default().push(peer);
        }
        // A node that is missing from the gossip state is not live either.
        for known in self.known.values_mut() {
            known.peer.live = false;
        }
        self.heard_of_voters |= gossip_state.peers.iter().any(|peer| peer.live && peer.vote.voters.len() > 1);
        for (node_id, peers) in by_id {
            let Some(chosen) = choose(self.known.get(node_id), &peers) else { continue };
            // Many scripts can start together, so a client that has not joined is no evidence of a cluster.
            let may_found = chosen.phase == Phase::Ready && !self.me.client && !self.heard_of_voters;
            self.joined |= chosen.live && (!chosen.info.client || may_found);
            let known = self.known.entry(node_id.to_owned()).or_insert_with(|| KnownNode {
                peer: chosen.clone(),
                voter: chosen.info.voter(),
                liveness: Liveness::Live,
                last_heard_ms: now_ms,
                was_ready: false,
            });
            let moved = known.peer.info.address != chosen.info.address;
            if moved && known.in_view() && !known.peer.phase.leaves() {
                tracing::warn!(node_id, from = %known.peer.info.address, to = %chosen.info.address, "a member has changed its address");
            }
            known.was_ready = !chosen.info.client && (known.was_ready || chosen.phase == Phase::Ready);
            known.peer = chosen.clone();
            known.voter = chosen.info.voter();
        }
        for known in self.known.values_mut() {
            if known.peer.live {
                known.liveness = Liveness::Live;
                known.last_heard_ms = now_ms;
            } else if known.liveness == Liveness::Live {
                known.liveness = Liveness::Suspect;
            }
        }
        self.known.retain(|_, known| known.in_view() || now_ms.saturating_sub(known.last_heard_ms) < self.remember_ms);
    }

    fn observe_namesakes(&mut self, peers: &[GossipPeer], now_ms: u64) {
        // A peer with this node's address or segment is its previous generation, which gossip still reports live.
        let is_other = |s: &&GossipPeer| {
            s.live && !s.phase.leaves() && s.info.address != self.me.address && s.info.origin != self.me.origin
        };
        let mut before = std::mem::take(&mut self.namesakes);
        for peer in peers.iter().filter(is_other) {
            let address = peer.info.address;
            let namesake = before.remove(&address).unwrap_or_else(|| {
                let precedes = seniority(peer.phase, &peer.info) < seniority(self.phase, &self.me);
                tracing::error!(node_id = %self.me.node_id, %address, stays = !precedes,
                    "another node has this node's id (ephpm_kv.node_id)");
                Namesake { precedes, since_ms: now_ms }
            });
            self.namesakes.insert(address, namesake);
        }
    }

    /// Records the result of a TCP ping, or that a connection was made (`ok`) or lost. A failure counts only after
    /// gossip reported the node dead, so report only failed pings that began after [`Self::suspects`] listed it.
    pub fn ping(&mut self, node_id: &str, ok: bool, now_ms: u64) {
        let Some(known) = self.known.get_mut(node_id) else { return };
        if ok {
            known.last_heard_ms = now_ms;
        }
        if known.liveness != Liveness::Live {
            known.liveness = if ok { Liveness::Suspect } else { Liveness::Dead };
        }
    }

    /// The nodes to ping now: members that gossip reports dead. Such a member stays in the view until a ping fails.
    /// Only gossip can judge a node with this node's id, because that node would refuse the connection.
    pub fn suspects(&self) -> Vec<NodeInfo> {
        let silent = self.known.values().filter(|known| known.liveness == Liveness::Suspect);
        silent.map(|known| known.peer.info.clone()).collect()
    }

    /// The dead members that are still remembered. If TCP reaches one and gossip does not, a ping restores it.
    pub fn lost(&self) -> Vec<NodeInfo> {
        let dead = self.known.values().filter(|known| known.is_away());
        dead.map(|known| known.peer.info.clone()).collect()
    }

    /// The remembered nodes that are out of the view.
    pub fn out_of_view(&self) -> impl Iterator<Item = &GossipPeer> {
        self.known.values().filter(|known| !known.in_view()).map(|known| &known.peer)
    }

    /// The phase in which another node was last seen, also if it has left the view.
    pub fn last_phase(&self, node_id: &str) -> Option<Phase> {
        self.known.get(node_id).map(|known| known.peer.phase)
    }

    /// Sets this node's own phase.
    pub fn set_phase(&mut self, phase: Phase) {
        self.phase = phase;
    }

    /// The view of this moment. Its epoch is new only when it differs from the last one.
    pub fn view(&mut self, now_ms: u64) -> Arc<View> {
        let refused = self.refused(now_ms);
        let me = Member { info: self.me.clone(), phase: self.phase, is_me: true };
        let others = self.known.values().filter(|known| known.in_view());
        let mut members: Vec<_> = others
            .map(|known| Member { info: known.peer.info.clone(), phase: known.peer.phase, is_me: false })
            .collect();
        members.push(me.clone());
        members.sort_by(|a, b| a.info.node_id.cmp(&b.info.node_id));
        let voters = self.voters();
        let remembered = |known: &KnownNode| now_ms.saturating_sub(known.last_heard_ms) < self.remember_ms;
        let mut view = View {
            epoch: self.view.as_ref().map_or(1, |last| last.epoch),
            members,
            me,
            quorum: self.joined && refused.is_none() && self.sees_quorum(&voters),
            voters,
            left: self.left(),
            bounds_copies: self.counted().any(|known| known.peer.numbers.contains_key(BOUNDS_COPIES)),
            outdated: self.outdated(),
            anyone_away: self.known.values().any(|known| known.is_away() && remembered(known)),
            joined: self.joined,
            refused,
            incompatible: self.incompatible.clone(),
        };
        if self.view.as_deref().is_some_and(|last| *last != view) {
            view.epoch += 1;
        }
        self.view.insert(Arc::new(view)).clone()
    }

    fn refused(&self, now_ms: u64) -> Option<String> {
        for (address, namesake) in &self.namesakes {
            if namesake.precedes && now_ms.saturating_sub(namesake.since_ms) > NAMESAKE_TIMEOUT_MS {
                return Some(format!(
                    "node id \"{}\" is already that of the node at {}: ephpm_kv.node_id must differ between hosts",
                    self.me.node_id, address
                ));
            }
        }
        let most = self.nodes_max;
        self.is_surplus.then(|| format!("the cluster is full with {most} hosts: this host joins when another has left"))
    }
}

/// Chooses among the gossip peers that share a node id. A node that changed its address looks like a duplicate at
/// first. So the peer in the view stays until it is dead; `observe_namesakes` decides the same way on that peer.
/// `None`: there is nothing to record, for example because the node was never seen live.
fn choose<'a>(known: Option<&KnownNode>, peers: &[&'a GossipPeer]) -> Option<&'a GossipPeer> {
    let incumbent = known.and_then(|known| peers.iter().find(|s| s.info.address == known.peer.info.address));
    // web1 reboots with its clock set back, and is then cut off. Of its two silent generations, gossip reports the one
    // before the reboot. That would bring an old vote back, and the living voter would count as replaced.
    let is_known = |peer: &GossipPeer| known.is_some_and(|it| it.peer.info.generation == peer.info.generation);
    let incumbent = incumbent.filter(|peer| peer.live || is_known(peer));
    if known.is_some_and(KnownNode::in_view) || incumbent.is_some_and(|peer| peer.live) {
        return incumbent.copied();
    }
    let live = peers.iter().filter(|peer| peer.live);
    let first = live.min_by_key(|peer| seniority(peer.phase, &peer.info));
    first.or(incumbent).copied()
}

/// Of two nodes with one id, the lower one keeps it. Clocks can differ by minutes, so start times decide only if both
/// nodes are ready or neither is.
fn seniority(phase: Phase, info: &NodeInfo) -> (bool, u64, SocketAddr) {
    (phase != Phase::Ready, info.generation, info.address)
}

#[cfg(test)]
mod tests;
