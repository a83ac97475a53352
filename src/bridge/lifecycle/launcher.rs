//! Starts the node: as a process of its own, or as a thread of the process that wins the node mutex in the segment.

use std::io;
use std::os::fd::AsRawFd;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use kv_net::dataplane::{UnixAddr, is_served};
use kv_node::{Job, LogSink, NodeRole, RunsAs, Start};
use kv_store::config::{Config, Runtime, SnapshotPath};
use kv_store::segment::Segment;
use kv_store::segment::annex::{Maker, Usage};
use kv_store::segment::stdio;
use kv_store::signals::with_signals_blocked;
use kv_store::snapshot::{Snapshots, WRITE_TIMEOUT};
use parking_lot::Mutex;

use super::fork::{OfProcess, pid};
use super::identity::config_hash;
use super::sapi::Sapi;
use super::{presence, process, restraints, wait_until};
use crate::bridge::transport::channel::NodeQueue;

/// Time between two checks of whether the segment's node is gone.
const LOOK_EVERY_MS: u64 = 100;

/// Time between two starts of a segment's node: a pile of requests that find it gone starts one.
const START_PAUSE_MS: u64 = 500;

/// The longest wait for the end of a killed node, in milliseconds. On a disk that hangs, it may never end.
const KILLED_WAIT_MS: u64 = 10_000;

/// After a request has found the node of a script, scripts leave the node to the server for so many milliseconds.
const SERVER_WAITS_MS: u64 = 3_000;
/// How much longer than `leave_timeout_ms` the end of PHP may take.
pub(crate) const LEAVE_SLACK: Duration = Duration::from_millis(500);

/// Time between two checks of a node's thread that must stop.
const STOP_POLL: Duration = Duration::from_millis(1);

/// How long the first call waits for a standalone node to listen, in milliseconds.
const LISTEN_WAIT_MS: u64 = 2_000;

/// A script that sets this variable before its first call uses a server's node, and never starts one.
const ATTACH_ONLY_VARIABLE: &str = "EPHPM_KV_ATTACH_ONLY";

/// Whether this script has asked to start no node.
pub(crate) fn only_attaches(sapi: &Sapi) -> bool {
    sapi.is_cli() && std::env::var_os(ATTACH_ONLY_VARIABLE).is_some()
}

/// The node, where this process runs it.
pub(crate) struct NodeLauncher {
    config: Config,
    runtime: Runtime,
    sapi: Sapi,
    segment: Arc<Segment>,
    /// Where the node logs.
    pub(crate) log: LogSink,
    snapshots: Option<Snapshots>,
    /// Where the node listens.
    sockets: Vec<UnixAddr>,
    /// Hash of the node's settings and of the module's file.
    config_hash: u64,
    /// A request has begun: not before that.
    armed: AtomicBool,
    /// Another segment's node holds the host socket, so this segment's node is a guest.
    guest: AtomicBool,
    running: Mutex<OfProcess<Option<Running>>>,
    next_look_ms: AtomicU64,
    /// The last killed node that this process has waited for, and since when.
    killed: Mutex<(u32, u64)>,
}

struct Running {
    channel: Arc<NodeQueue>,
    thread: JoinHandle<()>,
}

impl NodeLauncher {
    /// Starts nothing.
    pub(crate) fn new(
        mut config: Config,
        sapi: &Sapi,
        sockets: Vec<UnixAddr>,
        segment: Arc<Segment>,
        log: LogSink,
        snapshots: Option<Snapshots>,
    ) -> Self {
        kv_node::watch_panics();
        if snapshots.is_none() {
            config.snapshot = SnapshotPath::Off;
        }
        Self {
            snapshots,
            sockets,
            runtime: sapi.runtime_for(&config),
            sapi: sapi.clone(),
            config_hash: config_hash(&config),
            config,
            segment,
            log,
            armed: AtomicBool::new(false),
            guest: AtomicBool::new(false),
            running: Mutex::default(),
            next_look_ms: AtomicU64::new(0),
            killed: Mutex::default(),
        }
    }

