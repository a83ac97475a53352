//! A process's first use of the store: it attaches to the host's node, or starts one.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use kv_net::dataplane::is_served;
use kv_node::LogSink;
use kv_store::segment::annex::Maker;

use super::find_segment::{AttachResult, SegmentSource, attach_to_node, fresh};
use super::launcher::only_attaches;
use super::listeners;
use super::snapshot::{open_file, open_servers_file};
use crate::bridge::host::{Host, Parts, SegmentAccess, open_log};

/// Time between two checks of whether a node listens, or has joined.
const POLL: Duration = Duration::from_millis(2);

impl Host {
    /// Returns the host's segment when its node has joined, or has had its time for that.
    pub(crate) fn wait_for_join<'a>(&'a self, mut access: &'a SegmentAccess) -> &'a SegmentAccess {
        loop {
            access = self.settle(self.current().unwrap_or(access));
            let now_ms = access.store.clock().now_ms();
            if now_ms >= access.segment.annex().join_until_ms.load(Ordering::Acquire) {
                let is_settled = access.any_launcher().is_none_or(|launcher| !launcher.may_yield());
                if is_settled && !access.settled.swap(true, Ordering::Relaxed) {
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
        if access.is_undecided.swap(false, Ordering::Relaxed) {
            access = self.decide(access);
        }
        let is_loaded = access.load_snapshot();
        let Some(launcher) = access.any_launcher() else { return access };
        let now_ms = access.store.clock().now_ms();
        launcher.begin_join_wait(now_ms);
        if !launcher.may_yield() {
            access.ensure_standalone_node(now_ms);
            return access;
        }
        if !launcher.is_missing(now_ms) {
            return access;
        }
        match attach_to_node(&access.config, &access.sapi, access.sockets.all()) {
            // Another process of the family has just started this segment's node.
            AttachResult::Attached(segment) if segment.origin() == access.segment.origin() => {}
            AttachResult::Attached(segment) => {
                if segment.annex().maker() == Maker::Script && !access.segment.table().keyring().is_empty() {
                    // A node of scripts may live for ever, and no reload gives it a new secret.
                    segment.table().set_keyring(&access.segment.table().keyring());
                }
                // The counts of a snapshot are in the host's segment already.
                if self.move_to(access, segment) && access.segment.annex().position.predecessors().is_empty() {
                    self.move_keys(&access.store);
                }
                return self.current().unwrap_or(access);
            }
            AttachResult::Refused(why) if launcher.contested_socket().is_some_and(is_served) => {
                if access.config.starts_cluster() {
                    launcher.be_guest(&why);
                    access.segment.annex().snapshot.must_load.store(0, Ordering::Release);
                    launcher.start(now_ms);
                } else if now_ms >= access.segment.annex().join_until_ms.load(Ordering::Acquire) {
                    // Until now the node may only have been slow.
                    access.stand_in(&why);
                    access.segment.annex().end_join_wait();
                }
            }
            AttachResult::Refused(_) | AttachResult::NoListener if is_loaded => launcher.start(now_ms),
            AttachResult::Refused(_) | AttachResult::NoListener => {}
        }
        access
    }

    /// Finds the host of a process on the command line that has found no server at its start.
    fn decide<'a>(&'a self, access: &'a SegmentAccess) -> &'a SegmentAccess {
        if let Some(server) = self.become_server(access) {
            return server;
        }
        if access.segment.annex().change_maker(Maker::Undecided, Maker::Script) {
            access.segment.annex().snapshot.must_load.store(0, Ordering::Release);
        }
        let found = match access.wait_for_server() {
            AttachResult::Attached(segment) => Ok(_ = self.move_to(access, segment)),
            _ if access.config.wants_cluster() || only_attaches() => Ok(()),
            AttachResult::Refused(why) => Err(why),
            AttachResult::NoListener => self.meet_other_scripts(access),
        };
        found.unwrap_or_else(|why| access.stand_in(&why));
        self.current().unwrap_or(access)
    }

    /// A script in a cluster that has begun to listen is a server, such as Swoole. Returns its access as one.
    pub(crate) fn become_server<'a>(&'a self, access: &'a SegmentAccess) -> Option<&'a SegmentAccess> {
        let SegmentAccess { config, segment, .. } = access;
        let sibling_listens = access.source == SegmentSource::Fresh && segment.annex().maker() == Maker::CliServer;
        if !access.sapi.may_become_server(config) || !sibling_listens && listeners::first().is_none() {
            return None;
        }
        let sapi = access.sapi.clone().listening();
        let _here = access.log.as_ref().map(LogSink::install);
        let warn = &mut |text: &str| tracing::warn!("{text}");
        let file = open_file(config, &sapi, !segment.has_node(), warn);
        segment.annex().change_maker(Maker::Undecided, Maker::CliServer);
        let (segment, source) = if segment.annex().maker() == Maker::Script {
            // A member begins with its snapshot, and not with the copies of a client.
            let new = fresh(config, Maker::CliServer, warn).inspect_err(|error| warn(&error.to_string())).ok()?;
            new.table().set_keyring(&segment.table().keyring());
            new.annex().snapshot.must_load.store(file.is_some().into(), Ordering::Release);
            (new, SegmentSource::Fresh)
        } else {
            (segment.clone(), access.source)
        };
        self.go_on_with(access, Parts { sapi, file, segment, source, ..access.parts() });
        self.current().ok()
    }

    /// Without a cluster and a running server, scripts share a segment. It begins with the server's snapshot, if there
    /// is one. The error says why this script cannot have the host's keys.
    fn meet_other_scripts(&self, access: &SegmentAccess) -> Result<(), String> {
        let SegmentAccess { config, sapi, sockets, .. } = access;
        if sockets.own(config, sapi).is_empty() {
            return Ok(());
        }
        let stopped =
            |why: &dyn std::fmt::Display| format!("the server is stopped, and its snapshot is of no use: {why}");
        let file = open_servers_file(config, sapi).map_err(|error| stopped(&error))?;
        let log = Some(open_log(config, sapi, &mut |_| ()).map_err(|error| error.to_string())?);
        let parts = Parts { file, log, ..access.parts() };
        if parts.file.is_none() {
            return Ok(_ = self.go_on_with(access, parts));
        }
        // A snapshot that loads in part must not get into the segment that the script then uses.
        let segment = fresh(config, Maker::Script, &mut |_| ()).map_err(|error| error.to_string())?;
        let loaded = SegmentAccess::over(Parts { segment, ..parts.clone() }).map_err(|error| error.to_string())?;
        let Some(snapshots) = &loaded.snapshots else { return Ok(()) };
        let is_needless = || sockets.all().any(is_served);
        loop {
            match attach_to_node(config, sapi, sockets.all()) {
                AttachResult::Attached(segment) => {
                    return Ok(_ = self.go_on_with(access, Parts { segment, source: SegmentSource::Node, ..parts }));
                }
                AttachResult::Refused(why) => return Err(why),
                AttachResult::NoListener if snapshots.reserve(false, &is_needless) => break,
                AttachResult::NoListener if is_needless() => std::thread::sleep(POLL),
                AttachResult::NoListener => return Err(stopped(&"another process has reserved it")),
            }
        }
        snapshots.load_whole().map_err(|why| stopped(&why))?;
        self.go_on_with(access, Parts { segment: Arc::clone(&loaded.segment), ..parts });
        Ok(())
    }
}

impl SegmentAccess {
    /// Asks a server's node for its segment. If a master runs whose node does not listen yet, waits for that first.
    pub(crate) fn wait_for_server(&self) -> AttachResult {
        let deadline = Instant::now() + Duration::from_millis(self.config.join_wait_ms);
        loop {
            match attach_to_node(&self.config, &self.sapi, self.sockets.of_servers()) {
                AttachResult::NoListener if self.sockets.has_master() => std::thread::sleep(POLL),
                result => return result,
            }
            if Instant::now() >= deadline {
                return AttachResult::Refused("the server has no node: it starts one at its next request".to_owned());
            }
        }
    }

    /// The host's keys are out of this script's reach. It goes on with this segment, and its answers are degraded.
    pub(crate) fn stand_in(&self, why: &str) {
        self.segment.table().reason.set(&format!("this store is not the host's: {why}"));
        self.is_stand_in.store(true, Ordering::Relaxed);
    }
}
