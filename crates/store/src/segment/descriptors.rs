//! The descriptors of a host segment: its memory, and a pipe that says whether any process still has it.

use std::io;
use std::os::fd::{AsRawFd, BorrowedFd, FromRawFd, OwnedFd};

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::fs::{MemfdFlags, Mode, OFlags, SealFlags};
use rustix::io::{Errno, FdFlags};
use rustix::pipe::PipeFlags;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use super::{failed, stdio};
use crate::error::SetupError;

/// Seals without which a mapping could be cut under its users.
const SEALS: SealFlags = SealFlags::SHRINK.union(SealFlags::GROW).union(SealFlags::SEAL);

/// The descriptors of one segment. Every process of the segment holds all three; `exec` closes them.
#[derive(Debug)]
pub struct Descriptors {
    /// The memfd.
    pub memory: OwnedFd,
    /// Read end of the lifeline: hangs up when no process holds `alive`.
    pub hangup: OwnedFd,
    /// Write end of the lifeline. It also carries a [`Notice`] to the node.
    pub alive: OwnedFd,
}

/// A byte on the lifeline. Its meaning is the same in every layout.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Notice {
    /// The server has reloaded, and the settings may have changed.
    Reloaded = 1,
    /// The server has given up the segment. The node writes its snapshot and exits.
    Abandoned = 2,
    /// The same, but the whole host stops, and no next node waits.
    Stopped = 3,
}

impl Descriptors {
    /// Wakes the node, if it is a process.
    pub fn notify(&self, notice: Notice) {
        // The node reads until the pipe is empty, and must not block then.
        if [&self.hangup, &self.alive].iter().all(|end| rustix::io::ioctl_fionbio(end, true).is_ok()) {
            let _ = rustix::io::write(&self.alive, &[notice as u8]);
        }
    }

    /// Closes this process's write end of the lifeline. Its number stays open, as another read end.
    pub fn let_go(&self) {
        stdio::replace(&self.alive, &self.hangup);
    }

    /// Whether no process holds the lifeline any more.
    pub fn is_hung_up(&self) -> bool {
        poll(&mut [PollFd::new(&self.hangup, PollFlags::empty())], Some(&Timespec::default())) == Ok(1)
    }

    /// A fresh memfd of `size` bytes, which no process can resize and only this user (or root) can reopen, and a fresh
    /// lifeline. Errors: the step that the kernel has refused.
    pub fn create(size: usize) -> Result<Self, SetupError> {
        let flags = MemfdFlags::CLOEXEC | MemfdFlags::ALLOW_SEALING;
        let memory = rustix::fs::memfd_create("ephpm_kv", flags).map_err(failed("memfd"))?;
        rustix::fs::fchmod(&memory, Mode::RUSR | Mode::WUSR).map_err(failed("mode of the memfd"))?;
        set_size(&memory, size as u64).map_err(failed("size of the memfd"))?;
        rustix::fs::fcntl_add_seals(&memory, SEALS).map_err(failed("seals of the memfd"))?;
        let (hangup, alive) = rustix::pipe::pipe_with(PipeFlags::CLOEXEC).map_err(failed("pipe"))?;
        // The node makes a new write end out of the read end (see `revive`), perhaps as another user. The pipe can do
        // nothing but keep a node alive. gVisor refuses the change, and `revive` does without it.
        let _ = rustix::fs::fchmod(&hangup, Mode::from_raw_mode(0o666));
        Ok(Self { memory, hangup, alive })
    }

    /// The same, opened once more.
    pub fn duplicate(&self) -> io::Result<Self> {
        self.duplicate_with(self.alive.try_clone()?)
    }

    /// Like [`Self::duplicate`], with `alive` in place of this process's write end.
    pub fn duplicate_with(&self, alive: OwnedFd) -> io::Result<Self> {
        Ok(Self { memory: self.memory.try_clone()?, hangup: self.hangup.try_clone()?, alive })
    }

    /// A new write end of the lifeline whose read end is `hangup`, for a process that must not hold one itself. Needs
    /// `/proc`. Where this user may not open the pipe, as under gVisor, it is another read end: its holder can use the
    /// segment, but does not keep the node alive.
    pub fn revive(hangup: &OwnedFd) -> io::Result<OwnedFd> {
        let path = format!("/proc/self/fd/{}", hangup.as_raw_fd());
        match rustix::fs::open(&path, OFlags::WRONLY | OFlags::CLOEXEC, Mode::empty()) {
            Err(Errno::ACCESS) => hangup.try_clone(),
            opened => {
                opened.map_err(|error| io::Error::new(error.kind(), format!("{path} (is /proc mounted?): {error}")))
            }
        }
    }

    /// Size of the memory, if it is a sealed memfd that this user or root made. Another user could tamper with a memfd
    /// of its own.
    pub fn trusted_size(&self) -> Result<u64, String> {
        let seals = rustix::fs::fcntl_get_seals(&self.memory).map_err(|error| format!("not a memfd: {error}"))?;
        if !seals.contains(SEALS) {
            return Err("its size is not sealed".into());
        }
        let stat = rustix::fs::fstat(&self.memory).map_err(|error| error.to_string())?;
        let me = rustix::process::geteuid().as_raw();
        if stat.st_uid != me && stat.st_uid != 0 {
            return Err(format!("it belongs to user {}, this process runs as user {me}", stat.st_uid));
        }
        Ok(stat.st_size as u64)
    }

    /// Sets whether the descriptors stay open over `exec`.
    pub fn set_inherited(&self, inherited: bool) {
        let flags = if inherited { FdFlags::empty() } else { FdFlags::CLOEXEC };
        for descriptor in [&self.memory, &self.hangup, &self.alive] {
            // Fails for no open descriptor.
            let _ = rustix::io::fcntl_setfd(descriptor, flags);
        }
    }

