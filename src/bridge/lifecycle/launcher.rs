//! Starting the node: at the first request that needs it, as a thread of the process that wins the node mutex in the
//! segment, or as a process of its own.

use std::os::fd::AsRawFd;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use kv_net::dataplane::{UnixAddr, is_served};
use kv_node::{Job, LogSink, NodeRole, RunsAs, Start, host_address};
use kv_store::config::{Config, Role, Runtime};
use kv_store::segment::Segment;
use kv_store::segment::annex::Usage;
use kv_store::snapshot::{Snapshots, WRITE_TIMEOUT};
use parking_lot::Mutex;

use super::fork::{OfProcess, pid, with_signals_blocked};
use super::identity::{config_hash, local_sockets};
use super::process;
use super::sapi::Sapi;
use crate::bridge::transport::channel::NodeQueue;

/// Time between two checks of whether the segment's node is gone.
const LOOK_EVERY_MS: u64 = 100;

/// Time between two starts of a segment's node: a pile of requests that find it gone starts one.
const START_PAUSE_MS: u64 = 500;

/// After a request has found the node of a script, scripts leave the node to the server for so many milliseconds.
const SERVER_WAITS_MS: u64 = 3_000;
/// How much longer than `leave_timeout_ms` the end of PHP may take.
pub(crate) const LEAVE_SLACK: Duration = Duration::from_millis(500);

/// The node, where this process runs it.
pub(crate) struct NodeLauncher {
    config: Config,
    runtime: Runtime,
    cli: bool,
    segment: Arc<Segment>,
    log: LogSink,
    snapshots: Option<Snapshots>,
    local_sockets: Vec<UnixAddr>,
    /// Hash of the node's settings and of the module's file.
    config_hash: u64,
    /// A request has begun: not before that.
    armed: AtomicBool,
    /// Another segment's node holds the host socket, so this segment's node is a guest.
    guest: AtomicBool,
    running: Mutex<Option<OfProcess<Running>>>,
    next_look_ms: AtomicU64,
}

struct Running {
    channel: Arc<NodeQueue>,
    thread: JoinHandle<()>,
}

