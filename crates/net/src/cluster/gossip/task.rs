//! Starts a run of chitchat's task, and builds gossip states from its state.

use std::cmp::Reverse;
use std::collections::{BTreeMap, HashSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use chitchat::{Chitchat, ChitchatConfig, ChitchatHandle, ChitchatId, FailureDetectorConfig, spawn_chitchat};
use tokio::sync::Notify;

use crate::cluster::gossip_peer::{GossipPeer, GossipState, NodeInfo};
use crate::cluster::schema::{ANY_VOTE, NUMBER, PHASE, parse_peer};
use crate::cluster::short_vote::VoteReader;
use crate::cluster::transport::UdpTransport;

/// chitchat keeps a dead node for this many rounds, and lists it in every digest for half of them. That spreads its
/// last state. The supervisor remembers it for longer.
const DEAD_NODE_ROUNDS: u32 = 100;
const DELETED_KEY_GRACE: Duration = Duration::from_secs(60 * 60);

/// Silence that counts as death, in mean intervals between heartbeats.
const PHI: f64 = 8.0;

/// Configures when a node counts as dead.
///
/// chitchat compares the silence with the mean interval between recent heartbeats, smoothed by five prior intervals.
/// Heartbeats also arrive through third nodes, so the detection time would depend on the cluster's size. With a window
/// of one sample the prior dominates: the allowed silence is `8 * (5 * interval + sample) / 6`. Samples above 1.5
/// intervals are ignored, or one stall would slow detection. That gives 0.67 to 0.87 s at an interval of 100 ms.
///
/// Measured at that interval: 2 peers detect a killed node after 0.6 to 0.9 s (median 0.66). 9 peers need 0.6 to 1.1 s
/// (median 0.96), because its last heartbeats still circulate. A stall of 0.7 s counts as a death; 0.6 s does not.
fn failure_detector(interval: Duration) -> FailureDetectorConfig {
    FailureDetectorConfig::new(PHI, 1, interval * 3 / 2, interval, interval * DEAD_NODE_ROUNDS)
}

/// A peer with its chitchat generation.
#[derive(Clone)]
pub(super) struct Seen {
    pub peer: GossipPeer,
    task_generation: u64,
}

impl Seen {
    /// The node id and the address, which all generations of a host share.
    pub fn place(&self) -> (&str, SocketAddr) {
        (&self.peer.info.node_id, self.peer.info.address)
    }
}

/// Starts chitchat's task with these keys and values. Dropping the handle ends the task.
pub(super) async fn spawn(
    transport: &UdpTransport,
    published: &BTreeMap<String, String>,
) -> anyhow::Result<ChitchatHandle> {
    let UdpTransport { cfg, me, .. } = transport;
    let config = ChitchatConfig {
        chitchat_id: me.clone(),
        cluster_id: cfg.cluster_id.clone(),
        gossip_interval: cfg.interval(),
        listen_addr: cfg.listen,
        // The supervisor contacts the seeds instead, see `seeds.rs`.
        seed_nodes: Vec::new(),
        failure_detector_config: failure_detector(cfg.interval()),
        marked_for_deletion_grace_period: DELETED_KEY_GRACE,
        catchup_callback: None,
        extra_liveness_predicate: None,
    };
    let mut values = Vec::from_iter(published.clone());
    // Keys travel in this order. The phase is last, so a peer that has the phase has all keys.
    values.sort_by_key(|(key, _)| key == PHASE);
    spawn_chitchat(config, values, transport).await
}

/// Wakes when a phase or a vote arrives, or a number whose name begins with `health.`. chitchat's own watcher waits for
/// the next round.
pub(super) fn news(chitchat: &mut Chitchat) -> Arc<Notify> {
    let news = Arc::new(Notify::new());
    for prefix in [PHASE, ANY_VOTE, &format!("{NUMBER}health.")] {
        let news = news.clone();
        chitchat.subscribe_event(prefix, move |_| news.notify_one()).forever();
    }
    news
}

/// Parses the state of a node only when it has changed.
#[derive(Default)]
pub(super) struct Reader {
    votes: VoteReader,
    /// The last complete state of each node, with its version. It stands while a part of the next one is missing.
    peers: BTreeMap<ChitchatId, (u64, GossipPeer)>,
}

impl Reader {
    /// Every other chitchat generation of any node whose published identity is complete.
    pub fn peers(&mut self, chitchat: &Chitchat) -> Vec<Seen> {
        self.peers.retain(|id, _| chitchat.node_state(id).is_some());
        for (id, state) in chitchat.node_states() {
            if id != chitchat.self_chitchat_id()
                && self.peers.get(id).is_none_or(|(version, _)| *version != state.max_version())
                && let Some(peer) =
                    parse_peer(&mut self.votes, &id.node_id, id.gossip_advertise_addr, state.key_values())
            {
                self.peers.insert(id.clone(), (state.max_version(), peer));
            }
        }
        let live: HashSet<_> = chitchat.live_nodes().collect();
        let seen = self.peers.iter().map(|(id, (_, peer))| Seen {
            peer: GossipPeer { live: live.contains(id), ..peer.clone() },
            task_generation: id.generation_id,
        });
        seen.collect()
    }
}

/// Adds the peers and the namesakes among `seen` to a gossip state.
pub(super) fn add_nodes(mut gossip_state: GossipState, me: &NodeInfo, seen: &[Seen]) -> GossipState {
    let mut best = Vec::from_iter(seen);
    best.sort_by_cached_key(|seen| (seen.place(), Reverse((seen.peer.liveness_rank(), seen.task_generation))));
    best.dedup_by_key(|seen| seen.place());
    best.sort_by_key(|seen| (&seen.peer.info.node_id, Reverse(seen.task_generation)));
    for Seen { peer, .. } in best {
        if peer.info.node_id != me.node_id {
            gossip_state.peers.push(peer.clone());
        } else if peer.live && (peer.info.address != me.address || peer.info.generation != me.generation) {
            gossip_state.namesakes.push(peer.clone());
        }
    }
    gossip_state
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::Phase;

    fn seen(node_id: &str, task_generation: u64, port: u16, live: bool) -> Seen {
        let peer = GossipPeer {
            info: NodeInfo {
                node_id: node_id.into(),
                generation: task_generation,
                address: ([127, 0, 0, 1], port).into(),
                client: false,
                origin: 1,
                voter_id: 1,
                protocol: 3,
            },
            phase: Phase::Ready,
            live,
            numbers: Arc::default(),
            vote: Arc::default(),
        };
        Seen { peer, task_generation }
    }

    fn gossip_state(all: &[Seen], seeds_are_me: bool) -> GossipState {
        add_nodes(GossipState { seeds_are_me, ..GossipState::default() }, &seen("me", 5, 1, true).peer.info, all)
    }

    fn shown(gossip_state: &GossipState) -> Vec<(&str, u64, u16)> {
        gossip_state.peers.iter().map(|s| (s.info.node_id.as_str(), s.info.generation, s.info.address.port())).collect()
    }

    #[test]
    fn the_newest_live_generation_is_shown_once_per_address() {
        let all = [seen("b", 1, 3, true), seen("a", 1, 2, true), seen("a", 2, 2, true), seen("a", 9, 2, false)];
        assert_eq!(shown(&gossip_state(&all, false)), [("a", 2, 2), ("b", 1, 3)]);
        let dead = [seen("a", 1, 2, false), seen("a", 2, 2, false)];
        assert_eq!(shown(&gossip_state(&dead, false)), [("a", 2, 2)]);
        let two_addresses = [seen("a", 1, 2, true), seen("a", 2, 3, true)];
        assert_eq!(shown(&gossip_state(&two_addresses, false)), [("a", 2, 3), ("a", 1, 2)]);
    }

    /// The host has restarted with its clock set back, and stops again. Its voter must not look replaced.
    #[test]
    fn a_generation_that_leaves_is_shown_before_one_that_has_left() {
        let mut all = [seen("a", 9, 2, true), seen("a", 1, 2, true)];
        all[0].peer.phase = Phase::Gone;
        all[1].peer.phase = Phase::Leaving;
        assert_eq!(shown(&gossip_state(&all, false)), [("a", 1, 2)]);
    }

    #[test]
    fn namesakes_exclude_dead_nodes_and_this_generation() {
        let all = [seen("me", 5, 1, true), seen("me", 4, 2, true), seen("me", 6, 3, false)];
        let gossip_state = gossip_state(&all, true);
        assert!(gossip_state.peers.is_empty());
        assert!(!gossip_state.peers.iter().any(|peer| peer.live));
        assert!(gossip_state.seeds_are_me);
        assert_eq!(gossip_state.namesakes.iter().map(|s| s.info.address.port()).collect::<Vec<_>>(), [2]);
    }
}
