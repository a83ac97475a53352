//! The extension in one process: it opens the segment, and follows the start and the end of each request.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use kv_node::inspect;
use kv_node::{LogSink, NO_CLUSTER};
use kv_store::clock::Clock;
use kv_store::config::secret::Keyring;
use kv_store::config::{Config, LogTarget, Runtime, SnapshotPath, SocketName};
use kv_store::error::{Refusal, SetupError};
use kv_store::reason::Reason;
use kv_store::segment::Segment;
use kv_store::segment::descriptors::Notice;
use kv_store::segment::table::NodeState;
use kv_store::snapshot::{SnapshotFile, Snapshots};
use kv_store::store::{Store, StoreOptions};

use super::calls::{held_locks, thread_stats};
use super::lifecycle::family::Family;
use super::lifecycle::find_segment::{AttachResult, SegmentSource, attach_to_node, find};
use super::lifecycle::follow::{Follower, is_in_cluster};
use super::lifecycle::fork::{CHILD_HOOK, close_pipe_in_daemon};
use super::lifecycle::identity::local_sockets;
use super::lifecycle::launcher::NodeLauncher;
use super::lifecycle::sapi::Sapi;
use super::lifecycle::snapshot::open_file;
use super::transport::socket::NodeSocket;

/// Time between two checks of whether the node has joined.
const JOIN_POLL: Duration = Duration::from_millis(2);

/// The extension in this process.
pub struct Host {
    inner: Result<EnabledHost, String>,
}

struct EnabledHost {
    access: SegmentAccess,
    family: &'static Family,
}

/// What this process needs to work on one segment: its store, the way to its node, and its snapshots.
pub(crate) struct SegmentAccess {
    pub(super) config: Config,
    pub(super) segment: Arc<Segment>,
    pub(super) store: Store,
    /// Absent without a cluster.
    pub(super) launcher: Option<NodeLauncher>,
    /// The launcher of a server without a cluster. Its node takes no calls.
    standalone: Option<NodeLauncher>,
    pub(super) snapshots: Option<Snapshots>,
    /// Present in a script that follows the host's server from segment to segment.
    pub(super) follower: Option<Follower>,
    pub(super) socket: NodeSocket,
    /// A cluster is configured, whether or not it may start.
    pub(super) clustered: bool,
    pub(super) sapi: Sapi,
    pub(super) log: Option<LogSink>,
    /// The segment has (or has had) a node, or needs none: it stays this process's, and calls wait for no join.
    settled: AtomicBool,
    /// The host's segment, when it turned out later that there is one.
    successor: OnceLock<Box<SegmentAccess>>,
}

impl Host {
    /// Finds or makes the host segment; starts no thread or process and opens no port. `keyring` has the keys of the
    /// cluster's secrets. `warn` gets warnings for the operator.
    pub fn open(
        mut config: Config,
        keyring: &Keyring,
        sapi: Sapi,
        warn: &mut dyn FnMut(&str),
    ) -> Result<Self, SetupError> {
        CHILD_HOOK.get_or_init(|| thread_stats::discard);
        check_unix_sockets(&mut config, &sapi, warn);
        let (segment, source) = find(&config, &sapi, warn)?;
        settle_secret(&mut config, keyring, &segment, source, !sapi.is_cli(), warn);
        if let Some(refusal) = &config.refusal {
            warn(&format!("no cluster is started, this host counts alone: {refusal}"));
        }
        let must_load = &segment.annex().snapshot.must_load;
        let will_load = source == SegmentSource::Fresh || must_load.load(Ordering::Acquire) != 0;
        let is_visitor = source == SegmentSource::Node && !config.wants_cluster();
        let file = if is_visitor { None } else { open_file(&config, &sapi, will_load, warn) };
        must_load.store((will_load && file.is_some()).into(), Ordering::Release);
        if file.is_none() {
            config.snapshot = SnapshotPath::Off;
        }
        let has_node =
            config.starts_cluster() || file.is_some() || sapi.is_server() && !local_sockets(&config, &sapi).is_empty();
        let log = has_node.then(|| open_log(&config, &sapi, warn)).transpose()?;
        if let Some(log) = log.as_ref().filter(|_| sapi.executes_itself() && !config.starts_cluster()) {
            close_pipe_in_daemon(log.descriptor());
        }

        let (forks, executes_itself) = (sapi.runtime_for(&config) == Runtime::Process, sapi.executes_itself());
        let leave_timeout = Duration::from_millis(config.leave_timeout_ms);
        let access = SegmentAccess::over(config, sapi, (segment.clone(), source), log.clone(), file)?;
        let family = Family::found(segment, forks, executes_itself, leave_timeout, access.snapshots.clone().zip(log))
            .map_err(|error| SetupError::new("ephpm_kv process family", error))?;
        access.publish_settings(source);
        Ok(Self { inner: Ok(EnabledHost { access, family }) })
    }

    /// A host that refuses everything and says why.
    pub fn disabled(reason: String) -> Self {
        Self { inner: Err(reason) }
    }

