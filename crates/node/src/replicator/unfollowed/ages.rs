//! Records for each slot when its copies were last checked.
//!
//! This module does no I/O and reads no clock. Times are milliseconds since boot.

use kv_store::placement::SLOTS;

use crate::replicator::scope::SlotSet;

/// A wanted slot is checked after so many ticks without its batches. Until then a pull or a takeover
/// is likely to close the gap.
const MISSED_TICKS_MAX: u8 = 10;

/// How this host stands to a slot at one tick.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Tie {
    /// It owns the slot, or has the owner's keys and gets its batches.
    Follows,
    /// It wants the batches, and does not have them all.
    Misses,
    /// Other hosts keep the slot.
    Unwanted,
}

#[derive(Clone, Copy, Default)]
struct Age {
    /// No copy is of a key that had ended by then. `None`: unknown.
    checked_ms: Option<u64>,
    /// Since when each check has heard that an owner serves the slot, and has not reached it.
    out_of_reach_since_ms: Option<u64>,
    missed_ticks: u8,
}

/// The ages of all slots.
pub(super) struct Ages(Vec<Age>);

impl Ages {
    /// `checked_ms` is the last [`Self::oldest_check_ms`] of the segment's previous node.
    pub(super) fn new(checked_ms: Option<u64>) -> Self {
        Self(vec![Age { checked_ms, ..Age::default() }; SLOTS])
    }

    /// Records one tick of a host with a quorum. Returns the slots whose copies need checks.
    pub(super) fn tick(&mut self, mut tie_of: impl FnMut(u16) -> Tie, now_ms: u64) -> SlotSet {
        let mut unfollowed = SlotSet::new();
        for (slot, age) in (0..).zip(&mut self.0) {
            match tie_of(slot) {
                Tie::Follows => *age = Age { checked_ms: Some(now_ms), ..Age::default() },
                Tie::Misses if age.missed_ticks < MISSED_TICKS_MAX => age.missed_ticks += 1,
                Tie::Misses | Tie::Unwanted => unfollowed.insert(slot),
            }
        }
        unfollowed
    }

    /// Records one tick of a host that has no quorum, or whose copies are judged as a whole.
    pub(super) fn interrupt(&mut self) {
        for age in &mut self.0 {
            *age = Age { checked_ms: age.checked_ms, ..Age::default() };
        }
    }

    /// Records a check of `slots` that began at `begun_ms`.
    pub(super) fn note_check(&mut self, slots: &SlotSet, left: &Left, begun_ms: u64) {
        for slot in slots.iter() {
            let age = &mut self.0[usize::from(slot)];
            if !left.unchecked.contains(slot) {
                age.checked_ms = Some(begun_ms);
            }
            let since_ms = age.out_of_reach_since_ms.unwrap_or(begun_ms);
            age.out_of_reach_since_ms = left.out_of_reach.contains(slot).then_some(since_ms);
        }
    }

    /// `None`: the copies of some slot are of unknown age.
    pub(super) fn oldest_check_ms(&self) -> Option<u64> {
        self.0.iter().map(|age| age.checked_ms).min().flatten()
    }

    /// `u64::MAX` if it is unknown.
    pub(super) fn unchecked_for_ms(&self, slot: u16, now_ms: u64) -> u64 {
        elapsed_ms(self.0[usize::from(slot)].checked_ms, now_ms).unwrap_or(u64::MAX)
    }

    pub(super) fn out_of_reach_for_ms(&self, slot: u16, now_ms: u64) -> u64 {
        elapsed_ms(self.0[usize::from(slot)].out_of_reach_since_ms, now_ms).unwrap_or(0)
    }

    #[cfg(feature = "testing")]
    pub(super) fn add(&mut self, ms: u64) {
        for age in &mut self.0 {
            let times = [&mut age.checked_ms, &mut age.out_of_reach_since_ms];
            times.into_iter().flatten().for_each(|time| *time = time.saturating_sub(ms));
        }
    }
}

fn elapsed_ms(since_ms: Option<u64>, now_ms: u64) -> Option<u64> {
    since_ms.map(|since_ms| now_ms.saturating_sub(since_ms))
}

/// The slots in which a check has left copies that may be of ended keys.
#[derive(Default)]
pub(super) struct Left {
    pub unchecked: SlotSet,
    /// Those of them that an owner serves which this host cannot reach.
    pub out_of_reach: SlotSet,
}
