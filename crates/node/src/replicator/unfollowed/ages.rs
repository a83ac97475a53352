//! Records for each slot when its copies were last checked.
//!
//! This module does no I/O and reads no clock. Times are milliseconds since boot.

use kv_store::placement::SLOTS;

use crate::slots::SlotSet;

/// A wanted slot is checked after so many ticks without its batches. Until then a pull or a takeover
/// is likely to close the gap.
const MISSED_TICKS_MAX: u8 = 10;

#[derive(Clone, Copy, Default)]
struct Age {
    /// No copy is of a key that had ended by then. `None`: unknown.
    checked_ms: Option<u64>,
    /// Since when each check has heard that an owner serves the slot, and has not reached it.
    out_of_reach_since_ms: Option<u64>,
    missed_ticks: u8,
}

/// The ages of all slots.
pub(super) struct Ages {
    /// The slots that the host followed at its last tick with a quorum, and the time of that tick.
    followed: SlotSet,
    followed_ms: u64,
    /// By slot. It is valid for the other slots.
    ages: Vec<Age>,
}

impl Ages {
    /// `checked_ms` is the last [`Self::oldest_check_ms`] of the segment's previous node.
    pub(super) fn new(checked_ms: Option<u64>) -> Self {
        Self { followed: SlotSet::new(), followed_ms: 0, ages: vec![Age { checked_ms, ..Age::default() }; SLOTS] }
    }

    /// Records one tick of a host with a quorum. Returns the slots whose copies need checks.
    pub(super) fn tick(&mut self, followed: SlotSet, wanted: &SlotSet, now_ms: u64) -> SlotSet {
        for slot in self.followed.minus(&followed).iter() {
            self.ages[usize::from(slot)] = self.of(slot);
        }
        self.followed = followed;
        self.followed_ms = now_ms;
        let mut unfollowed = SlotSet::all().minus(wanted).minus(&self.followed);
        for slot in wanted.minus(&self.followed).iter() {
            match &mut self.ages[usize::from(slot)].missed_ticks {
                ticks if *ticks < MISSED_TICKS_MAX => *ticks += 1,
                _ => unfollowed.insert(slot),
            }
        }
        unfollowed
    }

    fn of(&self, slot: u16) -> Age {
        let followed = Age { checked_ms: Some(self.followed_ms), ..Age::default() };
        if self.followed.contains(slot) { followed } else { self.ages[usize::from(slot)] }
    }

    /// Records one tick of a host that has no quorum, or whose copies are judged as a whole.
    pub(super) fn interrupt(&mut self) {
        for slot in SlotSet::all().minus(&self.followed).iter() {
            self.ages[usize::from(slot)] = Age { checked_ms: self.of(slot).checked_ms, ..Age::default() };
        }
    }

    /// Records a check of `slots` that began at `begun_ms`.
    pub(super) fn note_check(&mut self, slots: &SlotSet, left: &Left, begun_ms: u64) {
        for slot in slots.iter() {
            let age = &mut self.ages[usize::from(slot)];
            if !left.unchecked.contains(slot) {
                age.checked_ms = Some(begun_ms);
            }
            let since_ms = age.out_of_reach_since_ms.unwrap_or(begun_ms);
            age.out_of_reach_since_ms = left.out_of_reach.contains(slot).then_some(since_ms);
        }
    }

    /// `None`: the copies of some slot are of unknown age.
    pub(super) fn oldest_check_ms(&self) -> Option<u64> {
        let others = SlotSet::all().minus(&self.followed);
        others.iter().chain(self.followed.iter().next()).map(|slot| self.of(slot).checked_ms).min().flatten()
    }

    /// `u64::MAX` if it is unknown.
    pub(super) fn unchecked_for_ms(&self, slot: u16, now_ms: u64) -> u64 {
        elapsed_ms(self.of(slot).checked_ms, now_ms).unwrap_or(u64::MAX)
    }

    pub(super) fn out_of_reach_for_ms(&self, slot: u16, now_ms: u64) -> u64 {
        elapsed_ms(self.of(slot).out_of_reach_since_ms, now_ms).unwrap_or(0)
    }

    #[cfg(feature = "testing")]
    pub(super) fn add(&mut self, ms: u64) {
        self.followed_ms = self.followed_ms.saturating_sub(ms);
        for age in &mut self.ages {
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
