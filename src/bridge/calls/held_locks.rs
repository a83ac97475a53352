//! The locks and markers that this thread holds. It must see what their earlier holders wrote.
//!
//! A write is at its owner when its call returns, and so before the lock is released. Only copies lag. So under a
//! lock, reads go to the owners. Under a marker they do so until the copies have caught up, unless it had no earlier holder.

use std::cell::{Cell, RefCell};

use kv_store::record::{Key, KeyBuf};

/// A lock counts for at most this long, in milliseconds. By then the copies have arrived, and a marker that a daemon
/// sets with `setnx` and never deletes no longer slows its reads.
const HELD_MAX_MS: u64 = 60_000;

/// Most locks that are told apart. With more, reads go to the owners until the oldest one has expired.
const LOCKS_MAX: usize = 64;

/// So many reads under a marker go to their owners. They cost about as much as catching up with all owners.
const READS_BEFORE_CATCH_UP: u8 = 3;

/// Where the holder of a key reads.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Reads {
    Copies,
    /// At the owners, until the copies have caught up.
    Behind,
    Owners,
}

struct Hold {
    /// `None`: all that did not fit.
    key: Option<KeyBuf>,
    /// In coarse monotonic milliseconds.
    until_ms: u64,
    reads: Reads,
}

impl Hold {
    fn is_of(&self, key: Key<'_>) -> bool {
        self.key.as_ref().is_some_and(|own| own.as_key() == key)
    }
}

thread_local! {
    static HOLDS: RefCell<Vec<Hold>> = RefCell::default();
    /// The reads at owners since the last marker was taken.
    static READS: Cell<u8> = const { Cell::new(0) };
    /// The latest expiry of all; 0: none.
    static UNTIL_MS: Cell<u64> = const { Cell::new(0) };
    /// The same for those that do not read copies. Most reads load only this.
    static AT_OWNERS_UNTIL_MS: Cell<u64> = const { Cell::new(0) };
}

fn change(change: impl FnOnce(&mut Vec<Hold>)) {
    // A script's destructor may release a lock while the thread ends.
    _ = HOLDS.try_with(|holds| {
        let mut holds = holds.borrow_mut();
        change(&mut holds);
        UNTIL_MS.set(holds.iter().map(|hold| hold.until_ms).fold(0, u64::max));
        let at_owners = holds.iter().filter(|hold| hold.reads != Reads::Copies);
        AT_OWNERS_UNTIL_MS.set(at_owners.map(|hold| hold.until_ms).fold(0, u64::max));
    });
}

/// This thread has taken or renewed `key`.
pub(crate) fn take(key: Key<'_>, reads: Reads, ttl_ms: Option<u64>, now_ms: u64) {
    change(|holds| {
        holds.retain(|hold| !hold.is_of(key) && hold.until_ms > now_ms);
        // The oldest key is no longer told apart from the others that did not fit.
        if holds.len() >= LOCKS_MAX
            && let Some(at) = holds.iter().position(|hold| hold.key.is_some())
        {
            let mut oldest = Hold { key: None, ..holds.remove(at) };
            for other in holds.extract_if(.., |hold| hold.key.is_none() && hold.reads == oldest.reads) {
                oldest.until_ms = oldest.until_ms.max(other.until_ms);
            }
            holds.push(oldest);
        }
        let until_ms = now_ms + ttl_ms.unwrap_or(HELD_MAX_MS).min(HELD_MAX_MS);
        holds.push(Hold { key: Some(KeyBuf::new(key)), until_ms, reads });
        if reads == Reads::Behind {
            READS.set(0);
        }
    });
}

/// Whether this thread's host may lack writes that the thread must see.
#[inline]
pub(crate) fn distrusts_copies(now_ms: impl FnOnce() -> u64) -> bool {
    AT_OWNERS_UNTIL_MS.get() != 0 && now_ms() < AT_OWNERS_UNTIL_MS.get()
}

/// Counts a read that would go to an owner, and runs `catch_up` once if that pays. Returns whether it has succeeded.
#[cold]
pub(crate) fn has_caught_up(now_ms: u64, catch_up: impl FnOnce() -> bool) -> bool {
    let mut is_due = false;
    change(|holds| {
        if !holds.iter().any(|hold| hold.reads == Reads::Owners && hold.until_ms > now_ms) {
            is_due = READS.replace(READS.get().saturating_add(1)) == READS_BEFORE_CATCH_UP;
        }
    });
    let has_caught_up = is_due && catch_up();
    if has_caught_up {
        change(|holds| {
            for hold in holds {
                hold.reads = Reads::Copies;
            }
        });
    }
    has_caught_up
}

/// This thread has deleted `key`, which may be one of its locks.
#[inline]
pub(crate) fn release(key: Key<'_>) {
    if UNTIL_MS.get() != 0 {
        change(|holds| holds.retain(|hold| !hold.is_of(key)));
    }
}

/// The request has ended.
pub(crate) fn forget() {
    if UNTIL_MS.get() != 0 {
        change(Vec::clear);
    }
}

/// Whether this thread holds a lock or a marker.
#[inline]
pub(crate) fn any(now_ms: impl FnOnce() -> u64) -> bool {
    UNTIL_MS.get() != 0 && now_ms() < UNTIL_MS.get()
}
