//! The sleeps of one wait. A signal with a handler ends the wait, so that the handler runs. SIGCHLD does not.

use std::mem::MaybeUninit;
use std::ptr;
use std::time::Duration;

use kv_store::segment::waits::Wakeup;

/// The kernel would kill the process without its handler if a fault raised one of these while it is blocked.
const FAULTS: [i32; 6] = [libc::SIGSEGV, libc::SIGBUS, libc::SIGFPE, libc::SIGILL, libc::SIGTRAP, libc::SIGSYS];

/// Blocks this thread's signals between its sleeps, where the wait would miss them. It blocks SIGCHLD from the first
/// sleep until it is dropped: PHP queues only a few signals, and many children would displace a SIGTERM.
#[derive(Default)]
pub(super) struct Sleeper {
    /// The script's signal mask, from the first sleep on.
    original: Option<libc::sigset_t>,
}

impl Sleeper {
    /// Like [`Wakeup::sleep`]. `false`: a handler has got a signal since the last sleep, or in this one.
    pub(super) fn sleep(&mut self, wakeup: &Wakeup, armed: u32, most: Duration) -> bool {
        let mut asleep = *self.original.get_or_insert_with(block_signals);
        // SAFETY: the set is initialised, a zeroed `timespec` is no time, and no descriptor is polled.
        let polled = unsafe {
            libc::sigaddset(&mut asleep, libc::SIGCHLD);
            libc::ppoll(ptr::null_mut(), 0, &std::mem::zeroed(), &asleep)
        };
        if polled < 0 && std::io::Error::last_os_error().kind() == std::io::ErrorKind::Interrupted {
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

/// Returns the previous mask.
fn block_signals() -> libc::sigset_t {
    let (mut all, mut before) = (MaybeUninit::zeroed(), MaybeUninit::zeroed());
    // SAFETY: both sets are valid to write to, and zero is a valid set.
    unsafe {
        libc::sigfillset(all.as_mut_ptr());
        FAULTS.into_iter().for_each(|fault| _ = libc::sigdelset(all.as_mut_ptr(), fault));
        libc::pthread_sigmask(libc::SIG_BLOCK, all.as_ptr(), before.as_mut_ptr());
        before.assume_init()
    }
}

fn set_mask(mask: &libc::sigset_t) {
    // SAFETY: the set is initialised, and the previous one is not asked for.
    unsafe { libc::pthread_sigmask(libc::SIG_SETMASK, mask, ptr::null_mut()) };
}
