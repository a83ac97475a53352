//! Computes the view from gossip and pings: the members, whether this node has joined, and whether it has a quorum. It
//! does no I/O and reads no clock. Times are milliseconds of the caller's monotonic clock.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;

use super::election::{Election, ON_ITS_WAY_MS};
use super::peer::{GossipPeer, NodeInfo, Phase, Snapshot};
use super::quorum::Voters;
use crate::config::testing_number;

mod voters;

/// A member that is gone is remembered this long after it was last alive.
pub const REMEMBER_MS: u64 = 10 * 60 * 1000;

/// [`REMEMBER_MS`], unless a test overrides it.
pub fn remember_ms() -> u64 {
    testing_number("EPHPM_KV_TEST_REMEMBER_MS").unwrap_or(REMEMBER_MS)
}

/// An earlier node with this node's id may be dead while gossip still reports it live. After this time it really is
/// live.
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
    /// When gossip or a ping last said that it lives (the caller's clock). A change makes no new epoch.
    pub last_heard_ms: u64,
}

/// The live nodes. Two views of one node with the same epoch differ in `last_heard_ms` at most.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct View {
    /// Raised by one with each change; local to this node and its run, starting at 1.
    pub epoch: u64,
    /// Sorted by node id; this node included.
    pub members: Vec<Member>,
    /// The nodes that count for the quorum, in the view or not.
    pub voters: Voters,
    /// Members that do not know this node's latest voter set. This node does not vouch for them.
    pub outdated: BTreeSet<String>,
    /// See [`View::misses_anyone`].
    anyone_away: bool,
    /// Another node that may own slots (for a member also: a client that has joined) has been seen alive since the
    /// start, or no other seed is configured.
    pub joined: bool,
    /// This side may hold the lease: joined, and more than half of the voters are alive here, or
    /// exactly half with the lowest node id among them.
    pub quorum: bool,
    /// Why this node must not take part: another node has its id and was there first.
    pub refused: Option<String>,
}

impl View {
    /// The members that may own slots: ready, not clients. A refused node is not among them.
    pub fn owners_eligible(&self) -> Vec<&Member> {
        let may_own = |member: &&Member| {
            member.phase == Phase::Ready && !member.info.client && !(member.is_me && self.refused.is_some())
        };
        self.members.iter().filter(may_own).collect()
    }

    /// This node.
    pub fn me(&self) -> &Member {
        self.members.iter().find(|member| member.is_me).expect("a view holds its own node")
    }

    /// Whether `node_id` is this node's.
    pub fn is_me(&self, node_id: &str) -> bool {
        self.me().info.node_id == node_id
    }

    /// Whether a default voter is out of the view and may return.
    pub fn misses_anyone(&self) -> bool {
        self.anyone_away
    }