    /// The segment in use; `Err`: why there is none.
    #[inline(always)]
    pub(super) fn current(&self) -> Result<&SegmentAccess, &str> {
        let mut access = &self.inner.as_ref().map_err(String::as_str)?.access;
        while let Some(successor) = access.successor.get() {
            access = successor;
        }
        Ok(access)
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
        if access.settled.load(Ordering::Relaxed) { Ok(access) } else { Ok(self.wait_for_join(access)) }
    }

    fn wait_for_join<'a>(&'a self, mut access: &'a SegmentAccess) -> &'a SegmentAccess {
        loop {
            access = self.settle(self.current().unwrap_or(access));
            if access.store.clock().now_ms() >= access.segment.annex().join_until_ms.load(Ordering::Acquire) {
                access
                    .settled
                    .store(access.launcher.is_none() || access.segment.table().has_had_node(), Ordering::Relaxed);
                return access;
            }
            std::thread::sleep(JOIN_POLL);
        }
    }

    /// As long as this process's segment has never had a node, the host's node may be another segment's (two servers
    /// that start at once, say): then that one is the host's, and this process moves there.
    pub(super) fn settle<'a>(&'a self, access: &'a SegmentAccess) -> &'a SegmentAccess {
        access.load_snapshot();
        if let Some(standalone) = &access.standalone {
            standalone.ensure(access.store.clock().now_ms());
        }
        let Some(launcher) = access.launcher.as_ref().filter(|_| !access.segment.table().has_had_node()) else {
            return access;
        };
        let now = access.store.clock().now_ms();
        launcher.begin_join_wait(now);
        if !launcher.is_missing(now) {
            return access;
        }
        match attach_to_node(&access.config, &access.sapi) {
            AttachResult::Attached(segment) => {
                // The counts of a snapshot are in the cluster already.
                if self.move_to(access, segment) && access.segment.annex().position.predecessors().is_empty() {
                    self.move_keys(&access.store);
                }
                return self.current().unwrap_or(access);
            }
            AttachResult::Refused(why) => {
                launcher.be_guest(&why);
                launcher.start(now);
            }
            AttachResult::NoListener => launcher.start(now),
        }
        access
    }

    /// Makes the host's `segment` the successor of `access`. Returns whether this thread did.
    pub(super) fn move_to(&self, access: &SegmentAccess, segment: Arc<Segment>) -> bool {
        let file = access.snapshots.as_ref().map(|snapshots| snapshots.file.clone());
        let found = SegmentAccess::over(
            access.config.clone(),
            access.sapi.clone(),
            (segment, SegmentSource::Node),
            access.log.clone(),
            file,
        );
        found.inspect(SegmentAccess::enter).is_ok_and(|found| access.successor.set(Box::new(found)).is_ok())
    }

    /// Frees the segments before `access`. A call in progress may still use `access` itself.
    pub(super) fn release_before(&self, access: &SegmentAccess) {
        let all = std::iter::successors(self.inner.as_ref().ok().map(|inner| &inner.access), |it| {
            it.successor.get().map(Box::as_ref)
        });
        all.take_while(|it| !Arc::ptr_eq(&it.segment, &access.segment)).for_each(|it| it.segment.release());
    }

    /// At the start of a request (`real`: not the one in which opcache preloads): under a server the node starts here,
    /// under the CLI with the first operation.
    pub fn request_start(&self, real: bool) {
        let (Ok(inner), Ok(access)) = (&self.inner, self.current()) else { return };
        if real && inner.family.enter() {
            access.enter();
        }
        if real && !access.sapi.is_cli() {
            let access = self.settle(access);
            // Also while the lease holds: it outlives a node that is killed by a second.
            access.ensure_node(access.store.clock().now_ms());
            inspect::sample_if_due(&access.store);
        }
        access.sweep();
    }

    /// At the end of a request.
    pub fn request_end(&self) {
        held_locks::forget();
        if let Ok(access) = self.current() {
            if access.is_orphan() {
                self.follow(access);
            }
            thread_stats::flush(access.segment.metrics());
            access.sweep();
        }
    }

    /// Makes the node leave gracefully, at the end of the process or before the module restarts in it.
    pub fn shutdown(&self) {
        let (Ok(inner), Ok(access)) = (&self.inner, self.current()) else { return };
        access.any_launcher().inspect(|launcher| launcher.stop());
        inner.family.save_without_node();
    }
}

