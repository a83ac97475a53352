//! Keeps PHP's signals away from the module's threads and processes.

/// Runs `run` with every signal blocked on this thread: new threads and processes inherit the mask, and PHP's handlers
/// wait.
pub fn with_signals_blocked<T>(run: impl FnOnce() -> T) -> T {
    // SAFETY: zero is a valid set, and both are valid to write to.
    let before = unsafe {
        let mut all = std::mem::zeroed();
        let mut before = all;
        libc::sigfillset(&mut all);
        libc::pthread_sigmask(libc::SIG_SETMASK, &all, &mut before);
        before
    };
    let result = run();
    // SAFETY: reads one valid set.
    unsafe { libc::pthread_sigmask(libc::SIG_SETMASK, &before, std::ptr::null_mut()) };
    result
}
