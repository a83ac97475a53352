//! A parent for the node of a script, where process 1 reaps no orphans.
//!
//! The *reaper* forks the node, waits for it and exits. The script reaps the reaper. The node cannot be the script's own
//! child, because `pcntl_wait()` would wait for it. The reaper has no exit signal, and so only `__WCLONE` finds it.

use std::time::Duration;

use kv_store::segment::init;
use parking_lot::Mutex;

use super::wait_until;

/// The reapers that this process has not reaped yet.
static REAPERS: Mutex<Vec<libc::pid_t>> = Mutex::new(Vec::new());

/// Forks a reaper. Returns its id, and 0 in the reaper. `None`: none is needed, or this process cannot have one.
pub(super) fn fork() -> Option<libc::pid_t> {
    reap(Duration::ZERO);
    let has_one_thread = || std::fs::read_dir("/proc/self/task").is_ok_and(|threads| threads.count() == 1);
    if !init::leaves_zombies() || !has_one_thread() {
        return None;
    }
    // SAFETY: without flags this is a fork with no exit signal. It bypasses the C library's handlers, but no other thread
    // can hold a lock. The child's cached thread id is wrong, and it uses no mutex that depends on it.
    let child = unsafe { libc::syscall(libc::SYS_clone, 0_usize, 0_usize, 0_usize, 0_usize, 0_usize) } as libc::pid_t;
    if child > 0 {
        REAPERS.lock().push(child);
    }
    (child >= 0).then_some(child)
}

/// Reaps the reapers of this process that end within `timeout`.
pub(super) fn reap(timeout: Duration) {
    let mut reapers = REAPERS.lock();
    // SAFETY: no memory is involved. The call fails for a reaper of this process's parent.
    let runs =
        |id: &libc::pid_t| unsafe { libc::waitpid(*id, std::ptr::null_mut(), libc::WNOHANG | libc::__WCLONE) } == 0;
    wait_until(timeout, Duration::from_millis(1), || {
        reapers.retain(runs);
        reapers.is_empty()
    });
}
