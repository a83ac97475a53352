//! A lock between processes that survives the death of its holder.

#![allow(clippy::disallowed_types, reason = "this file gives the C library's mutex one size on all platforms")]

use std::io;
use std::marker::PhantomData;
use std::sync::atomic::{AtomicU32, Ordering};

use rustix::thread::futex;

use super::holder;

/// The positions of the futex and of the type among the words of a `pthread_mutex_t`. Both are part of the C library's ABI.
const FUTEX: usize = if cfg!(target_env = "musl") { 1 } else { 0 };
const KIND: usize = if cfg!(target_env = "musl") { 0 } else { 4 };
/// A copy of the type. Both libraries use ten words. On arm64 glibc declares twelve, and only clears the last two in `init`.
const KIND_AT_INIT: usize = 10;

/// The futex has its holder's thread id in these bits.
const THREAD: u32 = 0x3fff_ffff;

/// A robust, process-shared mutex. It lives in shared memory and must not move once initialised. Its size is the same on all
/// platforms, and so is the segment's layout.
#[repr(C, align(8))]
pub struct RobustMutex([AtomicU32; 12]);

const _: () = assert!(size_of::<libc::pthread_mutex_t>() <= size_of::<RobustMutex>());
// The size of `pthread_mutex_t` on arm64, so that a build for another platform notices too.
const _: () = assert!(48 <= size_of::<RobustMutex>());

#[cfg(not(all(any(target_env = "gnu", target_env = "musl"), target_pointer_width = "64")))]
compile_error!("ephpm_kv needs 64-bit Linux with glibc or musl");

/// The lock timed out: its holder is paused or very busy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Busy;

/// Holds a [`RobustMutex`]; dropping it unlocks. Not `Send`: the locking thread must unlock.
pub struct Guard<'a> {
    mutex: &'a RobustMutex,
    not_send: PhantomData<*const ()>,
}

impl Drop for Guard<'_> {
    fn drop(&mut self) {
        // SAFETY: this thread holds the initialised mutex.
        unsafe { libc::pthread_mutex_unlock(self.mutex.inner()) };
    }
}

#[cfg(target_env = "gnu")]
unsafe extern "C" {
    fn pthread_mutex_clocklock(
        mutex: *mut libc::pthread_mutex_t,
        clock: libc::clockid_t,
        until: *const libc::timespec,
    ) -> libc::c_int;
}

impl RobustMutex {
    /// Initialises the mutex where it lies.
    ///
    /// # Safety
    /// The memory is mapped for writing, stays where it is, and no thread or process uses it yet.
    pub unsafe fn init(&self) -> io::Result<()> {
        let check = |code| if code == 0 { Ok(()) } else { Err(io::Error::from_raw_os_error(code)) };
        // SAFETY: the first call initialises the attributes, and the caller guarantees that no thread uses the mutex yet.
        // Neither C library keeps a resource in the attributes, so an early return leaks nothing.
        unsafe {
            let attributes = &mut std::mem::zeroed();
            check(libc::pthread_mutexattr_init(attributes))?;
            check(libc::pthread_mutexattr_setpshared(attributes, libc::PTHREAD_PROCESS_SHARED))?;
            check(libc::pthread_mutexattr_setrobust(attributes, libc::PTHREAD_MUTEX_ROBUST))?;
            check(libc::pthread_mutex_init(self.inner(), attributes))?;
            libc::pthread_mutexattr_destroy(attributes);
        }
        self.0[KIND_AT_INIT].store(self.0[KIND].load(Ordering::Relaxed), Ordering::Release);
        Ok(())
    }

    /// Whether this is still the sort of mutex that [`init`](Self::init) made. Another one, which only damage makes of it,
    /// may end the process that takes it, or keep it for ever.
    #[inline]
    pub fn is_sound(&self) -> bool {
        let kind = self.0[KIND].load(Ordering::Relaxed);
        kind != 0 && kind == self.0[KIND_AT_INIT].load(Ordering::Relaxed)
    }

    #[inline]
    fn inner(&self) -> *mut libc::pthread_mutex_t {
        self.0.as_ptr().cast_mut().cast()
    }

    /// Takes the lock if it is free. The flag says that its last holder died with it.
    #[inline]
    pub fn try_lock(&self) -> Option<(Guard<'_>, bool)> {
        if !self.is_sound() {
            return None;
        }
        // SAFETY: the mutex was initialised before it was shared.
        let code = unsafe { libc::pthread_mutex_trylock(self.inner()) };
        self.taken(code)
    }

    /// Where the kernel does not release the mutex of a thread that ends, the next thread that wants it does.
    #[cold]
    fn take_from_the_dead(&self) -> Option<(Guard<'_>, bool)> {
        (!kernel_releases_mutexes() && self.release_if_holder_is_gone()).then(|| self.try_lock())?
    }

    /// Changes the futex as the kernel would. `false`: the holder lives.
    fn release_if_holder_is_gone(&self) -> bool {
        let word = self.0[FUTEX].load(Ordering::Relaxed);
        let released = word & futex::WAITERS | futex::OWNER_DIED;
        word & THREAD != 0
            && holder::has_ended(word & THREAD)
            && self.0[FUTEX].compare_exchange(word, released, Ordering::AcqRel, Ordering::Relaxed).is_ok()
    }

    /// Takes the lock, waiting at most `ms` milliseconds. The flag says that its last holder died with it.
    #[inline]
    pub fn lock_timeout(&self, ms: u64) -> Result<(Guard<'_>, bool), Busy> {
        match self.try_lock() {
            Some(taken) => Ok(taken),
            None if !self.is_sound() => Err(Busy),
            None => self.wait(ms),
        }
    }

