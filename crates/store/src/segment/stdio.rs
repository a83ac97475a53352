//! Handles descriptors by their numbers: replaces them, closes them, and keeps the extension's away from 0, 1 and 2.
//!
//! A new descriptor gets the lowest free number. If a process has closed its output, the segment or a connection could
//! take that number, and would then receive all that PHP prints.

use std::collections::BTreeSet;
use std::io;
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
    // If the open fails for want of descriptors, the caller's own call fails too.
    let open = || placeholder().ok();
    let occupy = |number| (!is_open(number)).then(open).flatten().filter(|it| it.as_raw_fd() <= libc::STDERR_FILENO);
    Reserved { _placeholders: [0, 1, 2].map(occupy) }
}

/// Opens a descriptor on which reads and writes fail, as on a closed one. Error: the process has too many.
pub fn placeholder() -> io::Result<OwnedFd> {
    // A chroot may lack /dev/null.
    Ok(rustix::fs::open(c"/", OFlags::PATH | OFlags::CLOEXEC, Mode::empty())?)
}

/// Points `kept` at the file of `new`. Returns whether that has worked.
pub fn replace(kept: &OwnedFd, new: &OwnedFd) -> bool {
    // SAFETY: both are open. The call closes the file of `kept` atomically, as intended.
    unsafe { libc::dup3(new.as_raw_fd(), kept.as_raw_fd(), libc::O_CLOEXEC) >= 0 }
}

/// Closes every descriptor but `keep`, with these `flags` of `close_range`. `false`: the kernel is older than 5.9.
///
/// # Safety
/// This thread uses none of the others again. Unless `flags` give it a table of its own, no other thread does.
pub unsafe fn close_all_but(keep: &[RawFd], flags: libc::c_uint) -> bool {
    let keep: BTreeSet<u32> = keep.iter().map(|fd| *fd as u32).chain([u32::MAX]).collect();
    let mut first = 0;
    for fd in keep {
        // SAFETY: the call reads no memory, and the caller vouches for the descriptors.
        if first < fd && unsafe { libc::syscall(libc::SYS_close_range, first, fd - 1, flags) } != 0 {
            return false;
        }
        first = fd.saturating_add(1);
    }
    true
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