    /// Says which descriptors these are, for a process that inherits them: `memory:hangup:alive:device:inode`.
    pub fn describe(&self) -> io::Result<String> {
        let stat = rustix::fs::fstat(&self.memory)?;
        let [memory, hangup, alive] = [&self.memory, &self.hangup, &self.alive].map(AsRawFd::as_raw_fd);
        Ok(format!("{memory}:{hangup}:{alive}:{}:{}", stat.st_dev, stat.st_ino))
    }

    /// Takes over the descriptors that another self of this process described. Errors: the text makes no sense, or
    /// something else is open under these numbers by now (which is left alone).
    pub fn inherit(text: &str) -> Result<Self, String> {
        let numbers: Option<Vec<u64>> = text.split(':').map(|part| part.parse().ok()).collect();
        let Some([memory, hangup, alive, device, inode]) = numbers.as_deref() else {
            return Err(format!("\"{}\" describes no segment", text.escape_default()));
        };
        let open = |number: u64| {
            let number = i32::try_from(number).ok().filter(|number| *number > 2).ok_or("not a descriptor")?;
            stdio::is_open(number).then_some(number).ok_or("a descriptor is closed")
        };
        let [memory, hangup, alive] = [open(*memory)?, open(*hangup)?, open(*alive)?];
        if memory == hangup || hangup == alive || alive == memory {
            return Err("a descriptor is named twice".to_string());
        }
        // SAFETY: open, and borrowed only to look at it.
        let stat_of = |number| rustix::fs::fstat(unsafe { BorrowedFd::borrow_raw(number) });
        let is_pipe =
            |number| stat_of(number).is_ok_and(|stat| rustix::fs::FileType::from_raw_mode(stat.st_mode).is_fifo());
        let same = stat_of(memory).is_ok_and(|stat| (stat.st_dev, stat.st_ino) == (*device, *inode));
        if !same || !is_pipe(hangup) || !is_pipe(alive) {
            return Err("the descriptors are not those of a segment any more".to_string());
        }
        // SAFETY: the three are open and, as device and inode show, were inherited over this process's `exec`; no other
        // code in it owns them.
        let own = |number| unsafe { OwnedFd::from_raw_fd(number) };
        Ok(Self { memory: own(memory), hangup: own(hangup), alive: own(alive) })
    }
}

/// The limit of file size applies to a memfd too, and the kernel kills a process that exceeds it.
fn set_size(memory: &OwnedFd, size: u64) -> io::Result<()> {
    let limit = getrlimit(Resource::Fsize);
    let Some(most) = limit.current.filter(|most| *most < size) else { return Ok(rustix::fs::ftruncate(memory, size)?) };
    setrlimit(Resource::Fsize, Rlimit { current: Some(size), ..limit })
        .map_err(|_| io::Error::other(format!("ephpm_kv.memory needs {size} bytes, and ulimit -f allows {most}")))?;
    let sized = rustix::fs::ftruncate(memory, size);
    Ok(setrlimit(Resource::Fsize, limit).and(sized)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn descriptors_are_found_again_by_their_description() {
        let made = Descriptors::create(1 << 16).unwrap();
        let text = made.describe().unwrap();
        std::mem::forget(made);
        let found = Descriptors::inherit(&text).unwrap();
        assert_eq!(found.trusted_size(), Ok(1 << 16));
        assert_eq!(found.describe().unwrap(), text);
    }

    #[test]
    fn what_was_not_left_to_us_is_not_taken() {
        let made = Descriptors::create(1 << 16).unwrap();
        let text = made.describe().unwrap();
        let parts: Vec<&str> = text.split(':').collect();
        let other_inode = format!("{}:{}:{}:{}:1", parts[0], parts[1], parts[2], parts[3]);
        let twice = format!("{}:{}:{}:{}:{}", parts[0], parts[1], parts[1], parts[3], parts[4]);
        let file = tempfile::tempfile().unwrap();
        let no_pipe = format!("{}:{}:{}:{}:{}", parts[0], file.as_raw_fd(), parts[2], parts[3], parts[4]);
        for wrong in ["", "1:2:3", "a:b:c:d:e", "0:1:2:3:4", "90000:90001:90002:1:1", &other_inode, &twice, &no_pipe] {
            assert!(Descriptors::inherit(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn the_lifeline_hangs_up_when_the_last_end_is_closed() {
        let Descriptors { hangup, alive, .. } = Descriptors::create(1 << 16).unwrap();
        rustix::io::ioctl_fionbio(&hangup, true).unwrap();
        let another = Descriptors::revive(&hangup).unwrap();
        drop(alive);
        assert_eq!(rustix::io::read(&hangup, &mut [0_u8; 1]), Err(rustix::io::Errno::AGAIN));
        drop(another);
        assert_eq!(rustix::io::read(&hangup, &mut [0_u8; 1]), Ok(0));
    }

    #[test]
    fn a_user_that_may_not_open_the_pipe_gets_a_read_end() {
        let Descriptors { hangup, .. } = Descriptors::create(1 << 16).unwrap();
        rustix::fs::fchmod(&hangup, Mode::empty()).unwrap();
        let revive = move || {
            // Root opens any pipe. This changes only the thread, and nothing for another user.
            let _ = rustix::thread::set_thread_uid(rustix::process::Uid::from_raw(65_534));
            Descriptors::revive(&hangup)
        };
        let end = std::thread::spawn(revive).join().unwrap().unwrap();
        assert_eq!(rustix::fs::fcntl_getfl(&end).unwrap() & OFlags::RWMODE, OFlags::RDONLY);
    }
}
