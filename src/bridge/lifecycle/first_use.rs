//! A process's first use of the store: it attaches to the host's node, or starts one.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use kv_net::dataplane::{UnixAddr, is_served};
use kv_node::{LogSink, open_store};
use kv_store::config::Config;
use kv_store::segment::annex::Maker;
use kv_store::segment::stdio;
use kv_store::segment::table::NodeState;
use kv_store::snapshot::{SnapshotFile, Snapshots};

use super::find_segment::{AttachResult, SegmentSource, attach_to_node, fresh};
use super::launcher::{NodeLauncher, only_attaches};
use super::snapshot::{open_file, open_servers_file};
use super::{POLL, presence, role};
use crate::bridge::host::{Host, Parts, SegmentAccess, open_log};

/// Why a process cannot attach to a host that has other processes.
const NO_NODE: &str = "the host has no node: it starts one at its next request or call";

impl Host {
    /// Returns the host's segment when its node has joined, or has had its time for that.
    pub(crate) fn wait_for_join<'a>(&'a self, mut access: &'a SegmentAccess) -> &'a SegmentAccess {
        let _stdio = stdio::reserve();
        loop {
            // Read first: if the wait is over by this time, then `settle` has seen that too, and has marked a stand-in.
            let now_ms = access.store.now_ms();
            access = self.settle(access.latest());
            if now_ms >= access.segment.annex().join_until_ms.load(Ordering::Acquire)
                && !access.awaits_successor(now_ms)
            {
                let is_settled = access.any_launcher().is_none_or(|launcher| !launcher.may_yield());
                if is_settled && !access.settled.swap(true, Ordering::Relaxed) {
                    // The node may have joined since `settle`, which has then not shown this process.
                    access.ensure_standalone_node(now_ms);
                    self.keep_for_parent(access);
                }
                return access;
            }
            if access.segment.table().has_had_node() {
                access.ensure_node(now_ms);
            }
            std::thread::sleep(POLL);
        }
    }

    /// Starts the node of a segment that has never had one. If the host has a node by now, moves to its segment instead.
    pub(crate) fn settle<'a>(&'a self, mut access: &'a SegmentAccess) -> &'a SegmentAccess {
        // A server has reserved them for good, and comes here in each request.
        let _stdio = access.sapi.is_cli().then(stdio::reserve);
        if access.is_undecided.swap(false, Ordering::Relaxed) {
            access = access.find_host();
        }
        let is_loaded = !access.is_stand_in() && !only_attaches(&access.sapi) && access.load_snapshot();
        let Some(launcher) = access.any_launcher().filter(|_| !access.is_stand_in()) else { return access };
        let now_ms = access.store.now_ms();
        launcher.begin_join_wait(now_ms);
        if !launcher.may_yield() {
            access.ensure_standalone_node(now_ms);
            return access;
        }
        if !launcher.is_missing(now_ms) {
            return access;
        }
        match access.attach(&access.sockets.all) {
            // Another process of the family has just started this segment's node.
            Ok(Some(segment)) if segment.origin() == access.segment.origin() => {}
            Ok(Some(segment)) => {
                if segment.annex().maker() == Maker::Script && !access.segment.table().keyring().is_empty() {
                    // A node of scripts may live for ever, and no reload gives it a new secret.
                    segment.table().set_keyring(&access.segment.table().keyring());
                }
                if access.move_to(segment) {
                    self.move_keys(&access.store);
                }
                return access.latest();
            }
            Err(why) if access.config.starts_cluster() && launcher.has_rival() => {
                launcher.be_guest(&why);
                access.segment.annex().snapshot.must_load.set(false);
                launcher.start(now_ms);
            }
            result if launcher.has_rival() => match result {
                // The rival's node may only be slow, or start again soon.
                _ if access.clustered || now_ms < access.segment.annex().join_until_ms.load(Ordering::Acquire) => {}
                Err(why) => access.stand_in(&why),
                Ok(_) => access.stand_in(NO_NODE),
            },
            _ if is_loaded => launcher.start(now_ms),
            _ => {}
        }
        access
    }
}

/// A snapshot that loads only in part must not get into the segment that the script then uses.
fn snapshots_over_new_segment(config: &Config, file: Arc<SnapshotFile>) -> Result<Snapshots, String> {
    let clustered = false;
    let store = fresh(config, Maker::Script, |_| ()).and_then(|it| open_store(&it, clustered, config));
    Ok(Snapshots { file, store: store.map_err(|error| error.to_string())?, config: config.clone() })
}

impl SegmentAccess {
    /// Finds the host of a process on the command line that has found no server at its start.
    fn find_host(&self) -> &Self {
        if let Some(server) = self.become_server() {
            return server;
        }
        if self.segment.annex().change_maker(Maker::Undecided, Maker::Script) {
            self.segment.annex().snapshot.must_load.set(false);
        }
        match self.wait_for_server() {
            Ok(Some(segment)) => _ = self.move_to(segment),
            _ if self.config.wants_cluster() || only_attaches(&self.sapi) => {}
            Err(why) => self.stand_in(&why),
            Ok(None) if self.sockets.own.is_empty() => {}
            Ok(None) => match self.meet_other_scripts() {
                Ok(parts) => _ = self.go_on_with(parts),
                Err(why) => self.stand_in(&why),
            },
        }
        self.latest()
    }

