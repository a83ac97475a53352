//! The C library with mutexes that Loom sees. They order memory as POSIX says: unlike x86's, they are no full fences.

#![allow(clippy::disallowed_types, reason = "the signatures are those of the C library")]

pub use libc::*;
use loom_std::model;

/// In a model it waits for the lock, so it never fails.
///
/// # Safety
/// As for the C function.
pub unsafe fn pthread_mutex_trylock(mutex: *mut pthread_mutex_t) -> c_int {
    // SAFETY: the caller's word.
    if model::lock(mutex.addr()) { 0 } else { unsafe { libc::pthread_mutex_trylock(mutex) } }
}

/// # Safety
/// As for the C function.
pub unsafe fn pthread_mutex_unlock(mutex: *mut pthread_mutex_t) -> c_int {
    // SAFETY: the caller's word.
    if model::unlock(mutex.addr()) { 0 } else { unsafe { libc::pthread_mutex_unlock(mutex) } }
}