/// A sandbox can forbid Unix sockets. Then only threads of the node's own process can reach the node.
fn check_unix_sockets(config: &mut Config, sapi: &Sapi, warn: &mut dyn FnMut(&str)) {
    let Err(error) = std::os::unix::net::UnixDatagram::unbound() else { return };
    let why =
        format!("cannot create Unix sockets: {error}; allow AF_UNIX (systemd's RestrictAddressFamilies, seccomp)");
    let is_wanted = std::mem::replace(&mut config.socket, SocketName::Off) != SocketName::Off;
    if config.starts_cluster() && sapi.runtime_for(config) == Runtime::Process {
        (config.bind, config.refusal) = (None, Some(why));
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
    warn: &mut dyn FnMut(&str),
) {
    // A cluster that has an address and is refused is so for its secret.
    let lacks_secret = config.bind.is_some() && config.refusal.is_some();
    let had =
        source != SegmentSource::Fresh && (source == SegmentSource::Node || !segment.table().keyring().is_empty());
    if lacks_secret && had {
        let refusal = config.refusal.take().unwrap_or_default();
        if server {
            warn(&format!("keeping the previous secret: {refusal}"));
        }
    } else if config.refusal.is_none() && (source != SegmentSource::Node || server && !keyring.is_empty()) {
        segment.table().set_keyring(keyring);
    }
}

/// `ephpm_kv.log`, or stderr where that cannot be opened: counting matters more than where it is logged. A script,
/// which logs errors only and may run as any user, says nothing.
fn open_log(config: &Config, sapi: &Sapi, warn: &mut dyn FnMut(&str)) -> Result<LogSink, SetupError> {
    LogSink::open(&config.log, config.log_level).or_else(|error| {
        if !sapi.is_cli() {
            warn(&format!("logging to stderr instead: {error}"));
        }
        LogSink::open(&LogTarget::Stderr, config.log_level)
    })
}

impl SegmentAccess {
    fn over(
        config: Config,
        sapi: Sapi,
        (segment, source): (Arc<Segment>, SegmentSource),
        log: Option<LogSink>,
        file: Option<Arc<SnapshotFile>>,
    ) -> Result<Self, SetupError> {
        let attached = source == SegmentSource::Node;
        let clustered = config.wants_cluster() || attached && is_in_cluster(&segment);
        let options = StoreOptions { clustered, value_max: config.value_max };
        let store = Store::try_open(segment.clone(), Clock::System, options)?;
        let snapshots = file.map(|file| Snapshots { file, store: store.clone(), config: config.clone() });
        let any =
            log.clone().map(|log| NodeLauncher::new(config.clone(), &sapi, segment.clone(), log, snapshots.clone()));
        let (launcher, standalone) = if config.starts_cluster() { (any, None) } else { (None, any) };
        let follows =
            sapi.is_cli() && snapshots.is_none() && (attached || !clustered && config.socket != SocketName::Off);
        let follower = follows.then(|| Follower::new(attached, store.clock().now_ms()));
        let socket = NodeSocket::new(&config, &segment);
        let (settled, successor) = (AtomicBool::new(false), OnceLock::new());
        Ok(Self {
            config,
            segment,
            store,
            launcher,
            standalone,
            snapshots,
            follower,
            socket,
            clustered,
            sapi,
            log,
            settled,
            successor,
        })
    }

    fn any_launcher(&self) -> Option<&NodeLauncher> {
        self.launcher.as_ref().or(self.standalone.as_ref())
    }

    /// Tells the segment which node this start of the module wants. Any other node exits.
    fn publish_settings(&self, source: SegmentSource) {
        if source == SegmentSource::Node {
            return;
        }
        self.segment
            .annex()
            .snapshot
            .path
            .set(&self.snapshots.as_ref().map(|it| it.file.path().to_string_lossy()).unwrap_or_default());
        match self.any_launcher() {
            Some(launcher) => launcher.renew(),
            None => {
                self.segment.table().retire();
                self.segment.annex().standalone_hash.store(u64::MAX, Ordering::Release);
            }
        }
        if self.segment.has_node() {
            self.segment.descriptors().notify(Notice::Reloaded);
        }
        if source != SegmentSource::Former || self.launcher.is_none() {
            self.describe();
        }
    }

    /// A request has begun in this process: it may start the node, and its user's processes may attach.
    fn enter(&self) {
        self.segment.table().add_user(rustix::process::geteuid().as_raw());
        if let Some(launcher) = self.any_launcher() {
            launcher.arm();
        }
    }

    /// Publishes the state and the reason of a segment without a node.
    fn describe(&self) {
        let (state, reason) = match (&self.config.refusal, &self.launcher) {
            (Some(refusal), _) => (NodeState::Alone, refusal.as_str()),
            (None, Some(_)) => (NodeState::Joining, "not started yet: it starts at the first use"),
            (None, None) => (NodeState::Alone, NO_CLUSTER),
        };
        self.segment.table().set_state(state, reason);
        self.segment.annex().host_reason.set(self.config.refusal.as_ref().map(|_| Reason::Settings));
    }

    pub(super) fn ensure_node(&self, now_ms: u64) {
        if let Some(launcher) = &self.launcher {
            launcher.ensure(now_ms);
        }
    }

    /// Sweeps a segment without a cluster. Runs at the ends of requests and when keys are created, since a request may
    /// last for days.
    pub(super) fn sweep(&self) {
        if self.launcher.is_none() && self.segment.annex().snapshot.must_load.load(Ordering::Relaxed) == 0 {
            self.store.sweep_if_due(self.config.sweep_interval_s * 1_000);
        }
    }
}