    /// A script in a cluster that has begun to listen may be a server, such as Swoole. Returns its access as one.
    pub(super) fn become_server(&self) -> Option<&Self> {
        let Self { config, segment, .. } = self;
        let now_ms = self.store.now_ms();
        let sibling_serves = self.source == SegmentSource::Fresh && segment.annex().maker() == Maker::CliServer;
        if !self.sapi.may_become_server(config) || !sibling_serves && !role::is_candidate(segment.annex(), now_ms) {
            return None;
        }
        let _stdio = stdio::reserve();
        let sapi = self.sapi.clone().listening();
        let _here = self.log.as_ref().map(LogSink::install);
        if !sibling_serves && !role::is_server(config, &sapi, segment.annex(), now_ms) {
            return None;
        }
        let warn = |text: &str| tracing::warn!("{text}");
        let file = open_file(config, &sapi, !segment.has_node(), warn);
        segment.annex().change_maker(Maker::Undecided, Maker::CliServer);
        let (segment, source) = if segment.annex().maker() == Maker::Script {
            // A member begins with its snapshot, and not with the copies of a client.
            let new = fresh(config, Maker::CliServer, warn).inspect_err(|error| warn(&error.to_string())).ok()?;
            new.table().set_keyring(&segment.table().keyring());
            new.annex().snapshot.must_load.set(file.is_some());
            (new, SegmentSource::Fresh)
        } else {
            (segment.clone(), self.source)
        };
        segment.annex().program.store(role::program(), Ordering::Relaxed);
        self.go_on_with(Parts { sapi, file, segment, source, ..self.parts() });
        Some(self.latest())
    }

    /// Whether calls wait because a reload replaces the node. Between two nodes, a write would stay on this host, and
    /// the visitor's next request on another host would miss it.
    fn awaits_successor(&self, now_ms: u64) -> bool {
        let is_outdated = || self.launcher.as_ref().is_some_and(NodeLauncher::replaces_node);
        now_ms < self.replacing_until_ms.load(Ordering::Relaxed)
            && (is_outdated() || self.segment.table().state() != NodeState::Ready)
    }

    /// Without a cluster and a running server, scripts share a segment. It begins with the server's snapshot, if there
    /// is one. The error says why this script cannot have the host's keys.
    fn meet_other_scripts(&self) -> Result<Parts, String> {
        let SegmentAccess { config, sapi, sockets, .. } = self;
        let stopped =
            |why: &dyn std::fmt::Display| format!("the server is stopped, and its snapshot is of no use: {why}");
        let file = open_servers_file(config, sapi).map_err(|error| stopped(&error))?;
        let log = Some(open_log(config, sapi, |_| ()).map_err(|error| error.to_string())?);
        let parts = Parts { file, log, ..self.parts() };
        let mut loaded = None;
        let is_needless = || sockets.all.iter().any(is_served);
        let snapshots = loop {
            if let Some(segment) = self.wait_for_node(&sockets.all)? {
                return Ok(Parts { segment, source: SegmentSource::Node, ..parts });
            }
            if loaded.is_none() {
                loaded = parts.file.clone().map(|file| snapshots_over_new_segment(config, file)).transpose()?;
            }
            match &loaded {
                None => return Ok(parts),
                Some(snapshots) if snapshots.reserve(false, &is_needless) => break snapshots,
                Some(_) if is_needless() => std::thread::sleep(POLL),
                Some(_) => return Err(stopped(&"another process has reserved it")),
            }
        };
        snapshots.load_whole().map_err(|why| stopped(&why))?;
        Ok(Parts { segment: snapshots.store.segment().clone(), ..parts })
    }

    /// Asks a server's node for its segment. If the server runs and its node does not listen, waits for that first.
    pub(crate) fn wait_for_server(&self) -> AttachResult {
        self.wait_for_node(&self.sockets.of_servers)
    }

    /// Asks the first node that listens at one of `addresses` for its segment.
    pub(super) fn attach(&self, addresses: &[UnixAddr]) -> AttachResult {
        attach_to_node(&self.config, &self.sapi, addresses)
    }

    fn wait_for_node(&self, addresses: &[UnixAddr]) -> AttachResult {
        let _stdio = stdio::reserve();
        let deadline = Instant::now() + Duration::from_millis(self.config.join_wait_ms);
        loop {
            match self.attach(addresses) {
                Ok(None) if addresses.iter().any(presence::is_shown) => std::thread::sleep(POLL),
                result => return result,
            }
            if Instant::now() >= deadline {
                return Err(NO_NODE.to_owned());
            }
        }
    }

    /// The host's keys are out of this process's reach. It goes on with this segment, and its answers are degraded.
    pub(crate) fn stand_in(&self, why: &str) {
        self.segment.table().reason.set(&format!("this store is not the host's: {why}"));
        self.segment.annex().is_stand_in.store(1, Ordering::Relaxed);
        self.segment.annex().end_join_wait();
    }

    /// Whether [`Self::stand_in`] was called for this segment.
    #[inline(always)]
    pub(crate) fn is_stand_in(&self) -> bool {
        self.segment.annex().is_stand_in.load(Ordering::Relaxed) != 0
    }
}