    #[cold]
    fn wait(&self, ms: u64) -> Result<(Guard<'_>, bool), Busy> {
        // musl has no clocklock; there a stepped wall clock can stretch or cut the wait.
        let clock = if cfg!(target_env = "gnu") { libc::CLOCK_MONOTONIC } else { libc::CLOCK_REALTIME };
        let mut until = libc::timespec { tv_sec: 0, tv_nsec: 0 };
        // SAFETY: `until` is a valid timespec to write to.
        unsafe { libc::clock_gettime(clock, &mut until) };
        let nanos = until.tv_nsec as u64 + (ms % 1_000) * 1_000_000;
        until.tv_sec += (ms / 1_000 + nanos / 1_000_000_000) as i64;
        until.tv_nsec = (nanos % 1_000_000_000) as _;
        #[cfg(target_env = "gnu")]
        // SAFETY: the mutex was initialised before it was shared, `until` is a valid instant.
        let code = unsafe { pthread_mutex_clocklock(self.inner(), clock, &until) };
        #[cfg(not(target_env = "gnu"))]
        // SAFETY: as above.
        let code = unsafe { libc::pthread_mutex_timedlock(self.inner(), &until) };
        self.taken(code).ok_or(Busy)
    }

    /// Whether to keep waiting: the lock is free by now (a wait may end late, or its holder has died), or the holder is
    /// runnable or sleeping rather than stopped (SIGSTOP, a debugger). `false` when that is unknown.
    #[cold]
    pub fn is_worth_waiting_for(&self) -> bool {
        let thread = self.0[FUTEX].load(Ordering::Relaxed) & THREAD;
        thread == 0
            || match holder::stat(thread) {
                Ok((state, _)) => matches!(state, b'R' | b'S' | b'D' | b'I'),
                Err(error) => error.kind() == io::ErrorKind::NotFound,
            }
    }

    /// The outcome of an attempt to lock that has returned `code`.
    fn taken(&self, code: libc::c_int) -> Option<(Guard<'_>, bool)> {
        let has_holder_died = code == libc::EOWNERDEAD;
        if has_holder_died {
            // SAFETY: EOWNERDEAD means that this thread now holds the mutex.
            unsafe { libc::pthread_mutex_consistent(self.inner()) };
        } else if code != 0 {
            return self.take_from_the_dead();
        }
        Some((Guard { mutex: self, not_send: PhantomData }, has_holder_died))
    }
}

/// Whether the kernel has robust futex lists. QEMU's user mode has none.
fn kernel_releases_mutexes() -> bool {
    /// 0: not asked yet. A `OnceLock` could stay locked in the child of a fork.
    static ANSWER: AtomicU32 = AtomicU32::new(0);
    const YES: u32 = 1;
    const NO: u32 = 2;
    if ANSWER.load(Ordering::Relaxed) == 0 {
        // SAFETY: a kernel that knows the call refuses a list of length 0, and changes nothing. The C library makes the same
        // call for each thread, so no filter of system calls forbids it.
        unsafe { libc::syscall(libc::SYS_set_robust_list, 0_usize, 0_usize) };
        let is_known = io::Error::last_os_error().raw_os_error() == Some(libc::EINVAL);
        ANSWER.store(if is_known { YES } else { NO }, Ordering::Relaxed);
    }
    ANSWER.load(Ordering::Relaxed) == YES
}

#[cfg(test)]
mod tests {
    use super::*;

    fn mutex() -> Box<RobustMutex> {
        // SAFETY: zero is a valid bit pattern of a pthread mutex, and no thread uses it before `init`.
        let mutex: Box<RobustMutex> = unsafe { Box::new_zeroed().assume_init() };
        // SAFETY: the box does not move and is not shared.
        unsafe { mutex.init() }.unwrap();
        mutex
    }

    #[test]
    fn a_held_lock_times_out_and_a_dead_holder_is_told() {
        let mutex = mutex();
        assert!(mutex.is_sound());
        let held = mutex.lock_timeout(5).unwrap();
        assert!(!held.1);
        assert!(mutex.is_worth_waiting_for());
        std::thread::scope(|scope| {
            scope.spawn(|| assert!(mutex.lock_timeout(5).is_err()));
        });
        drop(held);
        std::thread::scope(|scope| {
            // The thread ends without unlocking.
            scope.spawn(|| std::mem::forget(mutex.try_lock().unwrap()));
        });
        assert!(mutex.lock_timeout(1_000).unwrap().1);
        assert!(!mutex.try_lock().unwrap().1);
        assert!(mutex.is_worth_waiting_for(), "it is free");
    }

    #[test]
    fn a_holder_that_the_kernel_has_not_released_is_replaced_once_it_has_ended() {
        let mutex = mutex();
        let mut child = std::process::Command::new("sleep").arg("60").spawn().unwrap();
        // The child has no such mutex on its list, so the kernel leaves the futex alone.
        mutex.0[FUTEX].store(child.id() | futex::WAITERS, Ordering::Relaxed);
        assert!(!mutex.release_if_holder_is_gone() && mutex.try_lock().is_none());
        child.kill().unwrap();
        let end = std::time::Instant::now() + std::time::Duration::from_secs(5);
        while !mutex.release_if_holder_is_gone() {
            assert!(std::time::Instant::now() < end, "a zombie holds no lock");
            std::thread::yield_now();
        }
        child.wait().unwrap();
        assert!(mutex.try_lock().unwrap().1);
        assert!(!mutex.release_if_holder_is_gone() && !mutex.try_lock().unwrap().1);
    }
}