    /// From now on a node may be started.
    pub(crate) fn arm(&self) {
        self.armed.store(true, Ordering::Relaxed);
    }

    /// The settings or the module may have changed. A node with another config hash then exits.
    pub(crate) fn renew(&self) {
        let in_cluster = self.config.starts_cluster();
        self.segment.annex().standalone_hash.store(if in_cluster { 0 } else { self.config_hash }, Ordering::Release);
        if in_cluster {
            self.segment.table().wanted_config_hash.store(self.config_hash, Ordering::Release);
        } else {
            self.segment.table().retire();
        }
    }

    /// Whether the latest node is from before a reload to this process's settings or module.
    pub(crate) fn replaces_node(&self) -> bool {
        let is_of_script = self.is_script() && self.segment.annex().script_node.is_set();
        self.segment.awaits_node(self.config_hash) && !is_of_script
    }

    /// Whether this process should start a node now that waits for the running one to exit.
    fn needs_successor(&self) -> bool {
        self.runtime == Runtime::Process
            && !self.sapi.is_script()
            && self.segment.awaits_node(self.config_hash)
            && self.segment.annex().successor_hash.load(Ordering::Acquire) != self.config_hash
    }

    /// Whether this segment is still one of several that processes of the host have made at once. Then the first node
    /// that listens wins. Without a cluster, each master is a host.
    pub(crate) fn may_yield(&self) -> bool {
        match self.config.starts_cluster() {
            true => !self.segment.table().has_had_node(),
            false => self.sapi.is_cli() && !self.segment.annex().has_join_ended(),
        }
    }

    /// Whether another segment has won. Its node listens, or it is standalone and its processes live.
    pub(crate) fn has_rival(&self) -> bool {
        let is_taken = |address| is_served(address) || !self.config.starts_cluster() && presence::is_shown(address);
        self.may_yield() && !self.guest.load(Ordering::Relaxed) && self.sockets.first().is_some_and(is_taken)
    }

    /// Another segment's node holds the host socket, and has refused this process because of `why`.
    pub(crate) fn be_guest(&self, why: &str) {
        if !self.guest.swap(true, Ordering::Relaxed) && !self.is_script() {
            let _here = self.log.install();
            tracing::warn!("cannot attach to this host's node, joining as a client: {why}");
        }
    }

    /// The queue to the node, if it is a thread of this process.
    pub(crate) fn channel(&self) -> Option<Arc<NodeQueue>> {
        let mut running = self.running.lock();
        // A thread that ended (it lost the node mutex to another process, say) answers nothing: the socket does.
        let alive = running.own_without_drop().as_ref().filter(|running| !running.thread.is_finished())?;
        Some(alive.channel.clone())
    }

    /// Starts the node unless some process of the segment runs it. Cheap when called often.
    pub(crate) fn ensure(&self, now_ms: u64) {
        if self.is_missing(now_ms) {
            self.start(now_ms);
        }
    }

    /// Whether the segment has no node and this process may start one. The check is throttled.
    pub(crate) fn is_missing(&self, now_ms: u64) -> bool {
        let looked = now_ms < self.next_look_ms.load(Ordering::Relaxed);
        let seems_there = self.segment.table().node_pid.load(Ordering::Relaxed) != 0;
        if looked && seems_there || !self.is_armed() {
            return false;
        }
        self.next_look_ms.store(now_ms + LOOK_EVERY_MS, Ordering::Relaxed);
        if !self.sapi.is_script() && self.segment.annex().script_node.is_set() {
            self.segment.annex().server_waits_until_ms.store(now_ms + SERVER_WAITS_MS, Ordering::Relaxed);
        }
        // This only probes the lock. A running node holds it all the time.
        self.segment.node_mutex().try_lock().is_some() || self.needs_successor()
    }

    fn is_armed(&self) -> bool {
        self.armed.load(Ordering::Relaxed) && !only_attaches(&self.sapi)
    }

