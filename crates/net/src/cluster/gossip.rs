//! Runs chitchat over our own UDP transport, and restarts it when it fails.
//!
//! chitchat carries only small, slowly changing state (liveness, phase, role, a few numbers), never keys or values. If
//! its task panics, the supervisor restarts it on the same socket with a new chitchat generation. The node's own
//! generation is a separate published value. It stays the same, so peers do not mistake this for a restart of the node.

use std::collections::BTreeMap;
use std::net::{SocketAddr, UdpSocket};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use async_trait::async_trait;
use chitchat::{ChitchatHandle, ChitchatId};
use kv_store::config::HostPort;
use kv_store::error::SetupError;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, MissedTickBehavior, timeout_at};

use super::gossip_peer::{GossipState, NodeInfo, Phase};
use super::handle::GossipHandle;
use super::schema::{NUMBER, PHASE, first_values};
use super::seeds::{Lookup, Seeds, system_lookup};
use super::short_vote::VoteWriter;
use super::transport::{GossipStats, UdpTransport, prepare};
use super::vote::Vote;
use crate::seal::Seals;

mod departed;
mod task;

use departed::Departed;
use task::{Reader, Seen};

/// Maximum length of a published number's name, in ASCII bytes.
pub const NUMBER_NAME_MAX: usize = 32;
/// A node publishes this many numbers at most.
pub const NUMBERS_MAX: usize = 40;

/// So many peers are told at once of news that all nodes have together. The next rounds reach the others.
/// An exchange lists all nodes twice, so the bytes of one between each pair would grow with the cube of the nodes.
pub const HURRIED_MAX: usize = 24;

/// If the task ran at least this long before it ended, the restart backoff is reset.
const HEALTHY: Duration = Duration::from_secs(5);
const BACKOFF_MIN: Duration = Duration::from_millis(50);
const BACKOFF_MAX: Duration = Duration::from_secs(5);
/// chitchat's task ends at the next command. Only a stalled runtime takes longer than this.
const END_TIMEOUT: Duration = Duration::from_secs(1);

/// Maximum number of seeds contacted in one tick, while no peer is live or this node is joining.
const SEEDS_PER_TICK: usize = 16;

/// The settings of the gossip.
#[derive(Clone, Debug)]
pub struct GossipConfig {
    /// Nodes of other clusters are ignored.
    pub cluster_id: String,
    /// This node.
    pub me: NodeInfo,
    /// The address to which the socket is bound.
    pub listen: SocketAddr,
    /// Nodes to join through; this node's own address among them is ignored.
    pub seeds: Vec<HostPort>,
    /// Time between two rounds, in milliseconds. All failure detection scales with it.
    pub interval_ms: u64,
    /// The keys that encrypt datagrams. `None`: the cluster has no secret.
    pub seals: Option<Arc<Seals>>,
}

impl GossipConfig {
    fn interval(&self) -> Duration {
        Duration::from_millis(self.interval_ms.max(1))
    }
}

enum Command {
    Phase(Phase),
    Number(String, u64),
    Vote(Vote),
    TellAll,
    Hurry,
    #[cfg(any(test, feature = "testing"))]
    EndTask,
}

/// A command with a sender, which the supervisor drops when it has handled the command.
type Queued = (Command, oneshot::Sender<()>);

/// A running gossip. Dropping it stops it without notifying the peers.
pub struct Gossip {
    /// The supervisor and the lookups of the seeds. A drop must abort them before it closes `commands`.
    tasks: JoinSet<()>,
    commands: mpsc::UnboundedSender<Queued>,
    gossip_states: watch::Receiver<Arc<GossipState>>,
    stats: Arc<GossipStats>,
}

impl Gossip {
    /// Starts to gossip, in [`Phase::Joining`]. To be called inside a tokio runtime. Fails if the socket is unusable;
    /// names that do not resolve and seeds that do not answer are tried again in the background.
    pub async fn start(cfg: GossipConfig, socket: UdpSocket) -> Result<Self, SetupError> {
        Self::start_with(cfg, socket, system_lookup()).await
    }

    async fn start_with(cfg: GossipConfig, socket: UdpSocket, lookup: Lookup) -> Result<Self, SetupError> {
        prepare(&socket).map_err(|error| SetupError::new(format!("the gossip socket on UDP {}", cfg.listen), error))?;
        let mut tasks = JoinSet::new();
        let seeds = Seeds::start(&cfg.seeds, cfg.listen, cfg.me.address, &lookup, &mut tasks);
        let mut writer = VoteWriter::default();
        let published = first_values(&cfg.me).chain(writer.write(&Vote::default())).collect();
        let me = ChitchatId::new(cfg.me.node_id.as_str(), cfg.me.generation, cfg.me.address);
        let stats = Arc::<GossipStats>::default();
        let transport = UdpTransport { socket, cfg, me, stats: stats.clone() };
        let (sender, gossip_states) = watch::channel(Arc::default());
        let (commands, receiver) = mpsc::unbounded_channel();
        let mut supervisor = Supervisor {
            task: task::spawn(&transport, &published).await.map_err(|error| SetupError::new("gossip", error))?,
            transport,
            published,
            writer,
            reader: Reader::default(),
            seeds,
            gossip_states: sender,
            commands: receiver,
            seen: Vec::new(),
            departed: Departed::default(),
            carried: Vec::new(),
            carried_until: Instant::now(),
            ticks: 0,
        };
        supervisor.refresh().await;
        tasks.spawn(supervisor.run());
        Ok(Self { tasks, commands, gossip_states, stats })
    }

