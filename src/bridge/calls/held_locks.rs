//! The locks that this thread holds. Meanwhile its reads go to the owners, so it sees what earlier holders wrote.
//!
//! A write is at its owner when its call returns, and so before the lock is released. Only copies lag.

use std::cell::{Cell, RefCell};

use kv_store::record::{Key, KeyBuf};

/// A lock counts for at most this long, in milliseconds. By then the copies have arrived, and a marker that a daemon
/// sets with `setnx` and never deletes no longer slows its reads.
const HELD_MAX_MS: u64 = 60_000;

/// Most locks that are told apart. With more, reads go to the owners until the oldest one has expired.
const LOCKS_MAX: usize = 64;

#[derive(Default)]
struct Held {
    /// Each with its expiry, in coarse monotonic milliseconds.
    locks: Vec<(KeyBuf, u64)>,
    /// The latest expiry of the locks that did not fit.
    others_until_ms: u64,
}

thread_local! {
    static HELD: RefCell<Held> = RefCell::default();
    /// The latest expiry of all; 0: no lock. A read loads only this.
    static UNTIL_MS: Cell<u64> = const { Cell::new(0) };
}

fn change(change: impl FnOnce(&mut Held)) {
    // A script's destructor may release a lock while the thread ends.
    let _ = HELD.try_with(|held| {
        let mut held = held.borrow_mut();
        change(&mut held);
        UNTIL_MS.set(held.locks.iter().map(|(_, until_ms)| *until_ms).fold(held.others_until_ms, u64::max));
    });
}

/// This thread has taken or renewed the lock `key`.
pub(crate) fn take(key: Key<'_>, ttl_ms: Option<u64>, now_ms: u64) {
    change(|held| {
        held.locks.retain(|(other, until_ms)| other.as_key() != key && *until_ms > now_ms);
        if held.locks.len() == LOCKS_MAX {
            held.others_until_ms = held.others_until_ms.max(held.locks.remove(0).1);
        }
        held.locks.push((KeyBuf::new(key), now_ms + ttl_ms.unwrap_or(HELD_MAX_MS).min(HELD_MAX_MS)));
    });
}

/// This thread has deleted `key`, which may be one of its locks.
#[inline]
pub(crate) fn release(key: Key<'_>) {
    if UNTIL_MS.get() != 0 {
        change(|held| held.locks.retain(|(other, _)| other.as_key() != key));
    }
}

/// The request has ended.
pub(crate) fn forget() {
    if UNTIL_MS.get() != 0 {
        change(|held| *held = Held::default());
    }
}

/// Whether this thread holds a lock.
#[inline]
pub(crate) fn any(now_ms: impl FnOnce() -> u64) -> bool {
    UNTIL_MS.get() != 0 && now_ms() < UNTIL_MS.get()
}
