//! The versions in which this thread has read sessions from other hosts.
//!
//! A framework writes its session with a plain set. On a host without a copy and without the owner, that would begin
//! another lineage: it would lose against the owner's session, and outlast a logout.

use std::cell::RefCell;
use std::collections::VecDeque;

use kv_store::record::{Incarnation, Key, KeyBuf};

/// Most sessions that a thread remembers. Its coroutines can have many open at once.
const READS_MAX: usize = 1_024;

thread_local! {
    static READS: RefCell<VecDeque<(KeyBuf, Incarnation)>> = RefCell::default();
}

/// Notes the `version` of a session that was read or written; `None`: it was missing.
pub(super) fn note(key: Key<'_>, version: Option<Incarnation>) {
    take(key);
    READS.with_borrow_mut(|reads| {
        reads.truncate(READS_MAX - 1);
        version.inspect(|version| reads.push_front((KeyBuf::new(key), *version)));
    });
}

/// Removes and returns the noted version of a session.
pub(super) fn take(key: Key<'_>) -> Option<Incarnation> {
    READS.with_borrow_mut(|reads| Some(reads.remove(reads.iter().position(|(read, _)| read.as_key() == key)?)?.1))
}
