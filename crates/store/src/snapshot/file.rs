//! The snapshot's file: its permissions, its lock, and its replacement in one step.
//!
//! A master opens the directory, often as root. Workers and the node use that descriptor, so they need no access to
//! the directories above, and a pool may have a chroot.

use std::ffi::{OsStr, OsString};
use std::fs::{DirBuilder, File};
use std::io::{self, Seek};
use std::os::fd::{AsRawFd, RawFd};
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::time::Duration;

use rustix::fs::{AtFlags, Mode, OFlags};
use rustix::process::geteuid;
use xxhash_rust::xxh3::xxh3_64;

/// The suffix of the file that is being written.
const UNFINISHED: &str = ".tmp";
/// The suffixes of a file that is being kept, and of the two kinds of [`Keep`].
const KEEPING: &str = ".keeping";
const DROPPED: &str = ".dropped";
const REJECTED: &str = ".rejected-";
/// [`SnapshotFile::keep`] leaves the oldest rejected file, and so many of the newest.
const NEWEST_REJECTED: usize = 2;
/// The suffixes of names that no file has. A lock on them says that a server waits for the file, or that it is loaded.
const WANTED: &str = ".wanted";
const LOADING: &str = ".loading";
/// Attempts of [`SnapshotFile::keep_lock`]. Together they take 45 ms.
const KEEP_ATTEMPTS: u32 = 10;
/// Each file name has this many bytes of the directory's lock range.
const LOCK_RANGE: i64 = 1 << 32;

/// The file in which a host keeps the keys that it drops.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Keep {
    /// `NAME.dropped`, which the next such file replaces: other hosts seem to have everything.
    Dropped,
    /// `NAME.rejected-TIME`: it may have writes that no other host has.
    Rejected,
}

/// The place of one server's snapshots.
#[derive(Debug)]
pub struct SnapshotFile {
    path: PathBuf,
    directory: File,
    /// The file as root found it. Its owner may be the user of another pool than the one that loads it.
    opened_by_root: Option<File>,
}

impl SnapshotFile {
    /// Opens the directory of `path`, and creates it if necessary. `will_load`: another user may have to read the file.
    pub fn open(path: PathBuf, will_load: bool) -> io::Result<Self> {
        let parent = path.parent().unwrap_or(&path);
        let directory = DirBuilder::new().recursive(true).mode(0o700).create(parent).and_then(|()| File::open(parent));
        let directory = directory.map_err(|error| io::Error::other(format!("{}: {error}", parent.display())))?;
        let mut file = Self { path, directory, opened_by_root: None };
        if will_load && geteuid().is_root() {
            // A worker could link a file here that only root may read.
            file.opened_by_root =
                file.open_to_read().ok().filter(|file| file.metadata().is_ok_and(|it| it.nlink() == 1));
        }
        Ok(file)
    }

    /// The absolute path.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// The descriptor that a writer must keep open.
    pub fn descriptor(&self) -> RawFd {
        self.directory.as_raw_fd()
    }

    fn name(&self, suffix: &str) -> OsString {
        let mut name = self.path.file_name().unwrap_or_default().to_owned();
        name.push(suffix);
        name
    }

    fn stat(&self, suffix: &str) -> rustix::io::Result<rustix::fs::Stat> {
        rustix::fs::statat(&self.directory, self.name(suffix), AtFlags::SYMLINK_NOFOLLOW)
    }

    pub(super) fn exists(&self) -> bool {
        self.stat("").is_ok()
    }

    /// Whether a process writes or loads the file.
    pub(super) fn is_busy(&self) -> bool {
        self.stat(UNFINISHED).is_ok() || self.is_marked(LOADING)
    }

    /// Runs `load`, and meanwhile keeps other processes patient.
    pub(super) fn while_busy<T>(&self, load: impl FnOnce() -> T) -> T {
        self.mark(LOADING, true);
        let loaded = load();
        self.mark(LOADING, false);
        loaded
    }

    /// Fails if the path names a directory, a link or a device. These are never renamed or replaced.
    fn expect_file(&self) -> io::Result<()> {
        let is_other = self.stat("").is_ok_and(|stat| !rustix::fs::FileType::from_raw_mode(stat.st_mode).is_file());
        if is_other { Err(io::Error::other("it is not a regular file")) } else { Ok(()) }
    }

    fn open_to_read(&self) -> io::Result<File> {
        self.expect_file()?;
        let flags = OFlags::RDONLY | OFlags::CLOEXEC | OFlags::NOFOLLOW | OFlags::NONBLOCK;
        Ok(rustix::fs::openat(&self.directory, self.name(""), flags, Mode::empty())?.into())
    }

