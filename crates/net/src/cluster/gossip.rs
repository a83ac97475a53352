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
use kv_store::config::HostPort;
use kv_store::error::SetupError;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::JoinHandle;
use tokio::time::{Instant, MissedTickBehavior};

use super::gossip_peer::{GossipState, NodeInfo, Phase, SeedsHeard};
use super::handle::GossipHandle;
use super::schema::{NUMBER, PHASE};
use super::seeds::{Lookup, RETRY, Seeds, system_lookup};
use super::transport::{GossipStats, bind, prepare};
use super::vote::Vote;
use crate::seal::Seals;

mod departed;
mod task;

use departed::Departed;
use task::{GossipTask, Seen};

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
/// Maximum number of seeds contacted in one tick, while no peer is live or this node is joining.
const SEEDS_PER_TICK: usize = 16;

/// The settings of the gossip.
#[derive(Clone, Debug)]
pub struct GossipConfig {
    /// Nodes of other clusters are ignored.
    pub cluster_id: String,
    /// This node. If its address has port 0, peers are told the port that was bound.
    pub me: NodeInfo,
    /// UDP address to bind, if no bound socket is handed in. With port 0 the system chooses one.
    pub listen: SocketAddr,
    /// Nodes to join through; this node's own address among them is ignored.
    pub seeds: Vec<HostPort>,
    /// Time between two rounds, in milliseconds. All failure detection scales with it.
    pub interval_ms: u64,
    /// The keys that encrypt datagrams. `None`: the cluster has no secret.
    pub seals: Option<Arc<Seals>>,
}

enum Command {
    Phase(Phase, oneshot::Sender<()>),
    Number(String, u64, oneshot::Sender<()>),
    Vote(Vote),
    TellAll,
    Hurry,
    Shutdown,
    #[cfg(any(test, feature = "testing"))]
    EndTask,
}

/// A running gossip. Dropping it stops it without notifying the peers.
pub struct Gossip {
    commands: mpsc::UnboundedSender<Command>,
    gossip_states: watch::Receiver<Arc<GossipState>>,
    stats: Arc<GossipStats>,
    advertise: SocketAddr,
    supervisor: JoinHandle<()>,
}

impl Gossip {
    /// Starts to gossip, in [`Phase::Joining`]. To be called inside a tokio runtime. `socket` is a bound UDP socket to
    /// use instead of binding `cfg.listen`. Fails when the address cannot be bound; names that do not resolve and seeds
    /// that do not answer are tried again in the background.
    pub async fn start(cfg: GossipConfig, socket: Option<UdpSocket>) -> Result<Self, SetupError> {
        Self::start_with(cfg, socket, system_lookup(), RETRY).await
    }

    async fn start_with(
        mut cfg: GossipConfig,
        socket: Option<UdpSocket>,
        lookup: Lookup,
        retry: Duration,
    ) -> Result<Self, SetupError> {
        let socket = match socket {
            Some(socket) => socket,
            None => bind(cfg.listen)?,
        };
        let unusable = |error| SetupError::new(format!("the gossip socket on UDP {}", cfg.listen), error);
        prepare(&socket).map_err(unusable)?;
        cfg.listen = socket.local_addr().map_err(unusable)?;
        if cfg.me.address.port() == 0 {
            cfg.me.address.set_port(cfg.listen.port());
        }
        let advertise = cfg.me.address;
        let stats = Arc::new(GossipStats::default());
        let seeds = Seeds::start(&cfg.seeds, cfg.listen, advertise, &lookup, retry);
        let seeds_are_me = seeds.are_me();
        let (seeds_silent, seeds_heard) = (!seeds_are_me, SeedsHeard::of(&[seeds_are_me]));
        let first = GossipState { seeds_are_me, seeds_silent, seeds_heard, ..GossipState::default() };
        let (publish, gossip_states) = watch::channel(Arc::new(first));
        let (commands, receiver) = mpsc::unbounded_channel();
        let supervisor = Supervisor {
            published: PublishedState::default(),
            task_generation: cfg.me.generation,
            cfg,
            socket,
            stats: stats.clone(),
            seeds,
            publish,
            commands: receiver,
            seen: Vec::new(),
            departed: Departed::default(),
            carried: Vec::new(),
            carried_until: Instant::now(),
            ticks: 0,
        };
        let task = GossipTask::begin(&supervisor).await.map_err(|error| SetupError::new("gossip", error))?;
        let supervisor = tokio::spawn(supervisor.run(task));
        Ok(Self { commands, gossip_states, stats, advertise, supervisor })
    }

    /// Counters of the socket and the supervisor.
    pub fn stats(&self) -> &GossipStats {
        &self.stats
    }

