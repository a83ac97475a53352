//! The extension in one process: it opens the segment, and follows the start and the end of each request.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use kv_node::inspect;
use kv_node::{LogSink, open_store, publish_first_state};
use kv_store::config::secret::Keyring;
use kv_store::config::{Config, LogTarget, Runtime, SocketName};
use kv_store::error::{Refusal, SetupError};
use kv_store::segment::Segment;
use kv_store::segment::annex::Maker;
use kv_store::segment::descriptors::Notice;
use kv_store::snapshot::{SnapshotFile, Snapshots};
use kv_store::store::Store;

use super::calls::{held_locks, thread_stats};
use super::lifecycle::find_segment::{SegmentSource, find};
use super::lifecycle::follow::{Follower, is_in_cluster};
use super::lifecycle::fork::{close_pipe_in_daemon, pid};
use super::lifecycle::identity::settings_hash;
use super::lifecycle::launcher::NodeLauncher;
use super::lifecycle::priority::give_way_to_node;
use super::lifecycle::sapi::Sapi;
use super::lifecycle::snapshot::{link_file, open_file};
use super::lifecycle::sockets::Sockets;
use super::lifecycle::{early_start, family, listeners, presence};
use super::transport::socket::NodeSocket;

/// The extension in this process.
pub struct Host {
    /// The segment that the module has started with; `Err`: why there is none.
    first: Result<SegmentAccess, String>,
}

/// What a [`SegmentAccess`] is made of.
pub(crate) struct Parts {
    pub(super) config: Config,
    pub(super) sapi: Sapi,
    pub(super) segment: Arc<Segment>,
    pub(super) source: SegmentSource,
    /// Absent in a process that starts no node.
    pub(super) log: Option<LogSink>,
    pub(super) file: Option<Arc<SnapshotFile>>,
}

/// What this process needs to work on one segment: its store, the way to its node, and its snapshots.
pub(crate) struct SegmentAccess {
    pub(super) config: Config,
    pub(super) segment: Arc<Segment>,
    pub(super) source: SegmentSource,
    /// The process that has got the segment. Those that it forks inherit it.
    opened_by: u32,
    pub(super) store: Store,
    /// Absent without a cluster.
    pub(super) launcher: Option<NodeLauncher>,
    /// The launcher of a host without a cluster. Its node takes no calls.
    standalone: Option<NodeLauncher>,
    pub(super) snapshots: Option<Snapshots>,
    /// Present in a script that follows the host's server from segment to segment.
    pub(super) follower: Option<Follower>,
    pub(super) socket: NodeSocket,
    /// A cluster is configured, whether or not it may start.
    pub(super) clustered: bool,
    pub(super) sapi: Sapi,
    pub(super) sockets: Sockets,
    pub(super) log: Option<LogSink>,
    /// This script has found no server at its start, and has not used the store yet.
    pub(super) is_undecided: AtomicBool,
    /// The segment has (or has had) a node, or needs none: it stays this process's, and calls wait for no join.
    pub(super) settled: AtomicBool,
    /// After a reload that replaces the node, calls wait for the new one until then. Coarse monotonic milliseconds.
    pub(super) replacing_until_ms: AtomicU64,
    /// The host's segment, when it turned out later that there is one.
    successor: OnceLock<Box<SegmentAccess>>,
}

impl Host {
    /// Finds or makes the host segment; starts no thread or process and opens no port. `keyring` has the keys of the
    /// cluster's secrets. `warn` gets warnings for the operator.
    pub fn open(mut config: Config, keyring: &Keyring, sapi: Sapi, warn: fn(&str)) -> Result<Self, SetupError> {
        check_unix_sockets(&mut config, &sapi, warn);
        let (segment, source) = find(&config, &sapi, warn)?;
        settle_secret(&mut config, keyring, &segment, source, !sapi.is_cli(), warn);
        if let Some(refusal) = &config.refusal {
            warn(&format!("no cluster is started, this host counts alone: {refusal}"));
        }
        let may_become_server = sapi.may_become_server(&config);
        if may_become_server {
            listeners::note_inherited(&[]);
        }
        let must_load = &segment.annex().snapshot.must_load;
        let will_load = source == SegmentSource::Fresh || must_load.is_set();
        let is_visitor = is_visitor(&config, &sapi, &segment, source);
        let file = if is_visitor { None } else { open_file(&config, &sapi, will_load, warn) };
        must_load.set(will_load && (file.is_some() || may_become_server));
        if source != SegmentSource::Node
            && let Err(error) = link_file(&config, &sapi, file.as_deref())
        {
            warn(&format!("ephpm_kv.snapshot: cannot tell scripts where the snapshot is: {error}"));
        }
        let is_found = || sapi.is_server() && config.socket != SocketName::Off;
        let has_node = config.starts_cluster() || file.is_some() || is_found();
        let log = (has_node && !is_visitor).then(|| open_log(&config, &sapi, warn)).transpose()?;
        if let Some(log) = log.as_ref().filter(|_| sapi.executes_itself() && !config.starts_cluster()) {
            close_pipe_in_daemon(log.descriptor());
        }
        family::found(&segment, &sapi).map_err(|error| SetupError::new("ephpm_kv process family", error))?;
        let is_undecided = sapi.is_script() && source == SegmentSource::Fresh;
        let access = SegmentAccess::over(Parts { config, sapi, segment, source, log, file })?;
        access.is_undecided.store(is_undecided, Ordering::Relaxed);
        access.publish_settings();
        Ok(Self { first: Ok(access) })
    }