    /// Opens the snapshot; `None`: there is none.
    pub(super) fn read(&self) -> io::Result<Option<File>> {
        let file = match (self.open_to_read(), &self.opened_by_root) {
            (Ok(file), _) => file,
            (Err(_), Some(file)) if file.metadata()?.nlink() != 0 => file.try_clone()?,
            (Err(_), _) if !self.exists() => return Ok(None),
            (Err(error), _) => return Err(error),
        };
        // In a directory like /tmp, any user could plant sessions.
        let (owner, is_public) = (file.metadata()?.uid(), self.directory.metadata()?.mode() & 0o1002 == 0o1002);
        if is_public && ![0, geteuid().as_raw()].contains(&owner) {
            return Err(io::Error::other(format!(
                "it belongs to user {owner}, and every user may write to its directory"
            )));
        }
        Ok(Some(file))
    }

    /// Renames the snapshot, so that the next one does not replace it. Returns its new path.
    pub(super) fn set_aside(&self, wall_ms: u64) -> io::Result<PathBuf> {
        self.expect_file()?;
        let name = self.rejected_name(wall_ms);
        rustix::fs::renameat(&self.directory, self.name(""), &self.directory, &name)?;
        Ok(self.path.with_file_name(name))
    }

    /// Saves a snapshot that has no file yet as a rejected one. Returns its path. An error leaves no file.
    pub fn keep_rejected(&self, wall_ms: u64, mut snapshot: &File) -> io::Result<PathBuf> {
        let name = self.rejected_name(wall_ms);
        let mut file = self.create(&name)?;
        let written = snapshot.rewind().and_then(|()| io::copy(&mut snapshot, &mut file)).and_then(|_| file.sync_all());
        written.inspect_err(|_| _ = rustix::fs::unlinkat(&self.directory, &name, AtFlags::empty()))?;
        Ok(self.path.with_file_name(name))
    }

    /// Gives the snapshot a second name if it `is_saved`, or else has `write` fill a file of that name. Returns its path.
    pub(super) fn keep(
        &self,
        keep: Keep,
        wall_ms: u64,
        is_saved: bool,
        write: impl FnOnce(&File) -> io::Result<()>,
    ) -> io::Result<PathBuf> {
        let (directory, unfinished) = (&self.directory, self.name(KEEPING));
        let name = if keep == Keep::Dropped { self.name(DROPPED) } else { self.rejected_name(wall_ms) };
        let remove = || _ = rustix::fs::unlinkat(directory, &unfinished, AtFlags::empty());
        let fill = || -> io::Result<()> {
            let link = || rustix::fs::linkat(directory, self.name(""), directory, &unfinished, AtFlags::empty());
            if !is_saved || self.expect_file().is_err() || link().is_err() {
                let file = self.create(&unfinished)?;
                write(&file)?;
                file.sync_all()?;
            }
            Ok(rustix::fs::renameat(directory, &unfinished, directory, &name)?)
        };
        remove();
        let filled = fill();
        remove();
        filled?;
        if keep == Keep::Rejected {
            self.remove_rejected(wall_ms);
        }
        Ok(self.path.with_file_name(name))
    }

    /// Bounds the rejected files. The oldest stays, because a fault that repeats has done its harm the first time.
    fn remove_rejected(&self, except_ms: u64) {
        let (Ok(entries), prefix) = (rustix::fs::Dir::read_from(&self.directory), self.name(REJECTED)) else { return };
        let time_of = |entry: rustix::fs::DirEntry| {
            let time = entry.file_name().to_bytes().strip_prefix(prefix.as_encoded_bytes())?;
            std::str::from_utf8(time).ok()?.parse().ok()
        };
        let mut times: Vec<u64> = entries.flatten().filter_map(time_of).filter(|time| *time != except_ms).collect();
        times.sort_unstable();
        for time in times.iter().skip(1).rev().skip(NEWEST_REJECTED - 1) {
            let _ = rustix::fs::unlinkat(&self.directory, self.rejected_name(*time), AtFlags::empty());
        }
    }

    fn rejected_name(&self, wall_ms: u64) -> OsString {
        self.name(&format!("{REJECTED}{wall_ms}"))
    }

    fn create(&self, name: &OsStr) -> io::Result<File> {
        let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::CLOEXEC;
        Ok(rustix::fs::openat(&self.directory, name, flags, Mode::RUSR | Mode::WUSR)?.into())
    }

