//! The open directory of a snapshot. A method changes at most one name, so a call that wakes late does no more.

use std::ffi::{OsStr, OsString};
use std::fs::{DirBuilder, File, Metadata};
use std::io;
use std::os::fd::{AsRawFd, RawFd};
use std::os::unix::fs::DirBuilderExt;
use std::path::PathBuf;
use std::sync::Arc;

use rustix::fs::{AtFlags, Dir, Mode, OFlags, Stat};

use super::disk::{Disk, ask_disk};
use super::stream::Stream;

/// Each method can fail with a [hang](super::disk::is_hang).
#[derive(Debug)]
pub(super) struct Directory {
    pub(super) disk: Disk,
    file: Arc<File>,
}

impl Directory {
    /// Creates it if necessary.
    pub(super) fn open(path: PathBuf) -> io::Result<Self> {
        let file = ask_disk(move || {
            // On a frozen disk, even the attempt to create an existing directory hangs.
            if !path.is_dir() {
                DirBuilder::new().recursive(true).mode(0o700).create(&path)?;
            }
            File::open(path)
        })?;
        Ok(Self { disk: Disk::new(), file: Arc::new(file) })
    }

    pub(super) fn descriptor(&self) -> RawFd {
        self.file.as_raw_fd()
    }

    fn ask<T: Send + 'static, E: Into<io::Error>>(
        &self,
        call: impl FnOnce(&File) -> Result<T, E> + Send + 'static,
    ) -> io::Result<T> {
        let directory = self.file.clone();
        self.disk.ask(move || call(&directory).map_err(E::into))
    }

    pub(super) fn metadata(&self) -> io::Result<Metadata> {
        self.ask(File::metadata)
    }

    pub(super) fn sync(&self) -> io::Result<()> {
        self.ask(File::sync_all)
    }

    pub(super) fn stat(&self, name: OsString) -> io::Result<Stat> {
        self.ask(|directory| rustix::fs::statat(directory, name, AtFlags::SYMLINK_NOFOLLOW))
    }

    pub(super) fn open_to_read(&self, name: OsString) -> io::Result<File> {
        let flags = OFlags::RDONLY | OFlags::CLOEXEC | OFlags::NOFOLLOW | OFlags::NONBLOCK;
        self.ask(move |directory| rustix::fs::openat(directory, name, flags, Mode::empty())).map(File::from)
    }

    pub(super) fn create(&self, name: &OsStr) -> io::Result<Stream> {
        let name = name.to_owned();
        let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::CLOEXEC;
        let file = self.ask(move |directory| rustix::fs::openat(directory, name, flags, Mode::RUSR | Mode::WUSR))?;
        Ok(self.stream(file.into()))
    }

    pub(super) fn stream(&self, file: File) -> Stream {
        Stream::new(self.disk.clone(), file)
    }

    pub(super) fn rename(&self, from: &OsStr, to: &OsStr) -> io::Result<()> {
        let [from, to] = [from, to].map(OsStr::to_owned);
        self.ask(|directory| rustix::fs::renameat(directory, from, directory, to))
    }

    pub(super) fn link(&self, from: &OsStr, to: &OsStr) -> io::Result<()> {
        let [from, to] = [from, to].map(OsStr::to_owned);
        self.ask(|directory| rustix::fs::linkat(directory, from, directory, to, AtFlags::empty()))
    }

    pub(super) fn remove(&self, name: OsString) -> io::Result<()> {
        self.ask(|directory| rustix::fs::unlinkat(directory, name, AtFlags::empty()))
    }

    /// The numbers of the names that consist of `prefix` and a number.
    pub(super) fn numbers_after(&self, prefix: OsString) -> io::Result<Vec<u64>> {
        let number_of = move |entry: rustix::fs::DirEntry| {
            let number = entry.file_name().to_bytes().strip_prefix(prefix.as_encoded_bytes())?;
            std::str::from_utf8(number).ok()?.parse::<u64>().ok()
        };
        self.ask(|directory| Dir::read_from(directory).map(|entries| entries.flatten().filter_map(number_of).collect()))
    }
}
