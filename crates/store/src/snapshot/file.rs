//! The snapshot's file: its permissions, its lock, and its replacement in one step.
//!
//! A master opens the directory, often as root. Workers and the node use that descriptor, so they need no access to
//! the directories above, and a pool may have a chroot.

use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::io::{self, BufReader, Seek, Write};
use std::os::fd::{AsRawFd, RawFd};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use rustix::fs::{FileType, Stat};
use rustix::process::geteuid;
use xxhash_rust::xxh3::xxh3_64;

use super::directory::Directory;
use super::disk::{Disk, unless_hang};
use super::parked::Parked;
use super::stream::{STEP_BYTES, Stream};

/// The suffix of an empty file that exists during a write. Servers of all releases wait while they see it.
const BUSY: &str = ".tmp";
/// The suffixes, before a number, of the drafts of a snapshot and of a kept file.
const WRITING: &str = ".writing-";
const KEEPING: &str = ".keeping-";
/// The suffixes of the two kinds of [`Keep`].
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
    directory: Directory,
    /// The file as root found it. Its owner may be the user of another pool than the one that loads it.
    opened_by_root: Option<Parked>,
}

impl SnapshotFile {
    /// Opens the directory of `path`, and creates it if necessary. `will_load`: another user may have to read the file.
    pub fn open(path: PathBuf, will_load: bool) -> io::Result<Self> {
        let parent = path.parent().unwrap_or(&path);
        let directory = Directory::open(parent.to_owned())
            .map_err(|error| io::Error::new(error.kind(), format!("{}: {error}", parent.display())))?;
        let mut file = Self { path, directory, opened_by_root: None };
        if will_load && geteuid().is_root() {
            // A worker could link a file here that only root may read.
            let found = file.open_to_read().ok().filter(|found| file.links_of(found).ok() == Some(1));
            file.opened_by_root = found.and_then(|found| Parked::new(&found).ok());
        }
        Ok(file)
    }

    /// The absolute path.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// The descriptor that a writer must keep open.
    pub fn descriptor(&self) -> RawFd {
        self.directory.descriptor()
    }

    fn name(&self, suffix: &str) -> OsString {
        let mut name = self.path.file_name().unwrap_or_default().to_owned();
        name.push(suffix);
        name
    }

    pub(super) fn disk(&self) -> &Disk {
        &self.directory.disk
    }

    fn stat(&self, suffix: &str) -> io::Result<Stat> {
        self.directory.stat(self.name(suffix))
    }

    fn links_of(&self, file: &File) -> io::Result<u64> {
        Ok(self.directory.stream(file.try_clone()?).metadata()?.nlink())
    }

    /// Error: the disk hangs.
    pub(super) fn exists(&self) -> io::Result<bool> {
        Ok(unless_hang(self.stat(""))?.is_some())
    }

    /// Whether a process writes or loads the file.
    pub(super) fn is_busy(&self) -> bool {
        self.stat(BUSY).is_ok() || self.is_marked(LOADING)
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
        let is_other = unless_hang(self.stat(""))?.is_some_and(|stat| !FileType::from_raw_mode(stat.st_mode).is_file());
        if is_other { Err(io::Error::other("it is not a regular file")) } else { Ok(()) }
    }

    fn open_to_read(&self) -> io::Result<File> {
        self.expect_file()?;
        self.directory.open_to_read(self.name(""))
    }

    /// Opens the snapshot; `None`: there is none.
    pub(super) fn read(&self) -> io::Result<Option<BufReader<Stream>>> {
        self.read_or(None)
    }

    /// The same with root's rights, until [`Self::end_load`]. Only for PHP's processes: a node has closed that descriptor.
    pub(super) fn read_to_load(&self) -> io::Result<Option<BufReader<Stream>>> {
        self.read_or(self.opened_by_root.as_ref().and_then(Parked::get))
    }

    /// Closes the file that root has opened. It would keep its space on the disk after the next snapshot.
    pub(super) fn end_load(&self) {
        if let Some(parked) = &self.opened_by_root {
            parked.release();
        }
    }

    fn read_or(&self, opened_by_root: Option<File>) -> io::Result<Option<BufReader<Stream>>> {
        let file = match (self.open_to_read(), opened_by_root) {
            (Ok(file), _) => file,
            (Err(_), Some(file)) if self.links_of(&file)? != 0 => file,
            (Err(_), _) if !self.exists()? => return Ok(None),
            (Err(error), _) => return Err(error),
        };
        let file = self.directory.stream(file);
        // In a directory like /tmp, any user could plant sessions.
        let (owner, is_public) = (file.metadata()?.uid(), self.directory.metadata()?.mode() & 0o1002 == 0o1002);
        if is_public && ![0, geteuid().as_raw()].contains(&owner) {
            return Err(io::Error::other(format!(
                "it belongs to user {owner}, and every user may write to its directory"
            )));
        }
        Ok(Some(BufReader::with_capacity(STEP_BYTES, file)))
    }

    /// Renames the snapshot, so that the next one does not replace it. Returns its new path.
    pub(super) fn set_aside(&self, wall_ms: u64) -> io::Result<PathBuf> {
        self.expect_file()?;
        let name = self.rejected_name(wall_ms);
        self.directory.rename(&self.name(""), &name)?;
        Ok(self.path.with_file_name(name))
    }