    /// Has a server's node start without waiting for a visitor. `begin_request` must call [`Self::request_start`].
    pub fn start_early(&self, begin_request: fn()) {
        let Ok(access) = self.current() else { return };
        presence::hide();
        if let Some(launcher) = access.any_launcher().filter(|_| access.sapi.is_server() && !access.sapi.is_cli()) {
            presence::show(&access.sockets.own);
            early_start::arrange(&access.sapi, &launcher.log, begin_request);
        }
    }

    /// A host that refuses everything and says why.
    pub fn disabled(reason: String) -> Self {
        Self { first: Err(reason) }
    }

    /// The segment in use; `Err`: why there is none.
    #[inline(always)]
    pub(super) fn current(&self) -> Result<&SegmentAccess, &str> {
        Ok(self.first.as_ref().map_err(String::as_str)?.latest())
    }

    /// The segment for a call. The first calls of a host wait here until its node has joined.
    #[inline(always)]
    pub(super) fn access(&self) -> Result<&SegmentAccess, Refusal> {
        match self.current() {
            Ok(access) if access.settled.load(Ordering::Relaxed) && !access.must_follow() => Ok(access),
            _ => self.access_unsettled(),
        }
    }

    #[cold]
    fn access_unsettled(&self) -> Result<&SegmentAccess, Refusal> {
        let Ok(access) = self.current() else {
            thread_stats::set_degraded(false);
            return Err(Refusal::Disabled);
        };
        let access = if access.must_follow() { self.follow(access) } else { access };
        Ok(if access.settled.load(Ordering::Relaxed) { access } else { self.wait_for_join(access) })
    }

    /// Every access of this process, oldest first.
    fn accesses(&self) -> impl Iterator<Item = &SegmentAccess> {
        std::iter::successors(self.first.as_ref().ok(), |access| access.successor.get().map(Box::as_ref))
    }

    /// Frees the segments before `access`. A call in progress may still use `access` itself.
    pub(super) fn release_before(&self, access: &SegmentAccess) {
        let before = self.accesses().take_while(|it| !Arc::ptr_eq(&it.segment, &access.segment));
        before.for_each(|it| it.segment.release());
    }

    /// Makes sure that the host of `access` outlives this process, if it is the child of one that has another segment.
    pub(super) fn keep_for_parent(&self, access: &SegmentAccess) {
        let inherited = self.accesses().filter(|it| it.opened_by != pid() && access.sapi.is_cli()).last();
        if let Some(Err(error)) = inherited.map(|it| family::keep_for_parent(&it.segment, &access.segment)) {
            let _here = access.log.as_ref().map(LogSink::install);
            tracing::error!(%error, "cannot start the keeper process: the host may end before this process's parent");
        }
    }

    /// At the start of a request (`real`: not the one in which opcache preloads): under a server the node starts here,
    /// in a script with the first operation.
    pub fn request_start(&self, real: bool) {
        let Ok(first) = &self.first else { return };
        let access = first.latest();
        if real && family::enter(first) {
            access.enter();
        }
        if real && (!access.sapi.is_cli() || access.sapi.is_managed()) {
            let access = self.settle(access);
            // Also while the lease holds: it outlives a node that is killed by a second.
            access.ensure_node(access.store.now_ms());
            inspect::sample_if_due(&access.store);
        }
        if real && access.clustered && access.sapi.forks() {
            give_way_to_node(&access.store);
        }
        access.sweep();
    }

    /// At the end of a request.
    pub fn request_end(&self) {
        self.release_request_locks();
        held_locks::forget();
        if let Ok(access) = self.current() {
            if access.is_orphan() {
                // This is the last chance to repeat its writes.
                let _ = access.wait_for_server();
                self.follow(access);
            }
            thread_stats::flush(&access.segment);
            access.sweep();
        }
    }