    /// Begins the time for which calls wait for the segment's first node, unless it has begun.
    pub(crate) fn begin_join_wait(&self, now_ms: u64) {
        let in_cluster = self.config.starts_cluster();
        if self.is_armed() && (in_cluster || self.may_yield()) {
            let until_ms = now_ms + if in_cluster { self.config.join_wait_ms } else { LISTEN_WAIT_MS };
            let _ =
                self.segment.annex().join_until_ms.compare_exchange(0, until_ms, Ordering::AcqRel, Ordering::Relaxed);
        }
    }

    /// Starts the node.
    pub(crate) fn start(&self, now_ms: u64) {
        if !self.is_wanted(now_ms) || self.segment.is_damaged() || self.awaits_killed_node(now_ms) {
            return;
        }
        let successor_hash = &self.segment.annex().successor_hash;
        let is_successor =
            self.needs_successor() && successor_hash.swap(self.config_hash, Ordering::AcqRel) != self.config_hash;
        if !self.segment.table().may_start(now_ms, START_PAUSE_MS) && !is_successor {
            return;
        }
        let _stdio = stdio::reserve();
        if self.guest.load(Ordering::Relaxed) && !self.sockets.first().is_some_and(is_served) {
            // The host socket is free, so this segment's node can take it.
            self.guest.store(false, Ordering::Relaxed);
        }
        let started = if self.runtime == Runtime::Process { self.start_process() } else { self.start_thread() };
        let Err(error) = started else { return };
        let effect = if self.config.starts_cluster() {
            "counting alone (degraded)"
        } else {
            "writing a snapshot only at the stop"
        };
        let reason = format!("cannot start the node {}, {effect}: {error}", self.runtime.name());
        let _here = self.log.install();
        tracing::error!("{reason}");
        self.segment.table().reason.set(&reason);
        self.segment.annex().end_join_wait();
    }

    /// Whether a killed node still has its sockets. The kernel frees the node mutex when the first thread ends, and closes
    /// the sockets with the last one. A node that started in between would take them for those of another segment.
    fn awaits_killed_node(&self, now_ms: u64) -> bool {
        let node = self.segment.table().node_pid.load(Ordering::Acquire);
        if node == 0 || !process::is_ending(node) {
            return false;
        }
        let mut killed = self.killed.lock();
        if killed.0 != node {
            *killed = (node, now_ms);
        }
        now_ms < killed.1 + KILLED_WAIT_MS
    }

    /// Whether the segment should get a node of this process.
    fn is_wanted(&self, now_ms: u64) -> bool {
        let annex = self.segment.annex();
        match annex.usage() {
            Usage::Open if !self.config.starts_cluster() => true,
            Usage::Open if self.is_script() && now_ms < annex.server_waits_until_ms.load(Ordering::Relaxed) => false,
            Usage::Open => !self.segment.table().is_retired(),
            Usage::Closing => false,
            // It delivers the script's shares, until the script has moved to the server's new segment.
            Usage::Closed => self.is_script(),
        }
    }

    fn start_process(&self) -> io::Result<()> {
        let descriptors = self.segment.descriptors();
        let mut start =
            self.plan(RunsAs::Process { log_owner: Some(self.sapi.founder).filter(|_| self.sapi.is_cli()) });
        if self.is_script() && self.segment.annex().maker() != Maker::Script {
            // It is the server's segment, so the server decides about its node.
            start.config_hash = self.segment.wanted_hash();
            start.idle_timeout = Duration::ZERO;
        } else {
            self.renew();
        }
        let keep = [vec![descriptors.memory.as_raw_fd(), descriptors.hangup.as_raw_fd()], start.files()].concat();
        let title = format!("ephpm_kv: node {}", self.node_id());
        let run = || {
            // The limits of a master are those that the operator has given the whole service.
            if self.sapi.is_cli() {
                restraints::lift();
            }
            let here = start.log.install();
            restraints::leave_before_cpu_limit();
            drop(here);
            kv_node::run(start);
        };
        let detach = if self.sapi.is_cli() { process::detach_and_reap } else { process::detach };
        let started = detach(&title, &keep, run);
        if let Some(snapshots) = self.snapshots.as_ref().filter(|_| self.sapi.is_script()) {
            // The node must be able to give the file back to its server, whatever this script does then.
            snapshots.file.leave_lock_to_children();
        }
        started
    }

