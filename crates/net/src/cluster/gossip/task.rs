//! Wraps one run of chitchat's task, and builds gossip states from its state.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::future::Future;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use chitchat::{ChitchatConfig, ChitchatHandle, ChitchatId, FailureDetectorConfig, NodeState, spawn_chitchat};
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};

use super::{GossipConfig, Supervisor};
use crate::cluster::gossip_peer::{GossipPeer, GossipState};
use crate::cluster::schema::{
    ANY_VOTE, CLIENT, GENERATION, MEMBER, NUMBER, ORIGIN, PHASE, PROTOCOL, ROLE, VOTER_ID, parse_peer_with,
};
use crate::cluster::short_vote::{VoteReader, VoteWriter};
use crate::cluster::transport::UdpTransport;
use crate::cluster::vote::Vote;

/// chitchat keeps a dead node for this many rounds, and lists it in every digest for half of them. That spreads its
/// last state. The supervisor remembers it for longer.
const DEAD_NODE_ROUNDS: u32 = 100;
const DELETED_KEY_GRACE: Duration = Duration::from_secs(60 * 60);
/// chitchat's task ends at the next command. Only a stalled runtime takes longer than this.
const END_TIMEOUT: Duration = Duration::from_secs(1);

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

/// One run of chitchat's task. Dropping this ends the task.
pub(super) struct GossipTask {
    handle: ChitchatHandle,
    writer: Mutex<VoteWriter>,
    reader: Mutex<Reader>,
}

impl GossipTask {
    pub async fn begin(supervisor: &Supervisor) -> anyhow::Result<Self> {
        let Supervisor { cfg, published, .. } = supervisor;
        let interval = supervisor.interval();
        let config = ChitchatConfig {
            chitchat_id: ChitchatId::new(cfg.me.node_id.as_str(), supervisor.task_generation, cfg.me.address),
            cluster_id: cfg.cluster_id.clone(),
            gossip_interval: interval,
            listen_addr: cfg.listen,
            // The supervisor contacts the seeds instead, see `seeds.rs`.
            seed_nodes: Vec::new(),
            failure_detector_config: failure_detector(interval),
            marked_for_deletion_grace_period: DELETED_KEY_GRACE,
            catchup_callback: None,
            extra_liveness_predicate: None,
        };
        let role = if cfg.me.client { CLIENT } else { MEMBER };
        let mut state = vec![
            (VOTER_ID.to_owned(), format!("{:x}", cfg.me.voter_id)),
            (ROLE.to_owned(), role.to_owned()),
            (ORIGIN.to_owned(), format!("{:x}", cfg.me.origin)),
            (PROTOCOL.to_owned(), cfg.me.protocol.to_string()),
            (GENERATION.to_owned(), cfg.me.generation.to_string()),
        ];
        let mut writer = VoteWriter::default();
        state.extend(writer.write(&published.vote).into_iter().map(|(key, text)| (key.to_owned(), text)));
        state.extend(published.numbers.iter().map(|(name, value)| (format!("{NUMBER}{name}"), value.to_string())));
        // Keys travel in this order. The phase is last, so a peer that has the phase has all keys.
        state.push((PHASE.to_owned(), published.phase.as_str().to_owned()));
        let transport = UdpTransport {
            socket: supervisor.socket.try_clone()?,
            me: config.chitchat_id.clone(),
            cluster_id: cfg.cluster_id.clone(),
            seals: cfg.seals.clone(),
            stats: supervisor.stats.clone(),
        };
        let handle = spawn_chitchat(config, state, &transport).await?;
        Ok(Self { handle, writer: Mutex::new(writer), reader: Mutex::default() })
    }

    /// Completes with the reason when the task has ended.
    pub fn ended(&self) -> impl Future<Output = String> + use<> {
        let ended = self.handle.termination_watcher();
        async move {
            match ended.await {
                Ok(()) => "its task ended".to_owned(),
                Err(error) => error.to_string(),
            }
        }
    }

    /// Changes when a node comes, goes or publishes something.
    pub async fn changes(&self) -> watch::Receiver<BTreeMap<ChitchatId, NodeState>> {
        self.handle.with_chitchat(|chitchat| chitchat.live_nodes_watcher()).await
    }

    /// Wakes when a phase or a vote arrives, or a number whose name begins with `health.`.
    /// [`GossipTask::changes`] waits for the next round.
    pub async fn news(&self) -> Arc<Notify> {
        let news = Arc::new(Notify::new());
        let subscribe = |chitchat: &mut chitchat::Chitchat| {
            for prefix in [PHASE, ANY_VOTE, &format!("{NUMBER}health.")] {
                let news = news.clone();
                chitchat.subscribe_event(prefix, move |_| news.notify_one()).forever();
            }
        };
        self.handle.with_chitchat(subscribe).await;
        news
    }

    /// Starts an exchange with the node at `address` now.
    pub fn contact(&self, address: SocketAddr) {
        let _ = self.handle.gossip(address);
    }

    pub async fn publish(&self, key: &str, value: &str) {
        self.handle.with_chitchat(|chitchat| chitchat.self_node_state().set(key, value)).await;
    }

    pub async fn publish_vote(&self, vote: &Vote) {
        let values = self.writer.lock().write(vote);
        let publish = |chitchat: &mut chitchat::Chitchat| {
            values.iter().for_each(|(key, text)| chitchat.self_node_state().set(key, text));
        };
        self.handle.with_chitchat(publish).await;
    }

    pub async fn end(self) {
        let _ = tokio::time::timeout(END_TIMEOUT, self.handle.shutdown()).await;
    }