    /// Makes a node thread leave gracefully, at the end of the process or before the module restarts in it.
    pub fn shutdown(&self) {
        let Ok(access) = self.current() else { return };
        access.any_launcher().inspect(|launcher| launcher.stop());
        if family::may_be_master() {
            access.save_without_node();
        }
        Segment::close_bell_socket();
    }

    /// At a normal exit of the process, with or without [`Self::shutdown`]. The last one waits for the node.
    pub fn exit(&self) {
        if let Ok(access) = self.current() {
            thread_stats::flush(&access.segment);
            family::exit(access);
        }
    }
}

/// Whether a process uses the segment of a standalone host with other settings. It must not start that one's node.
fn is_visitor(config: &Config, sapi: &Sapi, segment: &Segment, source: SegmentSource) -> bool {
    let annex = segment.annex();
    let is_alike = || {
        annex.maker() == if sapi.is_script() { Maker::Script } else { Maker::CliServer }
            && annex.settings_hash.load(Ordering::Acquire) == settings_hash(config)
    };
    source == SegmentSource::Node && !config.wants_cluster() && !is_alike()
}

/// A sandbox can forbid Unix sockets. Then only threads of the node's own process can reach the node.
fn check_unix_sockets(config: &mut Config, sapi: &Sapi, warn: fn(&str)) {
    let Err(error) = std::os::unix::net::UnixDatagram::unbound() else { return };
    let why =
        format!("cannot create Unix sockets: {error}; allow AF_UNIX (systemd's RestrictAddressFamilies, seccomp)");
    let is_wanted = std::mem::replace(&mut config.socket, SocketName::Off) != SocketName::Off;
    if config.starts_cluster() && config.runtime == Runtime::Auto && !sapi.forks() {
        config.runtime = Runtime::Thread;
    }
    if config.starts_cluster() && sapi.runtime_for(config) == Runtime::Process {
        config.bind = None;
        config.refusal = Some(why);
    } else if is_wanted && (sapi.is_server() || config.starts_cluster()) {
        warn(&format!("the processes of this host cannot meet: {why}"));
    }
}

/// Stores the keys of the secrets in the segment, for its node. If the secrets are unreadable, the stored keys stay. So
/// a mistake at a reload does not remove a host from its cluster, and a user without access to the secret can use the
/// host's node.
fn settle_secret(
    config: &mut Config,
    keyring: &Keyring,
    segment: &Segment,
    source: SegmentSource,
    server: bool,
    warn: fn(&str),
) {
    // A cluster that has an address and is refused is so for its secret.
    let lacks_secret = config.bind.is_some() && config.refusal.is_some();
    let is_attached = source == SegmentSource::Node;
    let had = is_attached || source != SegmentSource::Fresh && !segment.table().keyring().is_empty();
    if lacks_secret && had {
        let refusal = config.refusal.take().unwrap_or_default();
        if server {
            warn(&format!("keeping the previous secret: {refusal}"));
        }
    } else if config.refusal.is_none() && (!is_attached || server && !keyring.is_empty()) {
        segment.table().set_keyring(keyring);
    }
}

/// `ephpm_kv.log`, or stderr where that cannot be opened: counting matters more than where it is logged. A script,
/// which logs errors only and may run as any user, says nothing.
pub(super) fn open_log(config: &Config, sapi: &Sapi, warn: fn(&str)) -> Result<LogSink, SetupError> {
    LogSink::open(&config.log, config.log_level).or_else(|error| {
        if !sapi.is_cli() {
            warn(&format!("logging to stderr instead: {error}"));
        }
        LogSink::open(&LogTarget::Stderr, config.log_level)
    })
}

impl SegmentAccess {
    /// Errors: the store cannot be opened.
    fn over(parts: Parts) -> Result<Self, SetupError> {
        let Parts { config, sapi, segment, source, log, file } = parts;
        let attached = source == SegmentSource::Node;
        let may_run_node = !is_visitor(&config, &sapi, &segment, source);
        let clustered = config.wants_cluster() || attached && is_in_cluster(&segment);
        let store = open_store(&segment, clustered, &config)?;
        let snapshots =
            file.filter(|_| may_run_node).map(|file| Snapshots { file, store: store.clone(), config: config.clone() });
        let sockets = Sockets::of(&config, &sapi);
        let any = log.clone().filter(|_| may_run_node).map(|log| {
            NodeLauncher::new(config.clone(), &sapi, sockets.own.clone(), segment.clone(), log, snapshots.clone())
        });
        let (launcher, standalone) = if config.starts_cluster() { (any, None) } else { (None, any) };
        let follows = match config.wants_cluster() {
            true => sapi.is_script() || sapi.is_cli() && attached && snapshots.is_none(),
            false => sapi.is_cli() && config.socket != SocketName::Off,
        };
        Ok(Self {
            follower: follows.then(|| Follower::new(store.now_ms())),
            socket: NodeSocket::new(&config, &segment),
            opened_by: pid(),
            is_undecided: AtomicBool::new(false),
            settled: AtomicBool::new(false),
            replacing_until_ms: AtomicU64::new(0),
            successor: OnceLock::new(),
            config,
            segment,
            source,
            store,
            launcher,
            standalone,
            snapshots,
            clustered,
            sapi,
            sockets,
            log,
        })
    }

