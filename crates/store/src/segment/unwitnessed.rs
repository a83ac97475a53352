//! The slots that were taken over without any witness of their last writes. See `docs/design/witnesses.md`.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::{Acquire, Release};

use super::annex::SlotBits;

/// How long a host remembers such slots, in milliseconds.
pub const REMEMBERED_MS: u64 = 24 * 3_600_000;

/// A write with a shorter TTL is flagged for so many milliseconds. The lost one may have had a longer TTL.
const FLAGGED_MIN_MS: u64 = 60_000;

/// A write without a TTL is flagged for so many milliseconds.
const FLAGGED_WITHOUT_TTL_MS: u64 = 3_600_000;

/// Zero means that there are none. `now_ms` is in coarse monotonic milliseconds. Only the node writes it.
#[repr(C)]
pub struct Unwitnessed {
    /// [`REMEMBERED_MS`] after the latest of these takeovers.
    until_ms: AtomicU64,
    /// How many of them this host has taken over, for `ephpm_kv_lost_total`.
    pub taken: AtomicU64,
    slots: SlotBits,
}

impl Unwitnessed {
    /// Adds `slots`, which are remembered for `left_ms` more.
    pub fn add(&self, slots: impl Iterator<Item = u16>, left_ms: u64, now_ms: u64) {
        if self.left_ms(now_ms) == 0 {
            self.slots.slots().for_each(|slot| self.slots.set(slot, false));
        }
        slots.for_each(|slot| self.slots.set(slot, true));
        self.until_ms.fetch_max(now_ms + left_ms.min(REMEMBERED_MS), Release);
    }

    /// For how much longer the [slots](Self::slots) are remembered, in milliseconds.
    pub fn left_ms(&self, now_ms: u64) -> u64 {
        self.until_ms.load(Acquire).saturating_sub(now_ms)
    }

    /// The slots, in ascending order.
    pub fn slots(&self) -> impl Iterator<Item = u16> {
        self.slots.slots()
    }

    /// Whether there has never been such a slot.
    #[inline]
    pub fn is_unused(&self) -> bool {
        self.until_ms.load(Acquire) == 0
    }

    /// Whether a lost key of `slot` with this TTL could still be alive.
    pub fn may_lack(&self, slot: u16, ttl_ms: Option<u64>, now_ms: u64) -> bool {
        let flagged_ms = ttl_ms.unwrap_or(FLAGGED_WITHOUT_TTL_MS).clamp(FLAGGED_MIN_MS, REMEMBERED_MS);
        self.left_ms(now_ms) > REMEMBERED_MS - flagged_ms && self.slots.contains(slot)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const AT_MS: u64 = 5_000;

    fn with_slot(slot: u16) -> Unwitnessed {
        // SAFETY: it has only atomic integers, and a new segment is zero too.
        let unwitnessed: Unwitnessed = unsafe { std::mem::zeroed() };
        assert!(unwitnessed.is_unused());
        unwitnessed.add([slot].into_iter(), REMEMBERED_MS, AT_MS);
        unwitnessed
    }

    #[test]
    fn a_flag_lasts_as_long_as_a_lost_key_could_live() {
        let unwitnessed = with_slot(7);
        assert!(!unwitnessed.is_unused());
        assert!(!unwitnessed.may_lack(8, None, AT_MS));
        for (ttl_ms, lasts_ms) in
            [(Some(1), 60_000), (Some(90_000), 90_000), (None, 3_600_000), (Some(u64::MAX), 86_400_000)]
        {
            assert!(unwitnessed.may_lack(7, ttl_ms, AT_MS + lasts_ms - 1), "{ttl_ms:?}");
            assert!(!unwitnessed.may_lack(7, ttl_ms, AT_MS + lasts_ms), "{ttl_ms:?}");
        }
    }

    #[test]
    fn a_list_of_a_peer_adds_slots_and_neither_shortens_nor_exceeds_the_day() {
        let unwitnessed = with_slot(7);
        for (slot, left_ms) in [(3, 10), (100, u64::MAX)] {
            unwitnessed.add([slot].into_iter(), left_ms, AT_MS);
            assert_eq!(unwitnessed.left_ms(AT_MS), REMEMBERED_MS);
        }
        assert_eq!(Vec::from_iter(unwitnessed.slots()), [3, 7, 100]);
    }

    #[test]
    fn a_later_takeover_brings_no_forgotten_slot_back() {
        let unwitnessed = with_slot(7);
        unwitnessed.add([9].into_iter(), REMEMBERED_MS, AT_MS + REMEMBERED_MS);
        assert_eq!(Vec::from_iter(unwitnessed.slots()), [9]);
    }
}
