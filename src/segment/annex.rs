//! Words in the padding behind the header of layout 7. A release that does not know them leaves them zero, and zero is
//! valid for each. So both releases can share one segment.

use std::sync::atomic::{AtomicU64, Ordering};

/// Times are coarse monotonic milliseconds.
#[repr(C)]
pub struct Annex {
    /// Until when calls wait for the segment's first node to join.
    pub join_until_ms: AtomicU64,
    /// Until when other hosts may have a newer version of a session than its owner.
    pub reconcile_until_ms: AtomicU64,
    /// Since when session locks find no owner.
    pub lockless_since_ms: AtomicU64,
    /// When a session lock last found no owner.
    pub lockless_at_ms: AtomicU64,
    /// Sessions that a second request has opened. A killed process can leave it one off.
    pub used_sessions: AtomicU64,
    /// Sessions that were evicted since the last warning: those opened once, and those used again.
    pub evicted_sessions: [AtomicU64; 2],
    /// When the next warning about them may be logged.
    pub next_warning_ms: AtomicU64,
}

impl Annex {
    /// Lets calls go on: the node has joined, or cannot.
    pub fn end_join_wait(&self) {
        self.join_until_ms.store(1, Ordering::Release);
    }
}