    /// The access that this process uses now: this one, or its last successor.
    #[inline(always)]
    pub(super) fn latest(&self) -> &Self {
        let mut access = self;
        while let Some(successor) = access.successor.get() {
            access = successor;
        }
        access
    }

    /// Makes the host's `segment` the successor. Returns whether this thread did.
    pub(super) fn move_to(&self, segment: Arc<Segment>) -> bool {
        let mut parts = Parts { segment, source: SegmentSource::Node, ..self.parts() };
        if parts.config.bind.is_some() {
            // It lacks only the secret, which the segment has.
            parts.config.refusal = None;
        }
        self.go_on_with(parts)
    }

    /// Makes the successor of `parts`. Returns whether this thread did.
    pub(super) fn go_on_with(&self, parts: Parts) -> bool {
        let Ok(next) = Self::over(parts) else { return false };
        let is_other = next.segment.origin() != self.segment.origin();
        if let Some(snapshots) = self.snapshots.as_ref().filter(|_| is_other) {
            snapshots.file.unlock();
        }
        if next.sapi.is_cli() {
            presence::hide();
        }
        // Another process of the family may have started the node of the same segment already.
        if is_other || !next.segment.has_node() {
            next.publish_settings();
        }
        next.enter();
        self.successor.set(Box::new(next)).is_ok()
    }

    pub(super) fn parts(&self) -> Parts {
        Parts {
            config: self.config.clone(),
            sapi: self.sapi.clone(),
            segment: self.segment.clone(),
            source: self.source,
            log: self.log.clone(),
            file: self.snapshots.as_ref().map(|snapshots| snapshots.file.clone()),
        }
    }

    pub(super) fn any_launcher(&self) -> Option<&NodeLauncher> {
        self.launcher.as_ref().or(self.standalone.as_ref())
    }

    /// Tells the segment which node this start of the module wants. Any other node exits.
    fn publish_settings(&self) {
        if self.source == SegmentSource::Node {
            return;
        }
        let annex = self.segment.annex();
        annex.settings_hash.store(settings_hash(&self.config), Ordering::Release);
        annex
            .snapshot
            .path
            .set(&self.snapshots.as_ref().map(|it| it.file.path().to_string_lossy()).unwrap_or_default());
        match self.any_launcher() {
            Some(launcher) => launcher.renew(),
            None => {
                self.segment.table().retire();
                annex.standalone_hash.store(u64::MAX, Ordering::Release);
            }
        }
        if self.segment.table().has_had_node() && self.launcher.as_ref().is_some_and(NodeLauncher::replaces_node) {
            self.replacing_until_ms.store(self.store.now_ms() + self.config.join_wait_ms, Ordering::Relaxed);
        }
        if self.segment.has_node() {
            self.segment.descriptors().notify(Notice::Reloaded);
        }
        if self.source != SegmentSource::Former || self.launcher.is_none() {
            let joining = self.launcher.as_ref().and(Some("not started yet: it starts at the first use"));
            publish_first_state(&self.segment, &self.config, joining);
        }
    }

    /// A request has begun in this process: it may start the node, and its user's processes may attach.
    fn enter(&self) {
        self.segment.table().add_user(rustix::process::geteuid().as_raw());
        if let Some(launcher) = self.any_launcher() {
            launcher.arm();
        }
    }

    pub(super) fn ensure_node(&self, now_ms: u64) {
        if let Some(launcher) = &self.launcher {
            launcher.ensure(now_ms);
        }
    }

    pub(super) fn ensure_standalone_node(&self, now_ms: u64) {
        if let Some(launcher) = self.standalone.as_ref().filter(|it| !it.may_yield() && !self.is_stand_in()) {
            if self.sapi.is_cli() {
                presence::show(&self.sockets.own);
            }
            launcher.ensure(now_ms);
        }
    }

    /// Sweeps a segment without a cluster. Runs at the ends of requests and when keys are created, since a request may
    /// last for days.
    pub(super) fn sweep(&self) {
        if self.launcher.is_none() && !self.segment.annex().snapshot.must_load.seems_set() {
            self.store.sweep_if_due(self.config.sweep_interval_s * 1_000);
        }
    }
}