    /// Counters of the socket and the supervisor.
    pub fn stats(&self) -> &GossipStats {
        &self.stats
    }

    /// Queues a command. The receiver completes when the command is handled, or the gossip has ended.
    fn send(&self, command: Command) -> oneshot::Receiver<()> {
        let (done, handled) = oneshot::channel();
        _ = self.commands.send((command, done));
        handled
    }

    /// Sends the last phase to all live nodes, and stops. The port is free afterwards.
    pub async fn shutdown(mut self) {
        drop(self.commands);
        // Only the supervisor ends by itself.
        self.tasks.join_next().await;
    }

    /// Ends chitchat's task as a panic in it would.
    #[cfg(any(test, feature = "testing"))]
    pub fn end_task(&self) {
        self.send(Command::EndTask);
    }
}

#[async_trait]
impl GossipHandle for Gossip {
    /// It is refreshed at least once per interval.
    fn watch(&self) -> watch::Receiver<Arc<GossipState>> {
        self.gossip_states.clone()
    }

    /// Also starts an exchange with all live nodes.
    async fn set_phase(&self, phase: Phase) {
        _ = self.send(Command::Phase(phase)).await;
    }

    /// The number goes out with the next round. The name must have 1 to [`NUMBER_NAME_MAX`] ASCII bytes, and there may
    /// be [`NUMBERS_MAX`] names, because every node keeps a copy. Otherwise this logs an error and publishes nothing.
    async fn set_number(&self, name: &str, value: u64) {
        _ = self.send(Command::Number(name.to_owned(), value)).await;
    }

    fn set_vote(&self, vote: Vote) {
        self.send(Command::Vote(vote));
    }

    fn tell_all(&self) {
        self.send(Command::TellAll);
    }

    fn hurry(&self) {
        self.send(Command::Hurry);
    }
}

struct Supervisor {
    transport: UdpTransport,
    /// Until its restart, a task that has ended still takes values, and contacts no node.
    task: ChitchatHandle,
    /// This node's keys and values. The next task begins with them.
    published: BTreeMap<String, String>,
    writer: VoteWriter,
    reader: Reader,
    seeds: Arc<Seeds>,
    gossip_states: watch::Sender<Arc<GossipState>>,
    /// Its end is the order to shut down.
    commands: mpsc::UnboundedReceiver<Queued>,
    /// The peers that the current task last saw, and the departed ones.
    seen: Vec<Seen>,
    departed: Departed,
    /// The live peers of the previous task. They count as live until the new task has had time to hear them.
    carried: Vec<Seen>,
    carried_until: Instant,
    ticks: usize,
}

impl Supervisor {
    async fn run(mut self) {
        let mut backoff = BACKOFF_MIN;
        loop {
            let started = Instant::now();
            let Some(reason) = self.supervise().await else { break };
            backoff = if started.elapsed() >= HEALTHY { BACKOFF_MIN } else { (backoff * 2).min(BACKOFF_MAX) };
            tracing::error!(reason, pause_ms = backoff.as_millis() as u64, "the gossip task ended; restarting it");
            self.task = loop {
                let deadline = Instant::now() + backoff;
                while let Ok(queued) = timeout_at(deadline, self.commands.recv()).await {
                    let Some(queued) = queued else { return };
                    self.handle(queued).await;
                }
                // A clock that was set back must not repeat an old generation.
                let generation = &mut self.transport.me.generation_id;
                *generation = kv_store::clock::generation().max(*generation + 1);
                match task::spawn(&self.transport, &self.published).await {
                    Ok(task) => break task,
                    Err(error) => tracing::error!(%error, "cannot restart the gossip task yet"),
                }
                backoff = (backoff * 2).min(BACKOFF_MAX);
            };
            self.transport.stats.restarts.fetch_add(1, Ordering::Relaxed);
            self.contact_all();
            // Keep the live peers for as long as the failure detector needs to detect a death.
            self.carried = self.seen.drain(..).filter(|seen| seen.peer.live).collect();
            self.carried_until = Instant::now() + self.transport.cfg.interval() * 10;
        }
        // chitchat starts these exchanges before it ends, so the peers get the last phase.
        self.contact_all();
        _ = tokio::time::timeout(END_TIMEOUT, self.task.shutdown()).await;
    }

