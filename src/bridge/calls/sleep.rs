//! The sleeps of one wait. A signal with a handler ends the wait, so that the handler runs. The handler of SIGCHLD
//! runs within the wait.

use std::ptr;
use std::sync::OnceLock;
use std::time::Duration;

use kv_store::segment::waits::Wakeup;

/// The kernel would kill the process without its handler if a fault raised one of these while it is blocked.
const FAULTS: [i32; 6] = [libc::SIGSEGV, libc::SIGBUS, libc::SIGFPE, libc::SIGILL, libc::SIGTRAP, libc::SIGSYS];

/// A script that handles SIGCHLD looks for it so often.
const CHILD_POLL: Duration = Duration::from_millis(50);

/// Runs the script's handlers of the signals that have arrived. Returns whether the script goes on.
pub static RUN_SIGNAL_HANDLERS: OnceLock<fn() -> bool> = OnceLock::new();

/// Blocks this thread's signals between its sleeps, where the wait would miss them. It blocks SIGCHLD during the sleeps
/// too, because a sleep cannot tell which signal has ended it.
#[derive(Default)]
pub(super) struct Sleeper {
    /// The script's signal mask, from the first sleep on.
    original: Option<libc::sigset_t>,
}

impl Sleeper {
    /// Like [`Wakeup::sleep`]. `false`: a handler has got a signal since the last sleep, or in this one.
    /// The script may run meanwhile, so hold no lock.
    pub(super) fn sleep(&mut self, wakeup: &Wakeup, armed: u32, mut most: Duration) -> bool {
        let mut asleep = *self.original.get_or_insert_with(block_signals);
        if handles_children(&asleep) {
            most = most.min(CHILD_POLL);
            if lets_child_signal_in() && RUN_SIGNAL_HANDLERS.get().is_some_and(|run| !run()) {
                return false;
            }
        }
        // SAFETY: the set is initialised.
        unsafe { libc::sigaddset(&mut asleep, libc::SIGCHLD) };
        if is_interrupted_under(&asleep) {
            return false;
        }
        set_mask(&asleep);
        let has_slept = wakeup.sleep(armed, most);
        block_signals();
        has_slept
    }
}

impl Drop for Sleeper {
    fn drop(&mut self) {
        self.original.iter().for_each(set_mask);
    }
}

/// Whether a pending signal reaches a handler while this thread has `mask` for a moment.
fn is_interrupted_under(mask: &libc::sigset_t) -> bool {
    // SAFETY: the set is initialised, a zeroed `timespec` is no time, and no descriptor is polled.
    let polled = unsafe { libc::ppoll(ptr::null_mut(), 0, &std::mem::zeroed(), mask) };
    polled < 0 && std::io::Error::last_os_error().kind() == std::io::ErrorKind::Interrupted
}

/// Whether SIGCHLD has a handler, and the script's `mask` does not block it.
fn handles_children(mask: &libc::sigset_t) -> bool {
    // SAFETY: zeros are a valid action, which the call only fills. The set is initialised.
    unsafe {
        let mut action: libc::sigaction = std::mem::zeroed();
        libc::sigaction(libc::SIGCHLD, ptr::null(), &mut action);
        ![libc::SIG_DFL, libc::SIG_IGN].contains(&action.sa_sigaction) && libc::sigismember(mask, libc::SIGCHLD) == 0
    }
}

/// Delivers only SIGCHLD. Returns whether it was pending.
fn lets_child_signal_in() -> bool {
    let mut others = block_signals();
    // SAFETY: the set is initialised.
    unsafe { libc::sigdelset(&mut others, libc::SIGCHLD) };
    is_interrupted_under(&others)
}

/// Returns the previous mask.
fn block_signals() -> libc::sigset_t {
    // SAFETY: both sets are valid to write to, and zero is a valid set.
    unsafe {
        let mut all: libc::sigset_t = std::mem::zeroed();
        let mut before = all;
        libc::sigfillset(&mut all);
        for fault in FAULTS {
            libc::sigdelset(&mut all, fault);
        }
        libc::pthread_sigmask(libc::SIG_BLOCK, &all, &mut before);
        before
    }
}

fn set_mask(mask: &libc::sigset_t) {
    // SAFETY: the set is initialised, and the previous one is not asked for.
    unsafe { libc::pthread_sigmask(libc::SIG_SETMASK, mask, ptr::null_mut()) };
}
