//! Snapshots: a host's entries in a file, so that they survive a stop. See `docs/design/snapshots.md`.
//!
//! [`Snapshots`] loads and saves, and tells the operator about it. Its caller must hold the node mutex. Only a load waits for
//! a hanging disk without a bound.

mod content;
mod disk;
mod file;
mod format;
mod parked;
mod place;

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

pub use content::{Loaded, correct_age, load, write, write_layout_7};
pub use disk::{Loading, ask_disk};
pub use file::{Keep, SnapshotFile};
pub use format::{Encoder, LoadError};
pub use place::{DefaultPath, default_path, follow_link, has_default_file, set_link};

use self::disk::is_hang;
use crate::clock::show_time;
use crate::config::Config;
use crate::segment::annex::{SnapshotStatus, Usage};
use crate::segment::damage::guard;
use crate::store::Store;

/// The target of informative log lines that the default level shows.
pub const NOTICE: &str = "notice";
/// How long other processes wait for the last snapshot of a server. systemd kills a service after 90 s.
pub const WRITE_TIMEOUT: Duration = Duration::from_secs(80);
/// How long a stopping node may take to begin its snapshot, besides `ephpm_kv.leave_timeout_ms`.
const STOP_TIMEOUT: Duration = Duration::from_millis(1_500);

/// The content of a snapshot file.
pub trait Input: io::Read + io::Seek + Send {}

impl<T: io::Read + io::Seek + Send> Input for T {}

/// The snapshots of one segment.
#[derive(Clone)]
pub struct Snapshots {
    /// Their file.
    pub file: Arc<SnapshotFile>,
    /// The segment's store.
    pub store: Store,
    /// The host's settings.
    pub config: Config,
}

impl Snapshots {
    fn status(&self) -> &SnapshotStatus {
        &self.store.annex().snapshot
    }

    fn wall_ms(&self) -> u64 {
        self.store.clock().wall_ms()
    }

    fn count_failure(&self) {
        self.status().failures.fetch_add(1, Relaxed);
    }

    fn path_hash(&self) -> u64 {
        xxhash_rust::xxh3::xxh3_64(self.file.path().as_os_str().as_encoded_bytes())
    }

    /// Reserves the file for a load. It waits for a predecessor that is still writing or loading, and until
    /// `is_needless` holds. A script's node gives the file up if `is_server`. `false`: another segment keeps the file.
    pub fn reserve(&self, is_server: bool, is_needless: &dyn Fn() -> bool) -> bool {
        let leave_ms = if self.config.starts_cluster() { self.config.leave_timeout_ms } else { 0 };
        let begun = Instant::now();
        let mut patience = STOP_TIMEOUT + Duration::from_millis(leave_ms);
        let is_reserved = loop {
            if self.file.lock(self.store.origin()) {
                break true;
            }
            self.file.set_wanted(is_server);
            if self.file.is_busy() {
                patience = patience.max(begun.elapsed() + STOP_TIMEOUT / 3).min(WRITE_TIMEOUT);
            }
            if begun.elapsed() >= patience || is_needless() {
                break false;
            }
            std::thread::sleep(Duration::from_millis(5));
        };
        self.file.set_wanted(false);
        is_reserved
    }

    /// Loads the reserved file for a script, which must not change a file that it cannot use whole. The error says why
    /// it cannot; the store may then have a part.
    pub fn load_whole(&self) -> Result<(), String> {
        let _loading = Loading::begin();
        let loaded = self.read().map_err(|error| error.to_string())?.ok_or("it does not exist")?;
        if loaded.clustered {
            return Err("it is of a cluster, and ephpm_kv.bind is not set".to_owned());
        }
        if loaded.left_out != 0 {
            return Err("it does not fit in ephpm_kv.memory".to_owned());
        }
        self.status().fingerprint.store(self.store.fingerprint().unwrap_or(0), Relaxed);
        Ok(())
    }

    /// Reads the file into the store; `None`: there is no file.
    fn read(&self) -> Result<Option<Loaded>, LoadError> {
        self.file.load(|input| load(&self.store, &self.config, input))
    }

    /// Opens the file for [`correct_age`]. It stays readable when a later one replaces it. `None`: it cannot be opened.
    pub fn open(&self) -> Option<Box<dyn Input>> {
        Some(Box::new(self.file.read(None).ok()??))
    }

    /// Loads the file into the empty store, and logs one line. A file that cannot be loaded is never replaced.
    pub fn load(&self) {
        let _loading = Loading::begin();
        self.load_or_set_aside();
        self.file.end_load();
    }

    fn load_or_set_aside(&self) {
        let file = self.file.path().display();
        let now_ms = self.wall_ms();
        if !self.file.keep_lock(self.store.origin()) {
            tracing::error!(%file, "another server uses this snapshot file (ephpm_kv.snapshot): starting empty and writing none");
            self.count_failure();
            return self.refuse("another server uses this file");
        }
        match self.read() {
            Ok(None) => {}
            Ok(Some(Loaded { wall_ms, orderly, keys, left_out, .. })) => {
                let of = show_time(wall_ms);
                let age_s = now_ms.saturating_sub(wall_ms) / 1_000;
                self.status().current_at_ms.store(wall_ms, Relaxed);
                if left_out != 0 {
                    let kept = self.set_aside();
                    tracing::error!(%file, %of, keys, left_out, %kept, "the snapshot does not fit in ephpm_kv.memory: loaded a part");
                    self.save(orderly, &mut || Ok(()));
                } else if orderly {
                    tracing::info!(target: NOTICE, %file, %of, age_s, keys, "loaded the snapshot");
                } else {
                    tracing::warn!(%file, %of, age_s, keys, "loaded the last snapshot before a crash: it lacks later writes");
                }
            }
            Err(error) => {
                let kept = self.set_aside();
                tracing::error!(%file, %kept, "cannot load the snapshot, starting empty: {error}");
            }
        }
    }

