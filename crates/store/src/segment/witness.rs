//! What a node and its PHP threads share about witnesses. See `docs/design/direct.md`.

use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicU32, AtomicU64};

use super::table::MEMBERS_MAX;

/// Zero means that there is no witness.
#[repr(C)]
pub struct Witness {
    used_at_ms: AtomicU64,
    /// The index plus one.
    member: AtomicU32,
}

impl Witness {
    /// The index in the table of a member with which this host is a quorum.
    pub fn get(&self) -> Option<u16> {
        (self.member.load(SeqCst) as u16).checked_sub(1).filter(|index| usize::from(*index) < MEMBERS_MAX)
    }

    /// Names that member, or none.
    pub fn set(&self, index: Option<u16>) {
        self.member.store(index.map_or(0, |index| u32::from(index) + 1), SeqCst);
    }

    /// When a call on this host's slots last relied on any witness, in coarse monotonic milliseconds.
    pub fn used_at_ms(&self) -> u64 {
        self.used_at_ms.load(SeqCst)
    }

    /// Records such a call.
    pub fn note_use(&self, now_ms: u64) {
        self.used_at_ms.fetch_max(now_ms, SeqCst);
    }
}