    /// Handles commands and refreshes the gossip state until the task ends. Returns why it has. `None`: a shutdown.
    async fn supervise(&mut self) -> Option<String> {
        let mut tick = tokio::time::interval(self.transport.cfg.interval());
        tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut changes = self.task.with_chitchat(|chitchat| chitchat.live_nodes_watcher()).await;
        let news = self.task.with_chitchat(task::news).await;
        loop {
            tokio::select! {
                ended = self.task.termination_watcher() => {
                    return Some(ended.err().map_or("its task ended".to_owned(), |error| error.to_string()));
                }
                queued = self.commands.recv() => self.handle(queued?).await,
                _ = tick.tick() => {
                    self.ticks = self.ticks.wrapping_add(1);
                    self.refresh().await;
                    self.contact_seeds();
                    // The two sides of a partition find each other this way, even without common seeds.
                    self.contact(self.departed.address(self.ticks).filter(|address| !self.hears(*address)));
                }
                Ok(()) = changes.changed() => self.refresh().await,
                () = news.notified() => self.refresh().await,
            }
        }
    }

    async fn handle(&mut self, (command, _done): Queued) {
        match command {
            Command::Phase(phase) => {
                self.publish(vec![(PHASE.to_owned(), phase.as_str().to_owned())]).await;
                self.contact_all();
            }
            Command::Vote(vote) => {
                let values = self.writer.write(&vote);
                self.publish(values).await;
                self.contact_some();
            }
            Command::Hurry => self.contact_some(),
            Command::TellAll => self.contact_all(),
            Command::Number(name, value) => {
                let key = format!("{NUMBER}{name}");
                let others = self.published.keys().filter(|other| other.starts_with(NUMBER) && **other != key).count();
                if (1..=NUMBER_NAME_MAX).contains(&name.len()) && name.is_ascii() && others < NUMBERS_MAX {
                    self.publish(vec![(key, value.to_string())]).await;
                } else {
                    tracing::error!(name, "cannot publish a number: the gossip state is full");
                }
            }
            #[cfg(any(test, feature = "testing"))]
            Command::EndTask => self.task.abort(),
        }
    }

    async fn publish(&mut self, values: Vec<(String, String)>) {
        let mut chitchat = self.task.chitchat().lock_owned().await;
        for (key, value) in values {
            chitchat.self_node_state().set(&key, &value);
            self.published.insert(key, value);
        }
    }

    /// The peers that were live at the last refresh.
    fn live(&self) -> impl Iterator<Item = &NodeInfo> {
        self.seen.iter().filter(|seen| seen.peer.live).map(|seen| &seen.peer.info)
    }

    /// Whether a live node has this address.
    fn hears(&self, address: SocketAddr) -> bool {
        self.live().any(|info| info.address == address)
    }

    /// Starts an exchange with each of these nodes now.
    fn contact(&self, addresses: impl IntoIterator<Item = SocketAddr>) {
        for address in addresses {
            _ = self.task.gossip(address);
        }
    }

    fn contact_all(&self) {
        self.contact(self.live().map(|info| info.address));
    }

    fn contact_some(&self) {
        let mut live: Vec<_> = self.live().collect();
        let seed = self.transport.me.generation_id.wrapping_add(self.ticks as u64);
        live.sort_by_cached_key(|info| xxhash_rust::xxh3::xxh3_64_with_seed(info.node_id.as_bytes(), seed));
        self.contact(live.iter().take(HURRIED_MAX).map(|info| info.address));
    }

    /// Contacts silent seeds. While no peer is live or this node is joining, it contacts up to [`SEEDS_PER_TICK`], so
    /// that hosts that start together found one cluster. Otherwise it contacts one: a restarted seed that has no seeds
    /// itself must learn of its cluster before it founds another.
    fn contact_seeds(&self) {
        let eager = self.live().next().is_none() || self.published[PHASE] == Phase::Joining.as_str();
        let count = if eager { SEEDS_PER_TICK } else { 1 };
        let mut silent = self.seeds.others();
        silent.retain(|address| !self.hears(*address));
        self.contact((0..count.min(silent.len())).map(|offset| silent[(self.ticks + offset) % silent.len()]));
    }

    async fn refresh(&mut self) {
        let known = self.task.with_chitchat(|chitchat| self.reader.peers(chitchat)).await;
        self.seen = self.departed.complete(known);
        if Instant::now() < self.carried_until {
            for old in &self.carried {
                if !self.seen.iter().any(|seen| seen.peer.live && seen.place() == old.place()) {
                    self.seen.push(old.clone());
                }
            }
        }
        let of_seeds = self.seeds.gossip_state(|address| self.hears(address));
        let gossip_state = task::add_nodes(of_seeds, &self.transport.cfg.me, &self.seen);
        self.seeds.set_alone(!gossip_state.peers.iter().any(|peer| peer.live && !peer.info.client));
        self.gossip_states.send_replace(Arc::new(gossip_state));
    }
}

#[cfg(test)]
mod tests;
