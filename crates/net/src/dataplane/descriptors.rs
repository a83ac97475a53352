//! Shares the descriptors of a process between its direct connections and its other work, which may be PHP's.

use std::ops::Range;
use std::os::fd::{AsFd, AsRawFd, OwnedFd, RawFd};
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// The soft limit is raised up to this. Half of it serves 100 workers on each host of the largest cluster.
const LIMIT_MAX: u64 = 65_536;

/// PHP's `stream_select()` fails for any higher descriptor, so connections leave these free.
const LEFT_FOR_SELECT: Range<RawFd> = 256..1_024;

/// The direct connections of this process, in both directions.
static OPEN: AtomicU64 = AtomicU64::new(0);

/// Counts one direct connection until it is dropped.
#[derive(Debug)]
pub struct DirectPermit {
    earlier: u64,
}

impl DirectPermit {
    /// Raises the soft limit if that is necessary. `None`: direct connections have half of all descriptors.
    pub fn take() -> Option<Self> {
        let permit = Self { earlier: OPEN.fetch_add(1, Relaxed) };
        let has_room = || permit.earlier < bounded(getrlimit(Resource::Nofile).current) / 2;
        if !has_room() {
            raise_limit();
        }
        has_room().then_some(permit)
    }

    /// How many direct connections were open before this one.
    pub fn earlier(&self) -> u64 {
        self.earlier
    }
}

impl Drop for DirectPermit {
    fn drop(&mut self) {
        OPEN.fetch_sub(1, Relaxed);
    }
}

fn bounded(limit: Option<u64>) -> u64 {
    limit.unwrap_or(LIMIT_MAX).min(LIMIT_MAX)
}

/// Raises the soft limit of descriptors as far as it is useful and allowed.
pub fn raise_limit() {
    let limit = getrlimit(Resource::Nofile);
    if bounded(limit.current) < bounded(limit.maximum) {
        // After an error, fewer calls are direct.
        let _ = setrlimit(Resource::Nofile, Rlimit { current: Some(bounded(limit.maximum)), ..limit });
    }
}

/// A higher descriptor of `socket`, if its own is one of [`LEFT_FOR_SELECT`] and the limit allows it.
pub(super) fn higher(socket: &impl AsFd) -> Option<OwnedFd> {
    let socket = Some(socket.as_fd()).filter(|socket| LEFT_FOR_SELECT.contains(&socket.as_raw_fd()))?;
    rustix::io::fcntl_dupfd_cloexec(socket, LEFT_FOR_SELECT.end).ok()
}