    #[cfg(any(test, feature = "testing"))]
    pub fn abort(&self) {
        self.handle.abort();
    }

    /// Every other chitchat generation of any node whose published identity is complete.
    pub async fn peers(&self) -> Vec<Seen> {
        self.handle
            .with_chitchat(|chitchat| {
                let live: HashSet<&ChitchatId> = chitchat.live_nodes().collect();
                let mut reader = self.reader.lock();
                reader.peers.retain(|id, _| chitchat.node_state(id).is_some());
                chitchat
                    .node_states()
                    .iter()
                    .filter(|(id, _)| *id != chitchat.self_chitchat_id())
                    .filter_map(|(id, state)| reader.read(id, state, live.contains(id)))
                    .collect()
            })
            .await
    }
}

/// Parses the state of a node only when it has changed.
#[derive(Default)]
struct Reader {
    votes: VoteReader,
    /// The last complete state of each node, with its version. It stands while a part of the next one is missing.
    peers: HashMap<ChitchatId, (u64, GossipPeer)>,
}

impl Reader {
    fn read(&mut self, id: &ChitchatId, state: &NodeState, live: bool) -> Option<Seen> {
        if self.peers.get(id).is_none_or(|(version, _)| *version != state.max_version()) {
            let peer =
                parse_peer_with(&mut self.votes, &id.node_id, id.gossip_advertise_addr, live, state.key_values());
            self.peers.extend(peer.map(|peer| (id.clone(), (state.max_version(), peer))));
        }
        let (_, peer) = self.peers.get(id)?;
        Some(Seen { peer: GossipPeer { live, ..peer.clone() }, task_generation: id.generation_id })
    }
}

/// Builds a gossip state from `seen`. The caller adds which seeds are heard.
pub(super) fn gossip_state(cfg: &GossipConfig, seen: &[Seen], seeds_are_me: bool) -> GossipState {
    let rank = |seen: &Seen| (seen.peer.liveness_rank(), seen.task_generation);
    let mut best: BTreeMap<(&str, SocketAddr), &Seen> = BTreeMap::new();
    for one in seen {
        let known = best.entry(one.place()).or_insert(one);
        if rank(one) > rank(known) {
            *known = one;
        }
    }
    let (own, mut others): (Vec<&Seen>, Vec<&Seen>) =
        best.into_values().partition(|seen| seen.peer.info.node_id == cfg.me.node_id);
    others
        .sort_by(|a, b| a.peer.info.node_id.cmp(&b.peer.info.node_id).then(b.task_generation.cmp(&a.task_generation)));
    let is_me = |s: &GossipPeer| s.info.address == cfg.me.address && s.info.generation == cfg.me.generation;
    GossipState {
        peers: others.into_iter().map(|seen| seen.peer.clone()).collect(),
        namesakes: own.into_iter().map(|seen| &seen.peer).filter(|peer| peer.live && !is_me(peer)).cloned().collect(),
        seeds_are_me,
        ..GossipState::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::{NodeInfo, Phase};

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

    fn config() -> GossipConfig {
        GossipConfig {
            cluster_id: "c".into(),
            me: NodeInfo {
                node_id: "me".into(),
                generation: 5,
                address: ([127, 0, 0, 1], 1).into(),
                origin: 1,
                voter_id: 1,
                client: false,
                protocol: 3,
            },
            listen: ([127, 0, 0, 1], 1).into(),
            seeds: vec![],
            interval_ms: 100,
            seals: None,
        }
    }

    fn shown(gossip_state: &GossipState) -> Vec<(&str, u64, u16)> {
        gossip_state.peers.iter().map(|s| (s.info.node_id.as_str(), s.info.generation, s.info.address.port())).collect()
    }

    #[test]
    fn the_newest_live_generation_is_shown_once_per_address() {
        let all = [seen("b", 1, 3, true), seen("a", 1, 2, true), seen("a", 2, 2, true), seen("a", 9, 2, false)];
        assert_eq!(shown(&gossip_state(&config(), &all, false)), [("a", 2, 2), ("b", 1, 3)]);
        let dead = [seen("a", 1, 2, false), seen("a", 2, 2, false)];
        assert_eq!(shown(&gossip_state(&config(), &dead, false)), [("a", 2, 2)]);
        let two_addresses = [seen("a", 1, 2, true), seen("a", 2, 3, true)];
        assert_eq!(shown(&gossip_state(&config(), &two_addresses, false)), [("a", 2, 3), ("a", 1, 2)]);
    }

    /// The host has restarted with its clock set back, and stops again. Its voter must not look replaced.
    #[test]
    fn a_generation_that_leaves_is_shown_before_one_that_has_left() {
        let mut all = [seen("a", 9, 2, true), seen("a", 1, 2, true)];
        all[0].peer.phase = Phase::Gone;
        all[1].peer.phase = Phase::Leaving;
        assert_eq!(shown(&gossip_state(&config(), &all, false)), [("a", 1, 2)]);
    }

    #[test]
    fn namesakes_exclude_dead_nodes_and_this_generation() {
        let all = [seen("me", 5, 1, true), seen("me", 4, 2, true), seen("me", 6, 3, false)];
        let gossip_state = gossip_state(&config(), &all, true);
        assert!(gossip_state.peers.is_empty());
        assert!(!gossip_state.peers.iter().any(|peer| peer.live));
        assert!(gossip_state.seeds_are_me);
        assert_eq!(gossip_state.namesakes.iter().map(|s| s.info.address.port()).collect::<Vec<_>>(), [2]);
    }
}
