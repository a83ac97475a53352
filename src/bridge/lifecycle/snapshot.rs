//! The part that PHP's processes have in snapshots: they open the file, load it, and write it if no node does.

use std::fs::File;
use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use kv_node::{LAST_CALLS, LogSink, open_store};
use kv_store::config::{Config, Role, Runtime, SnapshotPath, SocketName};
use kv_store::segment::Segment;
use kv_store::segment::annex::Usage;
use kv_store::segment::damage::guard;
use kv_store::segment::descriptors::Notice;
use kv_store::snapshot::{self, DefaultPath, Loading, SnapshotFile, WRITE_TIMEOUT};
use kv_store::store::Store;
use parking_lot::Mutex;

use super::identity::{host_name, server_name};
use super::launcher::{LEAVE_SLACK, NodeLauncher};
use super::{POLL, process, role};
use crate::bridge::Sapi;
use crate::bridge::host::SegmentAccess;

/// The snapshot file of this server; `None`: it has none, or `warn` has got the reason.
pub(crate) fn open_file(config: &Config, sapi: &Sapi, will_load: bool, warn: fn(&str)) -> Option<Arc<SnapshotFile>> {
    // If the module restarts in this process, it must keep the descriptor that holds the lock.
    static KEPT: Mutex<Option<Arc<SnapshotFile>>> = Mutex::new(None);
    let _loading = will_load.then(Loading::begin);
    let path = match &config.snapshot {
        SnapshotPath::Auto if sapi.is_production_server() => {
            snapshot::default_path(&server_name(config, sapi)).map(|DefaultPath { path, fallback }| {
                // RoadRunner starts workers all day, and only the first one loads the file.
                if let Some(why) = fallback.filter(|_| will_load || !sapi.is_cli()) {
                    warn(&format!(
                        "ephpm_kv.snapshot: the snapshot is in {}, so its keys are lost when a container is replaced \
                         or a unit with PrivateTmp stops. {why}",
                        path.display()
                    ));
                }
                path
            })
        }
        SnapshotPath::Path(path) if sapi.is_server() || config.role == Role::Member => Ok(path.clone()),
        _ => return None,
    };
    let mut kept = KEPT.lock();
    let opened = path.and_then(|path| match kept.take().filter(|file| file.path() == path) {
        Some(file) => Ok(file),
        None => SnapshotFile::open(path, will_load).map(Arc::new),
    });
    *kept = opened.map_err(|error| warn(&format!("ephpm_kv.snapshot: no snapshot is loaded or written: {error}"))).ok();
    kept.clone()
}

/// Tells scripts where a server has its `file`, for the time in which it is stopped. Error: the disk hangs.
pub(crate) fn link_file(config: &Config, sapi: &Sapi, file: Option<&SnapshotFile>) -> io::Result<()> {
    let path = file.map(SnapshotFile::path);
    if sapi.is_production_server() && config.socket != SocketName::Off {
        // Scripts load only the file of a standalone server.
        snapshot::set_link(host_name(config, sapi, sapi.is_managed()), path.filter(|_| !config.wants_cluster()))?;
    }
    if config.starts_cluster() && !sapi.is_cli() {
        // A master, such as php-fpm, keeps this host's keys. After a reboot, scripts may run first.
        snapshot::set_link(role::link_name(config), path)?;
    }
    Ok(())
}

/// The snapshot of a script's stopped server; `None`: there is none. The error says why the script cannot use it.
pub(crate) fn open_servers_file(config: &Config, sapi: &Sapi) -> io::Result<Option<Arc<SnapshotFile>>> {
    let linked = |is_managed| snapshot::follow_link(host_name(config, sapi, is_managed)).transpose();
    let path = match &config.snapshot {
        // The same order as that of the sockets.
        SnapshotPath::Auto => linked(true).or_else(|| linked(false)).transpose()?,
        SnapshotPath::Path(path) => Some(path.clone()),
        SnapshotPath::Off => None,
    };
    let Some(path) = path else { return Ok(None) };
    let may_replace = snapshot::ask_disk(&path, |file| {
        file.symlink_metadata()?;
        Ok(rustix::fs::access(file.parent().unwrap_or(file), rustix::fs::Access::WRITE_OK)?)
    });
    match may_replace {
        Ok(()) => SnapshotFile::open(path, false).map(|file| Some(Arc::new(file))),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(io::Error::other(format!("{}: {error}", path.display()))),
    }
}

