//! The holder of a lock: a process of a host, and which of its requests.

use std::cell::Cell;
use std::fmt;
use std::hash::{BuildHasher, RandomState};

use rustix::io::Errno;
use rustix::process::{Pid, test_kill_process};

use super::proc_stat::ProcStat;

/// A live or ended process of this host.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Process {
    id: u32,
    /// When it began, in the kernel's ticks: ids are given out again.
    began: u64,
}

/// The value of a lock. No two requests have the same.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Holder {
    /// The identity of its host's segment, which no two containers share: a process id means the same in all its
    /// processes.
    segment: u64,
    /// The process that runs the request.
    pub process: Process,
    /// Random.
    pub request: u64,
}

impl Process {
    /// This one; `None`: the kernel does not say when it began.
    pub(super) fn own() -> Option<Self> {
        thread_local!(static OWN: Cell<Option<Process>> = const { Cell::new(None) });
        let id = std::process::id();
        // A child that was forked has its parent's.
        if OWN.get().is_none_or(|own| own.id != id) {
            OWN.set(Self::with_id(id));
        }
        OWN.get()
    }

    /// The process that has this id now; `None`: there is none, or the kernel does not show it.
    pub fn with_id(id: u32) -> Option<Self> {
        stat(id).ok().map(|(_, began)| Self { id, began })
    }

    /// One word, not 0. Linux has at most 2^22 process ids.
    pub(super) fn to_bits(self) -> u64 {
        self.began << 22 | u64::from(self.id)
    }

    pub(super) fn from_bits(bits: u64) -> Self {
        Self { id: (bits % (1 << 22)) as u32, began: bits >> 22 }
    }

    /// Whether it is the calling process.
    pub fn is_own(self) -> bool {
        Self::own() == Some(self)
    }

    /// Whether no process has its id. It misses a zombie, and is much faster than [`Self::is_gone`].
    pub(super) fn is_reaped(self) -> bool {
        is_unused(self.id)
    }

    /// Whether it has ended.
    pub fn is_gone(self) -> bool {
        has_ended(self.id) || stat(self.id).is_ok_and(|(_, began)| began != self.began)
    }
}

impl Holder {
    /// A new request of this process, on the host with this segment; `None`: the kernel does not say when the process began.
    pub fn new(segment: u64) -> Option<Self> {
        Some(Self { segment, process: Process::own()?, request: RandomState::new().hash_one(segment) })
    }

    /// The same as the value of a lock. Where the kernel does not name the process, the value is only random.
    pub fn token(segment: u64) -> String {
        Self::new(segment).map_or_else(
            || format!("held:{:016x}", RandomState::new().hash_one(std::process::id())),
            |holder| holder.to_string(),
        )
    }

    /// Parses a lock's value, up to a space; `None`: it names no holder.
    pub fn parse(text: &[u8]) -> Option<Self> {
        let text = text.strip_prefix(b"holder:")?.split(|byte| *byte == b' ').next()?;
        let mut parts = std::str::from_utf8(text).ok()?.split(':');
        let holder = Self {
            segment: u64::from_str_radix(parts.next()?, 16).ok()?,
            process: Process { id: parts.next()?.parse().ok()?, began: parts.next()?.parse().ok()? },
            request: u64::from_str_radix(parts.next()?, 16).ok()?,
        };
        parts.next().is_none().then_some(holder)
    }

    /// Whether it is a request on the host with this segment.
    pub fn is_of(&self, segment: u64) -> bool {
        self.segment == segment
    }
}

impl fmt::Display for Holder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "holder:{:x}:{}:{}:{:016x}", self.segment, self.process.id, self.process.began, self.request)
    }
}

/// Whether no live thread or process has this id. A zombie holds no lock.
pub(super) fn has_ended(thread: u32) -> bool {
    match stat(thread) {
        Ok((state, _)) => matches!(state, b'Z' | b'X'),
        // `/proc` may hide the processes of other users.
        Err(_) => is_unused(thread),
    }
}

fn is_unused(id: u32) -> bool {
    Pid::from_raw(id as i32).is_none_or(|id| test_kill_process(id) == Err(Errno::SRCH))
}

/// The state of a thread or a process, and when it began.
pub(super) fn stat(thread: u32) -> std::io::Result<(u8, u64)> {
    const START_TIME: usize = 22;
    // QEMU's user mode makes up the `/proc/ID/stat` of the process that reads it.
    let stat = ProcStat::of(format!("{thread}/task/{thread}"))?;
    stat.state().zip(stat.number(START_TIME)).ok_or_else(|| std::io::ErrorKind::InvalidData.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_holder_is_read_back_and_nothing_else_is_one() {
        let holder = Holder::new(0xab).unwrap();
        assert_eq!(Holder::parse(holder.to_string().as_bytes()), Some(holder));
        assert_ne!(Holder::new(0xab), Some(holder), "each request is another");
        for text in ["", "held", "1:2:3", "1:2:3:4:5", "x:2:3:4", "1:-2:3:4"] {
            assert_eq!(Holder::parse(text.as_bytes()), None, "{text}");
        }
    }

    #[test]
    fn a_process_is_gone_when_it_has_ended_or_its_id_is_anothers() {
        let process = Holder::new(1).unwrap().process;
        assert!(!process.is_gone());
        assert!(Process { began: process.began + 1, ..process }.is_gone());
        let mut child = std::process::Command::new("sleep").arg("60").spawn().unwrap();
        let (_, began) = stat(child.id()).unwrap();
        let other = Process { id: child.id(), began };
        assert!(!other.is_gone());
        child.kill().unwrap();
        let end = std::time::Instant::now() + std::time::Duration::from_secs(5);
        while !other.is_gone() {
            assert!(std::time::Instant::now() < end, "nobody has waited for it yet, but it has ended");
            std::thread::yield_now();
        }
        child.wait().unwrap();
        assert!(other.is_gone());
    }
}
