//! The extension in one process: it opens the segment, and follows the start and the end of each request.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use super::family::Family;
use super::find_segment::{AttachResult, SegmentSource, attach_to_node, find};
use super::fork::CHILD_HOOK;
use super::launcher::NodeLauncher;
use super::sapi::Sapi;
use super::socket::NodeSocket;
use super::thread_stats;
use crate::clock::Clock;
use crate::config::secret::Keyring;
use crate::config::{Config, LogTarget, Runtime};
use crate::error::{Refusal, SetupError};
use crate::node::LogSink;
use crate::record::Body;
use crate::segment::Segment;
use crate::segment::table::NodeState;
use crate::store::{Store, StoreOptions, Value, WriteRole};

/// Time between two checks of whether the node has joined.
const JOIN_POLL: Duration = Duration::from_millis(2);

/// The extension in this process.
pub struct Host {
    inner: Result<EnabledHost, String>,
}

struct EnabledHost {
    open: Open,
    family: &'static Family,
}

/// A segment, and everything on this side of it.
pub(super) struct Open {
    pub(super) config: Config,
    pub(super) segment: Arc<Segment>,
    pub(super) store: Store,
    /// Absent without a cluster.
    pub(super) launcher: Option<NodeLauncher>,
    pub(super) socket: NodeSocket,
    /// A cluster is configured, whether or not it may start.
    pub(super) clustered: bool,
    sapi: Sapi,
    log: Option<LogSink>,
    /// The segment has (or has had) a node, or needs none: it stays this process's, and calls wait for no join.
    settled: AtomicBool,
    /// The host's segment, when it turned out later that there is one.
    successor: OnceLock<Box<Open>>,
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
        let (segment, source) = find(&config, &sapi, warn)?;
        settle_secret(&mut config, keyring, &segment, source, !sapi.is_cli(), warn);
        if let Some(refusal) = &config.refusal {
            warn(&format!("no cluster is started, this host counts alone: {refusal}"));
        }
        let log = match (&config.refusal, config.bind) {
            (None, Some(_)) => Some(open_log(&config, &sapi, warn)?),
            _ => None,
        };
        let forks = sapi.runtime(config.runtime) == Runtime::Process;
        let leave_timeout = Duration::from_millis(config.leave_timeout_ms);
        let family = Family::found(segment.clone(), forks, sapi.executes_itself(), leave_timeout)
            .map_err(|error| SetupError::new("ephpm_kv process family", error))?;
        let open = Open::over(config, sapi, segment, log)?;
        if source == SegmentSource::Former && open.launcher.is_none() {
            // The cluster is gone from the settings.
            open.segment.table().retire();
        }
        if source == SegmentSource::Fresh || open.launcher.is_none() {
            open.describe();
        } else if let (SegmentSource::Former, Some(launcher)) = (source, &open.launcher) {
            launcher.renew();
        }
        Ok(Self { inner: Ok(EnabledHost { open, family }) })
    }

    /// A host that refuses everything and says why.
    pub fn disabled(reason: String) -> Self {
        Self { inner: Err(reason) }
    }

    /// The segment in use; `Err`: why there is none.
    pub(super) fn current(&self) -> Result<&Open, &str> {
        let mut open = &self.inner.as_ref().map_err(String::as_str)?.open;
        while let Some(successor) = open.successor.get() {
            open = successor;
        }
        Ok(open)
    }

    /// The segment for a call. The first calls of a host wait here until its node has joined.
    pub(super) fn open_host(&self) -> Result<&Open, Refusal> {
        let Ok(open) = self.current() else {
            thread_stats::set_degraded(false);
            return Err(Refusal::Disabled);
        };
        if open.settled.load(Ordering::Relaxed) { Ok(open) } else { Ok(self.wait_for_join(open)) }
    }

    #[cold]
    fn wait_for_join<'a>(&'a self, mut open: &'a Open) -> &'a Open {
        loop {
            open = self.settle(self.current().unwrap_or(open));
            if open.store.clock().now_ms() >= open.segment.annex().join_until_ms.load(Ordering::Acquire) {
                open.settled.store(open.segment.table().has_had_node(), Ordering::Relaxed);
                return open;
            }
            std::thread::sleep(JOIN_POLL);
        }
    }

    /// As long as this process's segment has never had a node, the host's node may be another segment's (two servers
    /// that start at once, say): then that one is the host's, and this process moves there.
    pub(super) fn settle<'a>(&'a self, open: &'a Open) -> &'a Open {
        let Some(launcher) = open.launcher.as_ref().filter(|_| !open.segment.table().has_had_node()) else {
            return open;
        };
        let now = open.store.clock().now_ms();
        launcher.begin_join_wait(now);
        if !launcher.is_missing(now) {
            return open;
        }
        match attach_to_node(&open.config) {
            AttachResult::Attached(segment) => {
                if let Ok(found) = Open::over(open.config.clone(), open.sapi.clone(), segment, open.log.clone()) {
                    found.enter();
                    if open.successor.set(Box::new(found)).is_ok() {
                        self.move_counters(&open.store);
                    }
                    return open.successor.get().map_or(open, |found| found);
                }
            }
            AttachResult::Refused(why) => {
                launcher.be_guest(&why);
                launcher.start(now);
            }
            AttachResult::NoListener => launcher.start(now),
        }
        open
    }

    /// Moves the counters of a segment that only this family has used into the current one.
    fn move_counters(&self, from: &Store) {
        let mut cursor = Some(0);
        while let Some(at) = cursor {
            let (copies, next) = from.scan(at, 256 * 1024, &|_| true);
            for copy in copies.into_iter().filter(|copy| matches!(copy.state.body, Body::Counter(_))) {
                let key = copy.key.as_key();
                let counted = from.read(key, |value| match value {
                    Value::Int(amount) => amount,
                    Value::Bytes(_) | Value::Placeholder(_) => 0,
                });
                let amount = counted.ok().flatten().unwrap_or(0);
                // Other processes may still count there, so subtract exactly the amount that moves.
                let taken = amount != 0
                    && amount.checked_neg().is_some_and(|by| from.incr(key, by, None, WriteRole::Degraded).is_ok());
                if taken && self.incr(key, amount, copy.state.ttl_ms).is_err() {
                    let _ = from.incr(key, amount, None, WriteRole::Degraded);
                }
            }
            cursor = next;
        }
    }

    /// At the start of a request (`real`: not the one in which opcache preloads): under a server the node starts here,
    /// under the CLI with the first operation.
    pub fn request_start(&self, real: bool) {
        let (Ok(inner), Ok(open)) = (&self.inner, self.current()) else { return };
        if real && inner.family.enter() {
            open.enter();
        }
        if !open.sapi.is_cli() {
            let open = self.settle(open);
            // Also while the lease holds: it outlives a node that is killed by a second.
            open.ensure_node(open.store.clock().now_ms());
        }
        open.sweep();
    }

    /// At the end of a request.
    pub fn request_end(&self) {
        if let Ok(open) = self.current() {
            thread_stats::flush(open.segment.metrics());
            open.sweep();
        }
    }

    /// Makes the node leave gracefully, at the end of the process or before the module restarts in it.
    pub fn shutdown(&self) {
        if let Ok(Open { launcher: Some(launcher), .. }) = self.current() {
            launcher.stop();
        }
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

impl Open {
    fn over(config: Config, sapi: Sapi, segment: Arc<Segment>, log: Option<LogSink>) -> Result<Self, SetupError> {
        let clustered = config.bind.is_some() || config.refusal.is_some();
        let options = StoreOptions { clustered, value_max: config.value_max };
        let store = Store::try_open(segment.clone(), Clock::System, options)?;
        let launcher = log.clone().map(|log| NodeLauncher::new(config.clone(), &sapi, segment.clone(), log));
        let socket = NodeSocket::new(&config, &segment);
        let (settled, successor) = (AtomicBool::new(launcher.is_none()), OnceLock::new());
        Ok(Self { config, segment, store, launcher, socket, clustered, sapi, log, settled, successor })
    }

    /// A request has begun in this process: it may start the node, and its user's processes may attach.
    fn enter(&self) {
        self.segment.table().add_user(rustix::process::geteuid().as_raw());
        if let Some(launcher) = &self.launcher {
            launcher.arm();
        }
    }

    /// Publishes the state and the reason of a segment without a node.
    fn describe(&self) {
        let (state, reason) = match (&self.config.refusal, &self.launcher) {
            (Some(refusal), _) => (NodeState::Alone, refusal.as_str()),
            (None, Some(_)) => (NodeState::Joining, "not started yet: it starts at the first use"),
            (None, None) => (NodeState::Alone, "no cluster is configured"),
        };
        self.segment.table().set_state(state, reason);
    }

    pub(super) fn ensure_node(&self, now_ms: u64) {
        if let Some(launcher) = &self.launcher {
            launcher.ensure(now_ms);
        }
    }

    /// Sweeps a segment that has no node. Runs at the ends of requests and when keys are created, since a request may
    /// last for days.
    pub(super) fn sweep(&self) {
        if self.launcher.is_none() {
            self.store.sweep_if_due(self.config.sweep_interval_s * 1_000);
        }
    }
}