    /// Has `write` fill a new file, and puts that in place once it is on disk. An error keeps the previous snapshot.
    /// Root gives the file to `user`. If that is root itself, the file keeps its owner.
    pub(super) fn replace(&self, user: Option<u32>, write: impl FnOnce(&File) -> io::Result<()>) -> io::Result<()> {
        self.with_new_file(|file| {
            if geteuid().is_root() {
                let user = user.filter(|user| *user != 0).or(self.stat("").ok().map(|stat| stat.st_uid));
                let _ = std::os::unix::fs::fchown(file, user, None);
            }
            write(file)?;
            file.sync_all()?;
            rustix::fs::renameat(&self.directory, self.name(UNFINISHED), &self.directory, self.name(""))?;
            // Some file systems cannot sync a directory.
            let _ = self.directory.sync_all();
            Ok(())
        })
    }

    /// Runs `fill` on a new file beside the snapshot, and removes that file.
    pub(super) fn with_new_file(&self, fill: impl FnOnce(&File) -> io::Result<()>) -> io::Result<()> {
        self.expect_file()?;
        let remove = || _ = rustix::fs::unlinkat(&self.directory, self.name(UNFINISHED), AtFlags::empty());
        remove();
        let filled = fill(&self.create(&self.name(UNFINISHED))?);
        remove();
        filled
    }

    /// Reserves the file for the segment `origin`, while any process has this descriptor. `false`: another segment has it.
    ///
    /// Each segment locks one byte of the directory, and looks for locks on the others. That needs no lock file, works
    /// on a read-only disk, and admits a reloaded master beside its node.
    pub(super) fn lock(&self, origin: u64) -> bool {
        self.lock_within(origin, 1)
    }

    /// Like [`Self::lock`], for a segment that has the file already. A process that waits for it locks its own byte for a
    /// moment, again and again, and must not get the file by that.
    pub(super) fn keep_lock(&self, origin: u64) -> bool {
        self.lock_within(origin, KEEP_ATTEMPTS)
    }

    fn lock_within(&self, origin: u64, attempts: u32) -> bool {
        let own = 1 + (origin >> 33) as i64;
        self.lock_range("", libc::F_OFD_SETLK, libc::F_RDLCK, own..own + 1);
        let is_free = (0..attempts).any(|attempt| {
            std::thread::sleep(Duration::from_millis(attempt.into()));
            [0..own, own + 1..LOCK_RANGE].into_iter().all(|others| {
                self.lock_range("", libc::F_OFD_SETLK, libc::F_UNLCK, others.clone());
                self.lock_range("", libc::F_OFD_GETLK, libc::F_WRLCK, others) != libc::F_RDLCK
            })
        });
        if !is_free {
            self.unlock();
        }
        is_free
    }

    /// Ends the reservation.
    pub fn unlock(&self) {
        self.lock_range("", libc::F_OFD_SETLK, libc::F_UNLCK, 0..LOCK_RANGE);
    }

    /// Leaves the reservation to the processes that have inherited the descriptor.
    pub fn leave_lock_to_children(&self) {
        if let Ok(again) = rustix::fs::openat(&self.directory, ".", OFlags::RDONLY | OFlags::CLOEXEC, Mode::empty()) {
            // SAFETY: both are open. The call replaces this value's own descriptor.
            unsafe { libc::dup3(again.as_raw_fd(), self.descriptor(), libc::O_CLOEXEC) };
        }
    }

    /// Says whether this server waits for the reservation.
    pub(super) fn set_wanted(&self, is_wanted: bool) {
        self.mark(WANTED, is_wanted);
    }

    /// Whether a server waits for the reservation.
    pub fn is_wanted(&self) -> bool {
        self.is_marked(WANTED)
    }

    fn mark(&self, suffix: &str, is_set: bool) {
        self.lock_range(suffix, libc::F_OFD_SETLK, if is_set { libc::F_RDLCK } else { libc::F_UNLCK }, 0..1);
    }

    fn is_marked(&self, suffix: &str) -> bool {
        self.lock_range(suffix, libc::F_OFD_GETLK, libc::F_WRLCK, 0..1) == libc::F_RDLCK
    }

    /// Returns the kind of lock that the kernel reports, or `kind` on a file system without locks.
    fn lock_range(
        &self,
        suffix: &str,
        command: libc::c_int,
        kind: libc::c_int,
        bytes: std::ops::Range<i64>,
    ) -> libc::c_int {
        let base = (xxh3_64(self.name(suffix).as_encoded_bytes()) >> 34) as i64 * LOCK_RANGE;
        let mut lock = libc::flock {
            l_type: kind as _,
            l_whence: 0,
            l_start: base + bytes.start,
            l_len: bytes.end - bytes.start,
            l_pid: 0,
        };
        // SAFETY: these commands read and write one `flock`.
        unsafe { libc::fcntl(self.descriptor(), command, &mut lock) };
        lock.l_type.into()
    }
}
