//! What a node and its PHP threads share about witnesses. See `docs/design/direct.md`.

use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicU32, AtomicU64};

use super::table::MEMBERS_MAX;

/// One or two members, by their indices in the table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Witnesses {
    /// The thread asks both at once.
    pub first: u16,
    /// From five voters on, a write needs this one too.
    pub second: Option<u16>,
}

impl Witnesses {
    /// Their indices.
    pub fn indices(self) -> impl Iterator<Item = u16> {
        [self.first].into_iter().chain(self.second)
    }
}

/// Zero means that there is no witness.
#[repr(C)]
pub struct Witness {
    used_at_ms: AtomicU64,
    /// Two indices, each plus one.
    members: AtomicU32,
}

impl Witness {
    /// The members that confirm a write together with this host.
    pub fn get(&self) -> Option<Witnesses> {
        let word = self.members.load(SeqCst);
        let index = |half: u32| (half as u16).checked_sub(1).filter(|index| usize::from(*index) < MEMBERS_MAX);
        Some(Witnesses { first: index(word)?, second: index(word >> 16) })
    }

    /// Names those members, or none.
    pub fn set(&self, members: Option<Witnesses>) {
        let half = |index: u16| u32::from(index) + 1;
        self.members.store(members.map_or(0, |it| half(it.first) | it.second.map_or(0, half) << 16), SeqCst);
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