impl SegmentAccess {
    /// Returns `true` when the segment has its snapshot. One process loads it. If that one is killed, the next one goes
    /// on. `false`: another segment's node runs on this host, and has newer data than any file.
    pub(crate) fn load_snapshot(&self) -> bool {
        let must_load = &self.segment.annex().snapshot.must_load;
        while must_load.is_set() && !self.segment.is_damaged() {
            let Some(_node_mutex) = self.segment.node_mutex().try_lock() else {
                std::thread::sleep(POLL);
                continue;
            };
            if let Some(snapshots) = self.snapshots.as_ref().filter(|_| must_load.is_set()) {
                let has_rival = || self.any_launcher().is_some_and(NodeLauncher::has_rival);
                let is_reserved = !has_rival() && snapshots.reserve(true, &has_rival);
                if !is_reserved && has_rival() {
                    return false;
                }
                if !is_reserved && self.sapi.is_cli() && !self.clustered {
                    self.stand_in("another server uses its snapshot file");
                }
                let _here = self.log.as_ref().map(LogSink::install);
                snapshots.load();
            }
            must_load.set(false);
        }
        true
    }

    /// Writes the changes that no node has written, unless a node runs. It may have been killed, or not started since a reload.
    pub(crate) fn save_without_node(&self) {
        let (Some(snapshots), Some(log)) = (&self.snapshots, &self.log) else { return };
        let segment = &self.segment;
        let is_due = segment.table().users().next().is_some() && !segment.has_node();
        // A node that has just finished holds the mutex until its process has ended.
        if is_due && let Ok(_node_mutex) = segment.node_mutex().lock_timeout(100) {
            let _ = guard(|| snapshots.store.empty_buffer());
            if snapshots.is_current() {
                return;
            }
            let save = || {
                let _here = log.install();
                snapshots.save_last();
            };
            // A master with a thread that hangs in the kernel could neither execute itself again nor end.
            let is_master = !self.sapi.is_cli() && self.sapi.runtime_for(&self.config) == Runtime::Process;
            let is_done =
                is_master && process::run_aside(&[snapshots.file.descriptor(), log.descriptor()], save).is_ok();
            if !is_done {
                save();
            }
        }
    }
}

/// Has the node process of `segment` leave, and waits for that and for its snapshot.
pub(crate) fn end_node(segment: &Segment, config: &Config, why: Notice) {
    segment.descriptors().notify(why);
    wait_for_node(segment, config, || true);
}

/// Waits for a node that is leaving, and then for its snapshot, as long as that `is_needed`.
pub(crate) fn wait_for_node(segment: &Segment, config: &Config, is_needed: impl Fn() -> bool) {
    let leave_timeout = Duration::from_millis(config.leave_timeout_ms);
    let begun = Instant::now();
    let mut patience = leave_timeout + 2 * LEAVE_SLACK;
    while segment.has_node() && is_needed() && begun.elapsed() < patience {
        let annex = segment.annex();
        if annex.snapshot.writing.is_set() || annex.is_handing_over.is_set() {
            patience = patience.max(begun.elapsed() + LEAVE_SLACK).min(leave_timeout + WRITE_TIMEOUT);
        }
        std::thread::sleep(POLL);
    }
}

/// Ends the node of `old`, and copies its entries to `new` by a snapshot in memory. Returns how many did not fit,
/// and that snapshot.
pub(crate) fn move_entries(
    old: &Arc<Segment>,
    new: &Store,
    config: &Config,
) -> Result<(u64, File), Box<dyn std::error::Error>> {
    old.annex().advance_to(Usage::Closing);
    old.table().retire();
    end_node(old, config, Notice::Abandoned);
    let node_mutex = old.node_mutex().lock_timeout(100);
    std::thread::sleep(LAST_CALLS);

    let memory = File::from(rustix::fs::memfd_create("ephpm_kv snapshot", rustix::fs::MemfdFlags::CLOEXEC)?);
    let written = if old.has_layout_7() {
        snapshot::write_layout_7(old, config, &memory)
    } else {
        let store = open_store(old, old.table().has_had_node(), config)?;
        if node_mutex.is_ok() {
            let _ = guard(|| store.empty_buffer());
        }
        snapshot::write(&store, config, true, &memory, &mut || Ok(()))
    };
    old.annex().advance_to(Usage::Closed);
    written?;
    old.table().users().for_each(|user| new.segment().table().add_user(user));
    Ok((snapshot::load(new, config, &memory)?.left_out, memory))
}