    /// The member with this node id.
    pub fn member(&self, node_id: &str) -> Option<&Member> {
        let index = self.members.binary_search_by(|member| member.info.node_id.as_str().cmp(node_id)).ok()?;
        self.members.get(index)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Liveness {
    /// Gossip says that it lives.
    Live,
    /// Gossip says that it is dead, no ping has failed since.
    Suspect,
    /// A ping failed after gossip's verdict.
    Dead,
}

#[derive(Debug)]
struct KnownNode {
    peer: GossipPeer,
    liveness: Liveness,
    last_heard_ms: u64,
    /// It is a voter while no set is agreed: it was ready or founded the cluster with this node, is no client, and has
    /// not left gracefully.
    default_voter: bool,
    /// When this node learned of its graceful leave.
    left_ms: Option<u64>,
}

impl KnownNode {
    fn in_view(&self) -> bool {
        self.liveness != Liveness::Dead
    }

    /// Updates the entry from the peer's gossip. `founding`: see [`Membership::is_founding`].
    fn learn(&mut self, peer: &GossipPeer, founding: bool) {
        self.default_voter = match peer.phase {
            _ if peer.info.client => false,
            Phase::Ready => true,
            // A default voter stays one over a restart.
            Phase::Joining => self.default_voter || founding,
            Phase::Leaving | Phase::Gone => self.default_voter,
        };
        self.peer = peer.clone();
    }
}

#[derive(Debug)]
struct Namesake {
    peer: GossipPeer,
    /// It was there before this node. Decided when it is first seen, since both sides' phases change later.
    precedes: bool,
    since_ms: u64,
    answered: bool,
}

/// The state behind the view.
#[derive(Debug)]
pub struct Membership {
    me: NodeInfo,
    phase: Phase,
    joined: bool,
    known: BTreeMap<String, KnownNode>,
    namesakes: BTreeMap<SocketAddr, Namesake>,
    view: Option<Arc<View>>,
    remember_ms: u64,
    /// As of when this node has all that the members own; `None`: it lacks something.
    in_sync_ms: Option<u64>,
    election: Election,
    started_ms: Option<u64>,
}

impl Membership {
    /// A membership that knows only this node, joining. `seeds_others`: the seeds name another node (see
    /// [`names_others`](super::names_others)).
    pub fn new(me: NodeInfo, seeds_others: bool) -> Self {
        Self {
            me,
            phase: Phase::Joining,
            joined: !seeds_others,
            known: BTreeMap::new(),
            namesakes: BTreeMap::new(),
            view: None,
            remember_ms: remember_ms(),
            in_sync_ms: None,
            election: Election::default(),
            started_ms: None,
        }
    }

    /// Sets the time up to which this node has all keys of the ready members, by their replies; `None`: it lacks some.
    pub fn set_in_sync(&mut self, as_of_ms: Option<u64>) {
        self.in_sync_ms = as_of_ms;
    }

    /// Updates the members from a gossip snapshot.
    pub fn observe(&mut self, snapshot: &Snapshot, now_ms: u64) {
        self.joined |= snapshot.seeds_are_me;
        self.observe_namesakes(&snapshot.namesakes, now_ms);
        let mut by_id: BTreeMap<&str, Vec<&GossipPeer>> = BTreeMap::new();
        for peer in snapshot.peers.iter().filter(|peer| peer.info.node_id != self.me.node_id) {
            by_id.entry(&peer.info.node_id).or_default().push(peer);
        }
        // Those gossip has forgotten, too, are not live.
        for known in self.known.values_mut() {
            known.peer.live = false;
        }
        let founding = self.is_founding(&by_id);
        for (node_id, peers) in by_id {
            let Some(chosen) = choose(self.known.get(node_id), &peers) else { continue };
            // A client that has not joined may be as lost as this node: scripts come in crowds.
            let knows_more = !chosen.info.client || chosen.phase == Phase::Ready && !self.me.client;
            self.joined |= chosen.live && knows_more;
            let known = self.known.entry(node_id.to_owned()).or_insert_with(|| KnownNode {
                peer: chosen.clone(),
                liveness: Liveness::Live,
                last_heard_ms: now_ms,
                default_voter: false,
                left_ms: None,
            });
            let moved = known.peer.info.address != chosen.info.address;
            if moved && known.in_view() {
                tracing::warn!(node_id, from = %known.peer.info.address, to = %chosen.info.address, "a member has changed its address");
            }
            known.learn(chosen, founding);
        }
        for known in self.known.values_mut() {
            let leaves = known.peer.phase.leaves();
            known.left_ms = known.left_ms.filter(|_| leaves).or(leaves.then_some(now_ms));
            if known.peer.live {
                known.liveness = Liveness::Live;
                known.last_heard_ms = now_ms;
            } else if known.liveness == Liveness::Live {
                known.liveness = Liveness::Suspect;
            }
        }
        self.remove_leavers();
        let remember_ms = self.remember_ms;
        self.known.retain(|_, known| known.in_view() || now_ms.saturating_sub(known.last_heard_ms) < remember_ms);
    }

    /// Whether this node and those that it sees are about to become a cluster together: all of them count for its
    /// quorum, so that a cut before they are ready does not make several clusters of them. Where there is a cluster,
    /// only its members count: one that starts and fails again and again must not outvote them.
    fn is_founding(&self, peers: &BTreeMap<&str, Vec<&GossipPeer>>) -> bool {
        let is_ready = |peer: &GossipPeer| peer.phase == Phase::Ready && !peer.info.client;
        let seen = peers.values().flatten().copied();
        let mut all = seen.chain(self.known.values().map(|known| &known.peer));
        self.phase == Phase::Joining && !all.any(is_ready)
    }

    /// Removes default voters that have left gracefully, once this node has every write that they confirmed. A quorum
    /// with the leaver and one without it may be disjoint. So the leaver counts while another member is missing or has
    /// not answered since.
    fn remove_leavers(&mut self) {
        let left = |known: &KnownNode| known.peer.phase.leaves();
        let missing = |known: &KnownNode| known.default_voter && !known.in_view() && !left(known);
        let Some(in_sync_ms) = self.in_sync_ms.filter(|_| !self.known.values().any(missing)) else { return };
        let since = |left_ms: u64| in_sync_ms >= left_ms + ON_ITS_WAY_MS;
        let released = |known: &&mut KnownNode| left(known) && known.left_ms.is_some_and(since);
        self.known.values_mut().filter(released).for_each(|known| known.default_voter = false);
    }

    fn observe_namesakes(&mut self, peers: &[GossipPeer], now_ms: u64) {
        // With this node's address or segment it is the previous generation, which gossip still reports live.
        let is_other = |s: &&GossipPeer| s.live && s.info.address != self.me.address && s.info.origin != self.me.origin;
        let others: BTreeMap<SocketAddr, &GossipPeer> =
            peers.iter().filter(is_other).map(|peer| (peer.info.address, peer)).collect();
        self.namesakes.retain(|address, _| others.contains_key(address));
        for (address, peer) in others {
            if let Some(namesake) = self.namesakes.get_mut(&address) {
                namesake.peer = peer.clone();
                continue;
            }
            // Clocks differ by minutes, so boot times decide only between two that are equally far.
            let precedes = match (peer.phase == Phase::Ready, self.phase == Phase::Ready) {
                (true, false) => true,
                (false, true) => false,
                _ => (peer.info.generation, peer.info.address) < (self.me.generation, self.me.address),
            };
            tracing::error!(node_id = %self.me.node_id, %address, stays = !precedes,
                "another node has this node's id (ephpm_kv.node_id)");
            let namesake = Namesake { peer: peer.clone(), precedes, since_ms: now_ms, answered: false };
            self.namesakes.insert(address, namesake);
        }
    }

    /// Takes in the result of a TCP ping, or other news of a connection (made: ok, lost: not). Only a failure after
    /// gossip's verdict counts, so report failures of pings that were begun after [`Self::suspects`] named the node.
    /// For a namesake (this node's own id) `ok` means that it answered with its own origin.
    pub fn ping(&mut self, node_id: &str, ok: bool, now_ms: u64) {
        if node_id == self.me.node_id {
            for namesake in self.namesakes.values_mut() {
                namesake.answered |= ok;
            }
        } else if let Some(known) = self.known.get_mut(node_id) {
            if ok {
                known.last_heard_ms = now_ms;
                if known.liveness == Liveness::Dead {
                    known.liveness = Liveness::Suspect;
                }
            } else if known.liveness == Liveness::Suspect {
                known.liveness = Liveness::Dead;
            }
        }
    }

    /// Nodes to be pinged now: members that gossip calls dead while no ping has failed since (they stay members until
    /// one does), and earlier nodes with this node's id.
    pub fn suspects(&self) -> Vec<NodeInfo> {
        let silent = self.known.values().filter(|known| known.liveness == Liveness::Suspect);
        let namesakes = self.namesakes.values().filter(|namesake| namesake.precedes && !namesake.answered);
        silent.map(|known| &known.peer).chain(namesakes.map(|n| &n.peer)).map(|peer| peer.info.clone()).collect()
    }

    /// Members that are gone and remembered. A ping now and then brings one back that TCP reaches and gossip does not.
    pub fn lost(&self) -> Vec<NodeInfo> {
        let dead = self.known.values().filter(|known| known.liveness == Liveness::Dead && known.default_voter);
        dead.map(|known| known.peer.info.clone()).collect()
    }

    /// Whether a default voter is out of the view. It may return with copies of keys that were deleted since.
    pub fn anyone_away(&self, now_ms: u64) -> bool {
        let remembered = |known: &KnownNode| now_ms.saturating_sub(known.last_heard_ms) < self.remember_ms;
        self.known.values().any(|known| known.default_voter && !known.in_view() && remembered(known))
    }

    /// The segments of this node and of all that it knows, those included that are gone and remembered.
    pub fn origins(&self) -> BTreeSet<u64> {
        self.known.values().map(|known| known.peer.info.origin).chain([self.me.origin]).collect()
    }

    /// Sets this node's own phase.
    pub fn set_phase(&mut self, phase: Phase) {
        self.phase = phase;
    }

    /// The view of this moment. Its epoch is new only when it differs from the last one.
    pub fn view(&mut self, now_ms: u64) -> Arc<View> {
        let refused = self.refused(now_ms);
        let mut members: Vec<Member> = self.known.values().filter(|known| known.in_view()).map(member).collect();
        members.push(Member { info: self.me.clone(), phase: self.phase, is_me: true, last_heard_ms: now_ms });
        members.sort_by(|a, b| a.info.node_id.cmp(&b.info.node_id));
        let voters = self.voters(now_ms);
        let majority = voters.is_quorum(|node_id| members.iter().any(|member| member.info.node_id == node_id));
        let quorum = self.joined && refused.is_none() && majority;
        let (outdated, anyone_away) = (self.outdated(), self.anyone_away(now_ms));
        let mut view = View { epoch: 1, members, voters, outdated, anyone_away, joined: self.joined, quorum, refused };
        if let Some(last) = &self.view {
            view.epoch = last.epoch + u64::from(!same(last, &view));
        }
        self.view.insert(Arc::new(view)).clone()
    }

    fn refused(&self, now_ms: u64) -> Option<String> {
        let certain = |namesake: &&Namesake| {
            namesake.precedes && (namesake.answered || now_ms.saturating_sub(namesake.since_ms) > NAMESAKE_TIMEOUT_MS)
        };
        self.namesakes.values().find(certain).map(|namesake| {
            format!(
                "node id \"{}\" is already that of the node at {}: ephpm_kv.node_id must differ between hosts",
                self.me.node_id, namesake.peer.info.address
            )
        })
    }
}

/// Chooses the peer that stands for a node id. A node that changed its address looks like a second node with the same
/// id. So the one in the view stays until it is dead, as in `observe_namesakes`. `None`: no peer qualifies, for example
/// because none was ever live.
fn choose<'a>(known: Option<&KnownNode>, peers: &[&'a GossipPeer]) -> Option<&'a GossipPeer> {
    let seated = known.and_then(|known| peers.iter().find(|s| s.info.address == known.peer.info.address));
    if known.is_some_and(KnownNode::in_view) || seated.is_some_and(|peer| peer.live) {
        return seated.copied();
    }
    let live = peers.iter().filter(|peer| peer.live);
    let first = live.min_by_key(|peer| (peer.phase != Phase::Ready, peer.info.generation, peer.info.address));
    first.or(seated).copied()
}

fn member(known: &KnownNode) -> Member {
    Member { info: known.peer.info.clone(), phase: known.peer.phase, is_me: false, last_heard_ms: known.last_heard_ms }
}

fn same(a: &View, b: &View) -> bool {
    let alike = |a: &Member, b: &Member| *a == Member { last_heard_ms: a.last_heard_ms, ..b.clone() };
    (a.joined, a.quorum, &a.refused, &a.voters) == (b.joined, b.quorum, &b.refused, &b.voters)
        && (&a.outdated, a.anyone_away) == (&b.outdated, b.anyone_away)
        && a.members.len() == b.members.len()
        && a.members.iter().zip(&b.members).all(|(a, b)| alike(a, b))
}

#[cfg(test)]
mod tests;