impl NodeLauncher {
    /// Starts nothing.
    pub(crate) fn new(
        config: Config,
        sapi: &Sapi,
        segment: Arc<Segment>,
        log: LogSink,
        snapshots: Option<Snapshots>,
    ) -> Self {
        kv_node::watch_panics();
        Self {
            snapshots,
            local_sockets: local_sockets(&config, sapi),
            runtime: sapi.runtime_for(&config),
            cli: sapi.is_cli(),
            config_hash: config_hash(&config),
            config,
            segment,
            log,
            armed: AtomicBool::new(false),
            guest: AtomicBool::new(false),
            running: Mutex::new(None),
            next_look_ms: AtomicU64::new(0),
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
        self.segment.table().wanted_config_hash.load(Ordering::Acquire) == self.config_hash
            && self.segment.annex().started_for_hash.load(Ordering::Acquire) != self.config_hash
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
        let running = self.running.lock();
        // A thread that ended (it lost the node mutex to another process, say) answers nothing: the socket does.
        let alive = running.as_ref()?.get().filter(|running| !running.thread.is_finished())?;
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
        if looked && seems_there || !self.armed.load(Ordering::Relaxed) {
            return false;
        }
        self.next_look_ms.store(now_ms + LOOK_EVERY_MS, Ordering::Relaxed);
        if !self.cli && self.segment.annex().script_node.load(Ordering::Acquire) != 0 {
            self.segment.annex().server_waits_until_ms.store(now_ms + SERVER_WAITS_MS, Ordering::Relaxed);
        }
        // This only probes the lock. A running node holds it all the time.
        self.segment.node_mutex().try_lock().is_some()
    }

    /// Begins the time for which calls wait for the segment's first node, unless it has begun.
    pub(crate) fn begin_join_wait(&self, now_ms: u64) {
        if self.armed.load(Ordering::Relaxed) {
            let until_ms = now_ms + self.config.join_wait_ms;
            let _ =
                self.segment.annex().join_until_ms.compare_exchange(0, until_ms, Ordering::AcqRel, Ordering::Relaxed);
        }
    }

    /// Starts the node.
    pub(crate) fn start(&self, now_ms: u64) {
        let table = self.segment.table();

        if !self.is_wanted(now_ms) || self.segment.is_damaged() || !table.may_start(now_ms, START_PAUSE_MS) {
            return;
        }
        if self.guest.load(Ordering::Relaxed) && !host_address(&self.config).is_some_and(|host| is_served(&host)) {
            // The host socket is free, so this segment's node can take it.
            self.guest.store(false, Ordering::Relaxed);
        }
        match self.runtime {
            Runtime::Process => self.start_process(),
            Runtime::Thread | Runtime::Auto => self.start_thread(),
        }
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

    fn start_process(&self) {
        self.renew();
        let descriptors = self.segment.descriptors();
        let start = self.plan(RunsAs::Process);
        let keep = [vec![descriptors.memory.as_raw_fd(), descriptors.hangup.as_raw_fd()], start.files()].concat();
        let title = format!("ephpm_kv: node {}", start.node_id);
        if let Err(error) = process::detach(&title, &keep, || kv_node::run(start)) {
            let effect = if self.config.starts_cluster() {
                "counting alone (degraded)"
            } else {
                "writing a snapshot only at the stop"
            };
            let reason = format!("cannot start the node process, {effect}: {error}");
            let _here = self.log.install();
            tracing::error!("{reason}");
            self.segment.table().reason.set(&reason);
            self.segment.annex().end_join_wait();
        }
    }

    fn start_thread(&self) {
        let mut running = self.running.lock();
        if let Some(previous) = running.take().and_then(OfProcess::into_inner) {
            if !previous.thread.is_finished() {
                // Started a moment ago and about to take the node mutex.
                *running = Some(OfProcess::new(previous));
                return;
            }
            let _ = previous.thread.join();
        }
        let Ok((channel, jobs)) = NodeQueue::new() else { return };
        let channel = Arc::new(channel);
        let start = self.plan(RunsAs::Thread { jobs, wake_fd: channel.wake_fd() });
        let builder = std::thread::Builder::new().name("ephpm_kv".to_string());
        // A thread inherits the mask: PHP's signals must be PHP's.
        let spawned = with_signals_blocked(|| builder.spawn(move || kv_node::run(start)));
        if let Ok(thread) = spawned {
            *running = Some(OfProcess::new(Running { channel, thread }));
        }
    }

    fn plan(&self, runs_as: RunsAs) -> Start {
        let script = self.is_script();
        let guest = script || self.guest.load(Ordering::Relaxed);
        Start {
            node_id: if guest { self.guest_id() } else { self.config.host_id() },
            guest_id: self.guest_id(),
            client: guest || self.config.role == Role::Client,
            node_role: match (script, guest) {
                (true, _) => NodeRole::Script,
                (false, true) => NodeRole::Guest,
                (false, false) => NodeRole::Host,
            },
            config: self.config.clone(),
            segment: self.segment.clone(),
            runs_as,
            config_hash: self.config_hash,
            snapshots: self.snapshots.clone(),
            local_sockets: self.local_sockets.clone(),
            log: if script { self.log.clone().errors_only() } else { self.log.clone() },
        }
    }

    /// A CLI script whose node is for itself alone.
    fn is_script(&self) -> bool {
        self.cli && self.config.role == Role::Auto
    }

    /// The node id that a node started here has.
    pub(crate) fn node_id(&self) -> String {
        if self.is_script() || self.guest.load(Ordering::Relaxed) { self.guest_id() } else { self.config.host_id() }
    }

    /// The same with this process's id.
    fn guest_id(&self) -> String {
        let (mut node_id, suffix) = (self.config.host_id(), format!("#{}", pid()));
        node_id.truncate(kv_store::segment::table::NODE_ID_LEN_MAX - suffix.len());
        node_id.push_str(&suffix);
        node_id
    }

    /// Stops the node gracefully, if it runs in this process.
    pub(crate) fn stop(&self) {
        let Some(running) = self.running.lock().take().and_then(OfProcess::into_inner) else { return };
        let timeout = Duration::from_millis(self.config.leave_timeout_ms);
        let deadline = Instant::now() + timeout + if self.snapshots.is_some() { WRITE_TIMEOUT } else { LEAVE_SLACK };
        while !running.channel.post(Job::Stop { timeout }) {
            if running.thread.is_finished() || Instant::now() >= deadline {
                break;
            }
            std::thread::sleep(Duration::from_millis(1));
        }
        while !running.thread.is_finished() && Instant::now() < deadline {
            std::thread::sleep(Duration::from_millis(1));
        }
        if running.thread.is_finished() {
            let _ = running.thread.join();
        } else {
            // The thread uses only memory that outlives it, and the module stays mapped, so the process may exit. Its
            // eventfd must stay open.
            std::mem::forget(running);
        }
    }
}