    /// Saves a snapshot that has no file yet as a rejected one. Returns its path. An error leaves no file.
    pub fn keep_rejected(&self, wall_ms: u64, mut snapshot: &File) -> io::Result<PathBuf> {
        let name = self.rejected_name(wall_ms);
        snapshot.rewind()?;
        self.put(KEEPING, &name, |draft| {
            self.directory.create(draft)?.fill(|out| io::copy(&mut snapshot, out).map(drop))
        })?;
        Ok(self.path.with_file_name(name))
    }

    /// Gives the snapshot a second name if it `is_saved`, or else has `write` fill a file of that name. Returns its path.
    pub(super) fn keep(
        &self,
        keep: Keep,
        wall_ms: u64,
        is_saved: bool,
        write: impl FnOnce(&mut dyn Write) -> io::Result<()>,
    ) -> io::Result<PathBuf> {
        let name = if keep == Keep::Dropped { self.name(DROPPED) } else { self.rejected_name(wall_ms) };
        self.put(KEEPING, &name, |draft| {
            let link = || self.expect_file().and_then(|()| self.directory.link(&self.name(""), draft));
            if is_saved && link().is_ok() { Ok(()) } else { self.directory.create(draft)?.fill(write) }
        })?;
        if keep == Keep::Rejected {
            self.remove_rejected(wall_ms);
        }
        Ok(self.path.with_file_name(name))
    }

    /// Bounds the rejected files. The oldest stays, because a fault that repeats has done its harm the first time.
    fn remove_rejected(&self, except_ms: u64) {
        let Ok(mut times) = self.directory.numbers_after(self.name(REJECTED)) else { return };
        times.retain(|time| *time != except_ms);
        times.sort_unstable();
        for time in times.iter().skip(1).rev().skip(NEWEST_REJECTED - 1) {
            let _ = self.directory.remove(self.rejected_name(*time));
        }
    }

    fn rejected_name(&self, wall_ms: u64) -> OsString {
        self.name(&format!("{REJECTED}{wall_ms}"))
    }

    /// Has `write` fill a new file, and puts that in place once it is on disk. An error keeps the previous snapshot.
    /// Root gives the file to `user`. If that is root itself, the file keeps its owner.
    pub(super) fn replace(
        &self,
        user: Option<u32>,
        write: impl FnOnce(&mut dyn Write) -> io::Result<()>,
    ) -> io::Result<()> {
        let fill = |draft: &OsStr| {
            let file = self.directory.create(draft)?;
            if geteuid().is_root() {
                let user = user.filter(|user| *user != 0).or(self.stat("").ok().map(|stat| stat.st_uid));
                unless_hang(file.give_to(user))?;
            }
            file.fill(write)
        };
        self.while_writing(|| {
            self.put(WRITING, &self.name(""), fill)?;
            // Some file systems cannot sync a directory.
            unless_hang(self.directory.sync()).map(drop)
        })
    }

    /// Fails if no snapshot could be created. Removes the drafts of earlier writers.
    pub(super) fn check_access(&self) -> io::Result<()> {
        self.while_writing(|| self.remove_drafts(WRITING))
    }

    /// Runs `write`, and meanwhile keeps other processes patient.
    fn while_writing(&self, write: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
        self.expect_file()?;
        unless_hang(self.directory.remove(self.name(BUSY)))?;
        match self.directory.create(&self.name(BUSY)) {
            // A writer that wakes late may have created it just now.
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
            created => drop(created?),
        }
        let written = write();
        let _ = self.directory.remove(self.name(BUSY));
        written
    }

    /// Has `create` make a draft, and renames that to `name`.
    ///
    /// A rename that has hung may wake after a newer file is in place. So no two drafts have one name, and each writer
    /// first removes the earlier ones. The late rename then finds nothing.
    fn put(&self, suffix: &str, name: &OsStr, create: impl FnOnce(&OsStr) -> io::Result<()>) -> io::Result<()> {
        self.remove_drafts(suffix)?;
        let draft = self.name(&format!("{suffix}{}", crate::clock::generation()));
        let renamed = create(&draft).and_then(|()| self.directory.rename(&draft, name));
        let _ = self.directory.remove(draft);
        renamed
    }

    fn remove_drafts(&self, suffix: &str) -> io::Result<()> {
        for number in unless_hang(self.directory.numbers_after(self.name(suffix)))?.unwrap_or_default() {
            unless_hang(self.directory.remove(self.name(&format!("{suffix}{number}"))))?;
        }
        Ok(())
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
        if let Ok(again) = self.directory.open_to_read(".".into()) {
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

    /// Returns the kind of lock that the kernel reports, or `kind` on a file system without locks. The kernel keeps the
    /// locks of a directory in memory, so this needs no disk.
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rename_that_wakes_late_replaces_no_newer_file() {
        let directory = std::env::temp_dir().join(format!("ephpm_kv-late-{}", crate::clock::generation()));
        let path = directory.join("keys");
        let [old, new] = [(); 2].map(|()| SnapshotFile::open(path.clone(), false).unwrap());
        let late = old.put(WRITING, &old.name(""), |draft| {
            old.directory.create(draft)?.fill(|out| out.write_all(b"old"))?;
            new.replace(None, |out| {
                assert!(old.directory.rename(draft, &old.name("")).is_err(), "it has put a draft in place");
                out.write_all(b"new")
            })
        });
        assert_eq!(late.unwrap_err().kind(), io::ErrorKind::NotFound);
        assert_eq!(std::fs::read(path).unwrap(), b"new");
        std::fs::remove_dir_all(directory).unwrap();
    }
}
