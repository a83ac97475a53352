//! The snapshot's file: its permissions, its lock, and its replacement in one step.
//!
//! A master opens the directory, often as root. Workers and the node use that descriptor, so they need no access to
//! the directories above, and a pool may have a chroot. Every file here has the snapshot's name and a *suffix*. The
//! snapshot's own suffix is empty.

use std::ffi::OsString;
use std::fs::{DirBuilder, File};
use std::io::{self, BufReader, Seek, Write};
use std::os::fd::{AsRawFd, RawFd};
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use rustix::fs::{AtFlags, Dir, DirEntry, FileType, Mode, OFlags, Stat};
use rustix::process::geteuid;
use xxhash_rust::xxh3::xxh3_64;

use super::disk::{Disk, STEP_BYTES, Stream, ask_disk, unless_hang};
use super::parked::Parked;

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

/// The suffix of the file that is rejected at this time, in milliseconds since 1970.
fn rejected(wall_ms: u64) -> String {
    format!("{REJECTED}{wall_ms}")
}

/// The file in which a host keeps the keys that it drops.
#[derive(Clone, Copy, PartialEq)]
pub enum Keep {
    /// `NAME.dropped`, which the next such file replaces: other hosts seem to have everything.
    Dropped,
    /// `NAME.rejected-TIME`: it may have writes that no other host has.
    Rejected,
}

/// The place of one server's snapshots.
pub struct SnapshotFile {
    path: PathBuf,
    pub(super) disk: Disk,
    directory: Arc<File>,
    /// The file as root found it. Its owner may be the user of another pool than the one that loads it.
    opened_by_root: Option<Parked>,
}

impl SnapshotFile {
    /// Opens the directory of `path`, and creates it if necessary. `will_load`: another user may have to read the file.
    pub fn open(path: PathBuf, will_load: bool) -> io::Result<Self> {
        let parent = path.parent().unwrap_or(&path);
        let opened = ask_disk(parent, |parent| {
            // On a frozen disk, even the attempt to create an existing directory hangs.
            if !parent.is_dir() {
                DirBuilder::new().recursive(true).mode(0o700).create(parent)?;
            }
            File::open(parent)
        });
        let directory =
            opened.map_err(|error| io::Error::new(error.kind(), format!("{}: {error}", parent.display())))?;
        let mut file = Self { path, disk: Disk::new(), directory: Arc::new(directory), opened_by_root: None };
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
        self.directory.as_raw_fd()
    }

    fn name(&self, suffix: &str) -> OsString {
        let mut name = self.path.file_name().unwrap_or_default().to_owned();
        name.push(suffix);
        name
    }