    fn start_thread(&self) -> io::Result<()> {
        let mut running = self.running.lock();
        let running = running.own_without_drop();
        if let Some(ended) = running.take_if(|previous| previous.thread.is_finished()) {
            let _ = ended.thread.join();
        } else if running.is_some() {
            // Started a moment ago and about to take the node mutex.
            return Ok(());
        }
        let (channel, jobs) = NodeQueue::new()?;
        let start = self.plan(RunsAs::Thread { jobs, wake_fd: channel.wake_fd() });
        let builder = std::thread::Builder::new().name("ephpm_kv".to_string());
        // A thread inherits the mask: PHP's signals must be PHP's.
        let thread = with_signals_blocked(|| builder.spawn(move || kv_node::run(start)))?;
        *running = Some(Running { channel: Arc::new(channel), thread });
        Ok(())
    }

    fn plan(&self, runs_as: RunsAs) -> Start {
        let is_refused = self.guest.load(Ordering::Relaxed);
        Start {
            guest_id: self.guest_id(),
            node_role: match (self.is_script(), is_refused) {
                (true, _) => NodeRole::Script,
                (false, true) => NodeRole::Guest,
                (false, false) => NodeRole::Host,
            },
            config: self.config.clone(),
            segment: self.segment.clone(),
            runs_as,
            config_hash: self.config_hash,
            snapshots: self.snapshots.clone(),
            sockets: if is_refused { Vec::new() } else { self.sockets.clone() },
            yields: self.may_yield(),
            idle_timeout: self.sapi.idle_timeout(&self.config),
            log: if self.is_script() || self.sapi.is_script() && !self.config.starts_cluster() {
                self.log.clone().errors_only()
            } else {
                self.log.clone()
            },
        }
    }

    /// Whether its node is a client for the host's scripts, until a server runs one.
    fn is_script(&self) -> bool {
        self.sapi.may_become_server(&self.config)
    }

    /// The node id that a node started here has.
    pub(crate) fn node_id(&self) -> String {
        if self.is_script() || self.guest.load(Ordering::Relaxed) { self.guest_id() } else { self.config.host_id() }
    }

    /// The same with this process's id.
    fn guest_id(&self) -> String {
        let suffix = format!("#{}", pid());
        let mut node_id = self.config.host_id();
        node_id.truncate(kv_store::segment::table::NODE_ID_LEN_MAX - suffix.len());
        node_id + &suffix
    }

    /// Stops the node gracefully, if it runs in this process.
    pub(crate) fn stop(&self) {
        let Some(running) = self.running.lock().own_without_drop().take() else { return };
        let timeout = Duration::from_millis(self.config.leave_timeout_ms);
        let patience = timeout + if self.snapshots.is_some() { WRITE_TIMEOUT } else { LEAVE_SLACK };
        let mut deadline = Instant::now() + patience;
        wait_until(patience, STOP_POLL, || running.channel.post(Job::Stop { timeout }) || running.thread.is_finished());
        let latest = deadline + WRITE_TIMEOUT;
        while !running.thread.is_finished() && Instant::now() < deadline {
            if self.segment.annex().is_handing_over.is_set() {
                deadline = deadline.max(Instant::now() + LEAVE_SLACK).min(latest);
            }
            std::thread::sleep(STOP_POLL);
        }
        if running.thread.is_finished() {
            let _ = running.thread.join();
            if !self.sapi.is_cli() {
                // FrankenPHP starts the module again at `opcache_reset()`. Calls then wait for the next node.
                self.segment.annex().join_until_ms.store(0, Ordering::Release);
            }
        } else {
            // The thread uses only memory that outlives it, and the module stays mapped, so the process may exit. Its
            // eventfd must stay open.
            std::mem::forget(running);
        }
    }
}