    /// Keeps the file for inspection, and says where.
    fn set_aside(&self) -> String {
        self.count_failure();
        if let Ok(path) = self.file.set_aside(self.wall_ms()) {
            return path.display().to_string();
        }
        self.refuse("the file could be neither loaded nor renamed");
        "in place, so no snapshot is written until a restart".to_owned()
    }

    fn refuse(&self, why: &str) {
        self.status().refused_path.store(self.path_hash(), Relaxed);
        self.status().error.set(why);
    }

    /// Whether the file has every write of the store.
    pub fn is_current(&self) -> bool {
        let is_unchanged = self.store.fingerprint() == Ok(self.status().fingerprint.load(Relaxed));
        let is_current = is_unchanged && self.file.exists().unwrap_or(false);
        if is_current {
            self.status().current_at_ms.store(self.wall_ms(), Relaxed);
        }
        is_current
    }

    /// Logs an error now if a later snapshot could not be created.
    pub fn check_access(&self) {
        self.report(self.attempt(|| self.file.check_access()));
    }

    /// Replaces the file, or logs why not. For `orderly` and `pause` see [`write()`]; `Interrupted` cancels quietly.
    pub fn save(&self, orderly: bool, pause: &mut dyn FnMut() -> io::Result<()>) {
        self.report(self.try_save(orderly, pause));
    }

    /// Writes the snapshot of a process that stops or reloads, or logs why not.
    pub fn save_last(&self) {
        self.file.disk.wait_for_recovery();
        let saved = self.try_save(true, &mut || Ok(()));
        if !saved.as_ref().is_err_and(is_hang) {
            return self.report(saved);
        }
        // The thread that hangs keeps the descriptor open, and would keep the next server from the file.
        self.file.unlock();
        let file = self.file.path().display();
        if self.file.disk.is_hurried() {
            self.status().wanted.store(1, Relaxed);
            tracing::info!(target: NOTICE, %file, "the reload does not wait for the disk: the next node writes the snapshot");
        } else {
            self.count_failure();
            tracing::error!(%file, "the disk does not answer: giving up the last snapshot, and keeping the previous one");
        }
    }

    /// In a hurry there is little patience for the disk: calls wait for the segment's next node, which has the same keys.
    pub fn set_hurried(&self, is_hurried: bool) {
        self.file.disk.set_hurried(is_hurried);
    }

    fn try_save(&self, orderly: bool, pause: &mut dyn FnMut() -> io::Result<()>) -> io::Result<()> {
        self.attempt(|| {
            let status = self.status();
            let fingerprint = self.store.fingerprint().map_err(io::Error::other)?;
            let wall_ms = self.wall_ms();
            let begun = Instant::now();
            let user = self.store.table().users().next();
            self.file.replace(user, |file| write(&self.store, &self.config, orderly, file, pause))?;
            status.fingerprint.store(fingerprint, Relaxed);
            status.current_at_ms.store(wall_ms, Relaxed);
            tracing::debug!(took_ms = begun.elapsed().as_millis(), "wrote a snapshot");
            if !status.error.get().is_empty() && !orderly {
                tracing::info!(target: NOTICE, "snapshots are written again");
            }
            status.error.set("");
            Ok(())
        })
    }

    /// Keeps the store's entries in a second file, because the host is about to drop them. `is_saved`: the snapshot has
    /// them. Logs the result.
    pub fn keep(&self, keep: Keep, is_saved: bool) {
        if self.status().refused_path.load(Relaxed) == self.path_hash() {
            return;
        }
        let fill = |file: &mut dyn io::Write| write(&self.store, &self.config, false, file, &mut || Ok(()));
        match self.file.keep(keep, self.wall_ms(), is_saved, fill) {
            Ok(path) if keep == Keep::Dropped => tracing::debug!(kept = %path.display(), "kept the snapshot"),
            Ok(path) => {
                tracing::info!(target: NOTICE, kept = %path.display(), "kept this host's keys in a rejected file")
            }
            Err(error) => {
                self.count_failure();
                tracing::error!(file = %self.file.path().display(), "cannot keep this host's keys in a file: {error}");
            }
        }
    }

    /// Runs `write` if this segment may write the file.
    fn attempt(&self, write: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
        let segment = self.store.segment();
        let status = self.status();
        let is_refused = status.must_load.is_set() || status.refused_path.load(Relaxed) == self.path_hash();
        if is_refused || segment.is_damaged() || segment.annex().usage() == Usage::Closed {
            return Ok(());
        }
        status.writing.set(true);
        let locked = || {
            if self.file.keep_lock(segment.origin()) {
                write()
            } else {
                Err(io::Error::other("another server uses this file"))
            }
        };
        let result = guard(locked).unwrap_or(Ok(()));
        status.writing.set(false);
        result
    }

    /// Logs the error of a write, unless it is the same as the last one.
    fn report(&self, result: io::Result<()>) {
        let status = self.status();
        let Err(error) = result else { return };
        let error = match error.kind() {
            io::ErrorKind::Interrupted => return,
            // The last snapshot follows, and says so.
            _ if is_hang(&error) && self.file.disk.is_hurried() => return,
            io::ErrorKind::PermissionDenied => {
                format!("user {} needs write access to its directory: {error}", rustix::process::geteuid().as_raw())
            }
            _ => error.to_string(),
        };
        self.count_failure();
        if status.error.get() != error {
            status.error.set(&error);
            tracing::error!(file = %self.file.path().display(), "cannot write the snapshot, keeping the previous one: {error}");
        }
    }
}
