//! Keeps the bridge correct over a fork.
//!
//! - prepare: nothing. PHP forks on the thread that calls the extension, so that thread holds none of its locks, and
//!   the node's thread has a descriptor table of its own, of which a child inherits nothing.
//! - parent: nothing. It keeps its node.
//! - child: the segment is shared and stays. The node's thread does not exist here: its handle is forgotten, not
//!   dropped (a join would wait for ever), and the child reaches the node over a connection of its own. The parent
//!   reports the thread's unflushed statistics.

use std::os::fd::RawFd;
use std::sync::atomic::{AtomicI32, AtomicU32, Ordering};

use crate::bridge::calls::thread_stats;

/// A value that each process has for itself. A forked child begins with the default.
#[derive(Default)]
pub(crate) struct OfProcess<T> {
    pid: u32,
    value: T,
}

impl<T: Default> OfProcess<T> {
    /// This process's value. A child drops that of its parent, and so closes its own ends of the parent's connections.
    pub(crate) fn own(&mut self) -> &mut T {
        if self.pid != pid() {
            *self = Self { pid: pid(), value: T::default() };
        }
        &mut self.value
    }

    /// Like [`Self::own`], but a child does not touch the value of its parent.
    pub(crate) fn own_without_drop(&mut self) -> &mut T {
        if self.pid != pid() {
            std::mem::forget(std::mem::take(&mut self.value));
        }
        self.own()
    }
}

static PID: AtomicU32 = AtomicU32::new(0);

/// This process's id, read from the kernel once per process.
#[inline]
pub(crate) fn pid() -> u32 {
    match PID.load(Ordering::Relaxed) {
        0 => learn_pid(),
        pid => pid,
    }
}

#[cold]
fn learn_pid() -> u32 {
    static WATCHING: std::sync::Once = std::sync::Once::new();
    WATCHING.call_once(|| {
        // SAFETY: the handler only stores to an atomic and to cells of its own thread, which is safe in a child of a process
        // with many threads.
        unsafe { libc::pthread_atfork(None, None, Some(in_child)) };
    });
    let pid = std::process::id();
    PID.store(pid, Ordering::Relaxed);
    pid
}

extern "C" fn in_child() {
    PID.store(0, Ordering::Relaxed);
    thread_stats::discard();
}

/// Has php-fpm close `log` if that is a pipe and php-fpm puts itself into the background. The program that started it
/// may wait for the end of the pipe.
pub(crate) fn close_pipe_in_daemon(log: RawFd) {
    static LOG: AtomicI32 = AtomicI32::new(-1);
    extern "C" fn in_child() {
        let log = LOG.swap(-1, Ordering::Relaxed);
        // SAFETY: these calls are allowed after a fork, and write only to the zeroed structs. `log` stays open.
        unsafe {
            let (mut action, mut stat): (libc::sigaction, libc::stat) = std::mem::zeroed();
            libc::sigaction(libc::SIGCHLD, std::ptr::null(), &mut action);
            // The master handles SIGCHLD before it forks workers, but not yet when it forks the daemon.
            if action.sa_sigaction == libc::SIG_DFL
                && libc::fstat(log, &mut stat) == 0
                && stat.st_mode & libc::S_IFMT == libc::S_IFIFO
            {
                let null = libc::open(c"/dev/null".as_ptr(), libc::O_WRONLY);
                libc::dup3(null, log, libc::O_CLOEXEC);
                libc::close(null);
            }
        }
    }
    LOG.store(log, Ordering::Relaxed);
    // SAFETY: see the handler.
    unsafe { libc::pthread_atfork(None, None, Some(in_child)) };
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_is_gone_in_a_child_and_stays_in_the_parent() {
        let (mut dropped, mut forgotten) = <(OfProcess<u8>, OfProcess<u8>)>::default();
        *dropped.own() = 7;
        *forgotten.own_without_drop() = 7;
        assert_eq!((*dropped.own(), *forgotten.own_without_drop()), (7, 7));
        // SAFETY: the child only compares and ends without running anything of the parent's.
        match unsafe { libc::fork() } {
            0 => {
                let are_gone = *dropped.own() == 0 && *forgotten.own_without_drop() == 0;
                // SAFETY: ends the child at once.
                unsafe { libc::_exit(i32::from(!are_gone)) }
            }
            child => {
                let mut status = -1;
                // SAFETY: `status` is valid to write to and `child` is a child of this process.
                unsafe { libc::waitpid(child, &mut status, 0) };
                assert_eq!(status, 0);
                assert_eq!((*dropped.own(), *forgotten.own_without_drop()), (7, 7));
            }
        }
    }
}
