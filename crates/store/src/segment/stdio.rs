//! Keeps the extension's descriptors away from the numbers 0, 1 and 2.
//!
//! A new descriptor gets the lowest free number. If a process has closed its output, the segment or a connection could
//! take that number, and would then receive all that PHP prints.

use std::os::fd::{AsRawFd, OwnedFd, RawFd};
use std::sync::OnceLock;

use rustix::fs::{Mode, OFlags};

/// Placeholders for the closed standard descriptors. Reads and writes fail on them, as on a closed descriptor.
///
/// Dropping it frees the numbers again: a daemon closes them so that its next `fopen()` gets them.
#[must_use = "the numbers are free again when this is dropped"]
pub struct Reserved {
    _placeholders: [Option<OwnedFd>; 3],
}

/// Occupies the closed ones of 0, 1 and 2. Hold the result while a PHP thread opens anything, also through a library.
pub fn reserve() -> Reserved {
    began_with_stderr();
    // A chroot may lack /dev/null. If this fails for want of descriptors, the caller's own call fails too.
    let open = || rustix::fs::open(c"/", OFlags::PATH | OFlags::CLOEXEC, Mode::empty()).ok();
    let occupy = |number| (!is_open(number)).then(open).flatten().filter(|it| it.as_raw_fd() <= libc::STDERR_FILENO);
    Reserved { _placeholders: [0, 1, 2].map(occupy) }
}

/// Whether descriptor 2 was open at the first [`reserve`]. If not, it may be any file of the script by now.
pub fn began_with_stderr() -> bool {
    static WAS_OPEN: OnceLock<bool> = OnceLock::new();
    *WAS_OPEN.get_or_init(|| is_open(libc::STDERR_FILENO))
}

pub(super) fn is_open(number: RawFd) -> bool {
    // SAFETY: only asks for the flags, and fails if nothing is open there.
    unsafe { libc::fcntl(number, libc::F_GETFD) != -1 }
}