    /// The address peers use.
    pub fn advertise(&self) -> SocketAddr {
        self.advertise
    }

    /// Queues a command. After the end of the gossip it has no effect.
    fn send(&self, command: Command) {
        let _ = self.commands.send(command);
    }

    /// Sends the last phase to all live nodes, and stops. The port is free afterwards.
    pub async fn shutdown(mut self) {
        self.send(Command::Shutdown);
        let _ = (&mut self.supervisor).await;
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
        let (done, sent) = oneshot::channel();
        self.send(Command::Phase(phase, done));
        let _ = sent.await;
    }

    /// The number goes out with the next round. The name must have 1 to [`NUMBER_NAME_MAX`] ASCII bytes, and there may
    /// be [`NUMBERS_MAX`] names, because every node keeps a copy. Otherwise this logs an error and publishes nothing.
    async fn set_number(&self, name: &str, value: u64) {
        let (done, sent) = oneshot::channel();
        self.send(Command::Number(name.to_owned(), value, done));
        let _ = sent.await;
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

impl Drop for Gossip {
    fn drop(&mut self) {
        self.supervisor.abort();
    }
}

/// The changeable state that this node publishes. It outlives chitchat's task.
#[derive(Default)]
struct PublishedState {
    phase: Phase,
    numbers: BTreeMap<String, u64>,
    vote: Vote,
}

struct Supervisor {
    cfg: GossipConfig,
    published: PublishedState,
    /// The chitchat generation of the current task.
    task_generation: u64,
    socket: UdpSocket,
    stats: Arc<GossipStats>,
    seeds: Seeds,
    publish: watch::Sender<Arc<GossipState>>,
    commands: mpsc::UnboundedReceiver<Command>,
    /// The peers that the current task last saw, and the departed ones.
    seen: Vec<Seen>,
    departed: Departed,
    /// The live peers of the previous task. They count as live until the new task has had time to hear them.
    carried: Vec<Seen>,
    carried_until: Instant,
    ticks: usize,
}

enum GossipEnd {
    Shutdown,
    Died(String),
}

impl Supervisor {
    async fn run(mut self, mut task: GossipTask) {
        let mut backoff = BACKOFF_MIN;
        loop {
            let started = Instant::now();
            let reason = match self.supervise(task).await {
                GossipEnd::Shutdown => return,
                GossipEnd::Died(reason) => reason,
            };
            backoff = if started.elapsed() >= HEALTHY { BACKOFF_MIN } else { (backoff * 2).min(BACKOFF_MAX) };
            tracing::error!(reason, pause_ms = backoff.as_millis() as u64, "the gossip task ended; restarting it");
            task = loop {
                if self.pause(backoff).await {
                    return;
                }
                // A clock that was set back must not repeat an old generation.
                self.task_generation = kv_store::clock::generation().max(self.task_generation + 1);
                match GossipTask::begin(&self).await {
                    Ok(task) => break task,
                    Err(error) => tracing::error!(%error, "cannot restart the gossip task yet"),
                }
                backoff = (backoff * 2).min(BACKOFF_MAX);
            };
            self.stats.restarts.fetch_add(1, Ordering::Relaxed);
            // Keep the live peers for as long as the failure detector needs to detect a death.
            self.carried = std::mem::take(&mut self.seen).into_iter().filter(|seen| seen.peer.live).collect();
            self.carried_until = Instant::now() + self.interval() * 10;
            for seen in &self.carried {
                task.contact(seen.peer.info.address);
            }
        }
    }

    fn interval(&self) -> Duration {
        Duration::from_millis(self.cfg.interval_ms.max(1))
    }

    /// Waits before a restart and handles commands meanwhile. Returns `true` on shutdown.
    async fn pause(&mut self, pause: Duration) -> bool {
        let deadline = Instant::now() + pause;
        loop {
            tokio::select! {
                _ = tokio::time::sleep_until(deadline) => return false,
                command = self.commands.recv() => match command {
                    None | Some(Command::Shutdown) => return true,
                    Some(command) => self.handle_command(command, None).await,
                },
            }
        }
    }

    /// Handles commands and refreshes the gossip state until the task ends.
    async fn supervise(&mut self, task: GossipTask) -> GossipEnd {
        let mut tick = tokio::time::interval(self.interval());
        tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut ended = Box::pin(task.ended());
        let mut changes = task.changes().await;
        let news = task.news().await;
        loop {
            tokio::select! {
                reason = &mut ended => return GossipEnd::Died(reason),
                command = self.commands.recv() => match command {
                    None => return GossipEnd::Shutdown,
                    Some(Command::Shutdown) => {
                        self.contact_all(&task);
                        task.end().await;
                        return GossipEnd::Shutdown;
                    }
                    Some(command) => self.handle_command(command, Some(&task)).await,
                },
                _ = tick.tick() => {
                    self.ticks = self.ticks.wrapping_add(1);
                    self.refresh(&task).await;
                    self.contact_seeds(&task);
                    self.contact_departed(&task);
                }
                Ok(()) = changes.changed() => self.refresh(&task).await,
                () = news.notified() => self.refresh(&task).await,
            }
        }
    }

    async fn handle_command(&mut self, command: Command, task: Option<&GossipTask>) {
        match command {
            Command::Phase(phase, done) => {
                self.published.phase = phase;
                if let Some(task) = task {
                    task.publish(PHASE, phase.as_str()).await;
                    self.contact_all(task);
                }
                let _ = done.send(());
            }
            Command::Vote(vote) => {
                if let Some(task) = task {
                    task.publish_vote(&vote).await;
                    self.contact_some(task);
                }
                self.published.vote = vote;
            }
            Command::Hurry => task.into_iter().for_each(|task| self.contact_some(task)),
            Command::TellAll => task.into_iter().for_each(|task| self.contact_all(task)),
            Command::Number(name, value, done) => {
                let fits = (1..=NUMBER_NAME_MAX).contains(&name.len()) && name.is_ascii();
                if fits && (self.published.numbers.len() < NUMBERS_MAX || self.published.numbers.contains_key(&name)) {
                    if let Some(task) = task {
                        task.publish(&format!("{NUMBER}{name}"), &value.to_string()).await;
                    }
                    self.published.numbers.insert(name, value);
                } else {
                    tracing::error!(name, "cannot publish a number: the gossip state is full");
                }
                let _ = done.send(());
            }
            #[cfg(any(test, feature = "testing"))]
            Command::EndTask => {
                if let Some(task) = task {
                    task.abort();
                }
            }
            Command::Shutdown => {}
        }
    }

    /// The peers that were live at the last refresh.
    fn live(&self) -> impl Iterator<Item = &NodeInfo> {
        self.seen.iter().filter(|seen| seen.peer.live).map(|seen| &seen.peer.info)
    }

    fn contact_all(&self, task: &GossipTask) {
        self.live().for_each(|info| task.contact(info.address));
    }

    fn contact_some(&self, task: &GossipTask) {
        let mut live: Vec<_> = self.live().collect();
        let seed = self.task_generation.wrapping_add(self.ticks as u64);
        live.sort_by_cached_key(|info| xxhash_rust::xxh3::xxh3_64_with_seed(info.node_id.as_bytes(), seed));
        live.iter().take(HURRIED_MAX).for_each(|info| task.contact(info.address));
    }

    /// Whether a live node has this address.
    fn hears(&self, address: SocketAddr) -> bool {
        self.live().any(|info| info.address == address)
    }

    /// Contacts silent seeds. While no peer is live or this node is joining, it contacts up to [`SEEDS_PER_TICK`], so
    /// that hosts that start together found one cluster. Otherwise it contacts one: a restarted seed that has no seeds
    /// itself must learn of its cluster before it founds another.
    fn contact_seeds(&self, task: &GossipTask) {
        let alone = self.live().next().is_none();
        let eager = alone || self.published.phase == Phase::Joining;

        let silent: Vec<_> = self.seeds.others().into_iter().filter(|address| !self.hears(*address)).collect();
        let count = if eager { SEEDS_PER_TICK } else { 1 };
        for offset in 0..count.min(silent.len()) {
            task.contact(silent[(self.ticks + offset) % silent.len()]);
        }
    }

    /// Contacts one departed peer. The two sides of a partition find each other this way, even without common seeds.
    fn contact_departed(&self, task: &GossipTask) {
        if let Some(address) = self.departed.address(self.ticks).filter(|address| !self.hears(*address)) {
            task.contact(address);
        }
    }

    async fn refresh(&mut self, task: &GossipTask) {
        self.seen = self.departed.complete(task.peers().await);
        if Instant::now() < self.carried_until {
            for old in &self.carried {
                if !self.seen.iter().any(|seen| seen.peer.live && seen.place() == old.place()) {
                    self.seen.push(old.clone());
                }
            }
        }
        let gossip_state = task::gossip_state(&self.cfg, &self.seen, self.seeds.are_me());
        let seeds_silent = !self.seeds.are_heard(|address| self.hears(address));
        let seeds_heard = self.seeds.heard(|address| self.hears(address));
        self.seeds.set_alone(!gossip_state.peers.iter().any(|peer| peer.live && !peer.info.client));
        self.publish.send_replace(Arc::new(GossipState { seeds_silent, seeds_heard, ..gossip_state }));
    }
}

#[cfg(test)]
mod tests;
