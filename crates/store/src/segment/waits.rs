//! The shared memory of `ephpm_kv_wait()`. See `docs/design/waiting.md`.

use std::sync::atomic::{AtomicU32, AtomicU64, Ordering, fence};
use std::time::Duration;

use rustix::io::Errno;
use rustix::thread::futex;

/// A futex for all keys with some bits of their hash in common. It is odd while a thread may sleep on it. A killed
/// sleeper costs one needless wake.
#[repr(transparent)]
pub struct Wakeup(AtomicU32);

impl Wakeup {
    /// Asks writers for a wake. Call it before the key is read, and pass the result to [`Self::sleep`].
    pub fn arm(&self) -> u32 {
        let armed = self.0.fetch_or(1, Ordering::SeqCst) | 1;
        fence(Ordering::SeqCst);
        armed
    }

    /// Sleeps until a write after `armed`, or for `most`. `false`: a signal has ended the sleep.
    pub fn sleep(&self, armed: u32, most: Duration) -> bool {
        futex::wait(&self.0, futex::Flags::empty(), armed, most.try_into().ok().as_ref()) != Err(Errno::INTR)
    }

    /// Wakes the sleepers, after a write. Without any it is one load.
    #[inline]
    pub fn wake(&self) {
        let word = self.0.load(Ordering::SeqCst);
        if word & 1 != 0 {
            self.wake_armed(word);
        }
    }

    #[cold]
    fn wake_armed(&self, armed: u32) {
        if self.0.compare_exchange(armed, armed.wrapping_add(1), Ordering::SeqCst, Ordering::Relaxed).is_ok() {
            let _ = futex::wake(&self.0, futex::Flags::empty(), i32::MAX as u32);
        }
    }
}

/// The version that a state of a key was given. The lock of the key's shard guards it.
#[repr(C)]
pub struct VersionCell {
    /// The hash of the key.
    pub key: AtomicU32,
    /// The hash of the state.
    pub fingerprint: AtomicU32,
    /// Its version.
    pub version: AtomicU64,
}

/// Zero is valid for every word.
#[repr(C)]
pub struct Waits {
    wakeups: [Wakeup; 512],
    /// The cells of each shard.
    pub versions: [[VersionCell; 6]; 64],
}

impl Waits {
    /// The futex of the key with this hash.
    #[inline]
    pub fn wakeup(&self, hash: u64) -> &Wakeup {
        &self.wakeups[hash as usize % self.wakeups.len()]
    }
}