    /// Runs `call` on the directory. It must change at most one name, so that it does no more if it wakes late.
    /// Errors: its own, or a [hang](super::disk::is_hang).
    fn ask<T: Send + 'static, E: Into<io::Error>>(
        &self,
        call: impl FnOnce(&File) -> Result<T, E> + Send + 'static,
    ) -> io::Result<T> {
        let directory = self.directory.clone();
        self.disk.ask(move || call(&directory).map_err(E::into))
    }

    fn stat(&self, suffix: &str) -> io::Result<Stat> {
        let name = self.name(suffix);
        self.ask(|directory| rustix::fs::statat(directory, name, AtFlags::SYMLINK_NOFOLLOW))
    }

    /// Opens a name of the directory to read. It follows no link.
    fn open_name(&self, name: OsString) -> io::Result<File> {
        let flags = OFlags::RDONLY | OFlags::CLOEXEC | OFlags::NOFOLLOW | OFlags::NONBLOCK;
        self.ask(move |directory| rustix::fs::openat(directory, name, flags, Mode::empty())).map(File::from)
    }

    fn create(&self, suffix: &str) -> io::Result<Stream> {
        let name = self.name(suffix);
        let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::CLOEXEC;
        let file = self.ask(move |directory| rustix::fs::openat(directory, name, flags, Mode::RUSR | Mode::WUSR))?;
        Ok(self.disk.stream(file.into()))
    }

    /// Gives the file with the suffix `from` the suffix `to`. Returns its new path.
    fn rename(&self, from: &str, to: &str) -> io::Result<PathBuf> {
        let [from, to] = [from, to].map(|suffix| self.name(suffix));
        let path = self.path.with_file_name(&to);
        self.ask(|directory| rustix::fs::renameat(directory, from, directory, to).map(|()| path))
    }

    /// Gives the snapshot a second name.
    fn link(&self, suffix: &str) -> io::Result<()> {
        self.expect_file()?;
        let from = self.name("");
        let to = self.name(suffix);
        self.ask(|directory| rustix::fs::linkat(directory, from, directory, to, AtFlags::empty()))
    }

    fn remove(&self, suffix: &str) -> io::Result<()> {
        let name = self.name(suffix);
        self.ask(|directory| rustix::fs::unlinkat(directory, name, AtFlags::empty()))
    }

    /// The numbers of the files whose names end with `suffix` and a number.
    fn numbers_after(&self, suffix: &str) -> io::Result<Vec<u64>> {
        let prefix = self.name(suffix);
        let number_of = move |entry: DirEntry| {
            let number = entry.file_name().to_bytes().strip_prefix(prefix.as_encoded_bytes())?;
            str::from_utf8(number).ok()?.parse().ok()
        };
        self.ask(|directory| Dir::read_from(directory).map(|entries| entries.flatten().filter_map(number_of).collect()))
    }

    fn links_of(&self, file: &File) -> io::Result<u64> {
        Ok(self.disk.stream(file.try_clone()?).metadata()?.nlink())
    }

    /// Error: the disk hangs.
    pub(super) fn exists(&self) -> io::Result<bool> {
        Ok(unless_hang(self.stat(""))?.is_some())
    }

    /// Whether a process writes or loads the file.
    pub(super) fn is_busy(&self) -> bool {
        self.stat(BUSY).is_ok() || self.is_marked(LOADING)
    }

    /// Fails if the path names a directory, a link or a device. These are never renamed or replaced.
    fn expect_file(&self) -> io::Result<()> {
        let is_other = unless_hang(self.stat(""))?.is_some_and(|stat| !FileType::from_raw_mode(stat.st_mode).is_file());
        if is_other { Err(io::Error::other("it is not a regular file")) } else { Ok(()) }
    }

    fn open_to_read(&self) -> io::Result<File> {
        self.expect_file()?;
        self.open_name(self.name(""))
    }

    /// Passes the snapshot to `load`, and meanwhile keeps other processes patient. `None`: there is no snapshot.
    ///
    /// It has root's rights until [`Self::end_load`]. Only for PHP's processes: a node has closed that descriptor.
    pub(super) fn load<T, E: From<io::Error>>(
        &self,
        load: impl FnOnce(BufReader<Stream>) -> Result<T, E>,
    ) -> Result<Option<T>, E> {
        let Some(input) = self.read(self.opened_by_root.as_ref().and_then(Parked::get))? else { return Ok(None) };
        self.mark(LOADING, true);
        let loaded = load(input);
        self.mark(LOADING, false);
        loaded.map(Some)
    }

    /// Closes the file that root has opened. It would keep its space on the disk after the next snapshot.
    pub(super) fn end_load(&self) {
        self.opened_by_root.iter().for_each(Parked::release);
    }

    /// Opens the snapshot, or else takes the file that is `opened_by_root`. `None`: there is no snapshot.
    pub(super) fn read(&self, opened_by_root: Option<File>) -> io::Result<Option<BufReader<Stream>>> {
        let file = match (self.open_to_read(), opened_by_root) {
            (Ok(file), _) => file,
            (Err(_), Some(file)) if self.links_of(&file)? != 0 => file,
            (Err(_), _) if !self.exists()? => return Ok(None),
            (Err(error), _) => return Err(error),
        };
        let file = self.disk.stream(file);
        // In a directory like /tmp, any user could plant sessions.
        let owner = file.metadata()?.uid();
        let is_public = self.ask(File::metadata)?.mode() & 0o1002 == 0o1002;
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
        self.rename("", &rejected(wall_ms))
    }

    /// Saves a snapshot that has no file yet as a rejected one. Returns its path. An error leaves no file.
    pub fn keep_rejected(&self, wall_ms: u64, mut snapshot: &File) -> io::Result<PathBuf> {
        snapshot.rewind()?;
        self.put(KEEPING, &rejected(wall_ms), |draft| {
            self.create(draft)?.fill(|out| io::copy(&mut snapshot, out).map(drop))
        })
    }

    /// Gives the snapshot a second name if it `is_saved`, or else has `write` fill a file of that name. Returns its path.
    pub(super) fn keep(
        &self,
        keep: Keep,
        wall_ms: u64,
        is_saved: bool,
        write: impl FnOnce(&mut dyn Write) -> io::Result<()>,
    ) -> io::Result<PathBuf> {
        let create =
            |draft: &str| if is_saved && self.link(draft).is_ok() { Ok(()) } else { self.create(draft)?.fill(write) };
        if keep == Keep::Dropped {
            return self.put(KEEPING, DROPPED, create);
        }
        let path = self.put(KEEPING, &rejected(wall_ms), create)?;
        // The oldest rejected file stays, because a fault that repeats has done its harm the first time.
        let mut others = self.numbers_after(REJECTED).unwrap_or_default();
        others.retain(|time| *time != wall_ms);
        others.sort_unstable();
        for time in others.into_iter().skip(1).rev().skip(NEWEST_REJECTED - 1) {
            let _ = self.remove(&rejected(time));
        }
        Ok(path)
    }

    /// Has `write` fill a new file, and puts that in place once it is on disk. An error keeps the previous snapshot.
    /// Root gives the file to `user`. If that is root itself, the file keeps its owner.
    pub(super) fn replace(
        &self,
        user: Option<u32>,
        write: impl FnOnce(&mut dyn Write) -> io::Result<()>,
    ) -> io::Result<()> {
        let fill = |draft: &str| {
            let file = self.create(draft)?;
            if geteuid().is_root() {
                let user = user.filter(|user| *user != 0).or(self.stat("").ok().map(|stat| stat.st_uid));
                unless_hang(file.give_to(user))?;
            }
            file.fill(write)
        };
        self.while_writing(|| {
            self.put(WRITING, "", fill)?;
            // Some file systems cannot sync a directory.
            unless_hang(self.ask(File::sync_all)).map(drop)
        })
    }

    /// Fails if no snapshot could be created. Removes the drafts of earlier writers.
    pub(super) fn check_access(&self) -> io::Result<()> {
        self.while_writing(|| self.remove_drafts(WRITING))
    }

    /// Runs `write`, and meanwhile keeps other processes patient.
    fn while_writing(&self, write: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
        self.expect_file()?;
        unless_hang(self.remove(BUSY))?;
        match self.create(BUSY) {
            // A writer that wakes late may have created it just now.
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
            created => drop(created?),
        }
        let written = write();
        let _ = self.remove(BUSY);
        written
    }

    /// Has `create` make a draft whose suffix is `drafts` and a number, and then gives it `suffix`. Returns its path.
    ///
    /// A rename that has hung may wake after a newer file is in place. So no two drafts have one name, and each writer
    /// first removes the earlier ones. The late rename then finds nothing.
    fn put(&self, drafts: &str, suffix: &str, create: impl FnOnce(&str) -> io::Result<()>) -> io::Result<PathBuf> {
        self.remove_drafts(drafts)?;
        let draft = format!("{drafts}{}", crate::clock::generation());
        let renamed = create(&draft).and_then(|()| self.rename(&draft, suffix));
        let _ = self.remove(&draft);
        renamed
    }

    fn remove_drafts(&self, suffix: &str) -> io::Result<()> {
        for number in unless_hang(self.numbers_after(suffix))?.unwrap_or_default() {
            unless_hang(self.remove(&format!("{suffix}{number}")))?;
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
        if let Ok(again) = self.open_name(".".into()) {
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
    fn lock_range(&self, suffix: &str, command: i32, kind: i32, bytes: std::ops::Range<i64>) -> i32 {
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
        let late = old.put(WRITING, "", |draft| {
            old.create(draft)?.fill(|out| out.write_all(b"old"))?;
            new.replace(None, |out| {
                assert!(old.rename(draft, "").is_err(), "it has put a draft in place");
                out.write_all(b"new")
            })
        });
        assert_eq!(late.unwrap_err().kind(), io::ErrorKind::NotFound);
        assert_eq!(std::fs::read(path).unwrap(), b"new");
        std::fs::remove_dir_all(directory).unwrap();
    }
}
