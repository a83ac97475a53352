//! Records for each slot when its copies were last checked.
//!
//! This module does no I/O and reads no clock. Times are milliseconds since boot.

use std::collections::BTreeMap;

use crate::slots::SlotSet;

/// A wanted slot is checked after so many ticks without its batches. Until then a pull or a takeover
/// is likely to close the gap.
const MISSED_TICKS_MAX: u8 = 10;

#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Age {
    /// No copy is of a key that had ended by then. `None`: unknown.
    checked_ms: Option<u64>,
    /// Since when each check has heard that an owner serves the slot, and has not reached it.
    out_of_reach_since_ms: Option<u64>,
    missed_ticks: u8,
}

/// All slots, grouped by their age. No group is empty.
pub(super) struct Ages(BTreeMap<Age, SlotSet>);

impl Ages {
    /// `checked_ms` is the last [`Self::oldest_check_ms`] of the segment's previous node.
    pub(super) fn new(checked_ms: Option<u64>) -> Self {
        Self([(Age { checked_ms, ..Age::default() }, SlotSet::all())].into())
    }

    fn of(&self, slot: u16) -> Age {
        self.0.iter().find(|(_, group)| group.contains(slot)).map_or_else(Age::default, |(age, _)| *age)
    }

    /// Gives each of `slots` the age that `change` makes of its present one.
    fn change(&mut self, slots: &SlotSet, change: impl Fn(Age) -> Age) {
        let mut moved = Vec::new();
        self.0.retain(|age, group| {
            if change(*age) != *age && group.overlaps(slots) {
                moved.push((change(*age), group.and(slots)));
                group.remove(slots);
            }
            !group.is_empty()
        });
        moved.into_iter().for_each(|(age, slots)| self.0.entry(age).or_default().add(&slots));
    }

    /// Records one tick of a host with a quorum. Returns the slots whose copies need checks.
    pub(super) fn tick(&mut self, followed: &SlotSet, wanted: &SlotSet, now_ms: u64) -> SlotSet {
        self.change(followed, |_| Age { checked_ms: Some(now_ms), ..Age::default() });
        let mut awaited = wanted.minus(followed);
        self.0
            .iter()
            .filter(|(age, _)| age.missed_ticks == MISSED_TICKS_MAX)
            .for_each(|(_, group)| awaited.remove(group));
        self.change(&awaited, |age| Age { missed_ticks: age.missed_ticks + 1, ..age });
        SlotSet::all().minus(followed).minus(&awaited)
    }

    /// Records one tick of a host that has no quorum, or whose copies are judged as a whole.
    pub(super) fn interrupt(&mut self) {
        self.change(&SlotSet::all(), |age| Age { checked_ms: age.checked_ms, ..Age::default() });
    }

    /// Records a check of `slots` that began at `begun_ms`.
    pub(super) fn note_check(&mut self, slots: &SlotSet, left: &Left, begun_ms: u64) {
        self.change(&slots.minus(&left.unchecked), |age| Age { checked_ms: Some(begun_ms), ..age });
        self.change(&slots.minus(&left.out_of_reach), |age| Age { out_of_reach_since_ms: None, ..age });
        let since_ms = |age: Age| age.out_of_reach_since_ms.or(Some(begun_ms));
        self.change(&slots.and(&left.out_of_reach), |age| Age { out_of_reach_since_ms: since_ms(age), ..age });
    }

    /// `None`: the copies of some slot are of unknown age.
    pub(super) fn oldest_check_ms(&self) -> Option<u64> {
        self.0.keys().map(|age| age.checked_ms).min().flatten()
    }

    /// `u64::MAX` if it is unknown.
    pub(super) fn unchecked_for_ms(&self, slot: u16, now_ms: u64) -> u64 {
        self.of(slot).checked_ms.map_or(u64::MAX, |at_ms| now_ms.saturating_sub(at_ms))
    }

    pub(super) fn out_of_reach_for_ms(&self, slot: u16, now_ms: u64) -> u64 {
        self.of(slot).out_of_reach_since_ms.map_or(0, |at_ms| now_ms.saturating_sub(at_ms))
    }

    #[cfg(feature = "testing")]
    pub(super) fn add(&mut self, ms: u64) {
        let earlier = |time_ms: Option<u64>| time_ms.map(|time_ms| time_ms.saturating_sub(ms));
        self.change(&SlotSet::all(), |age| Age {
            checked_ms: earlier(age.checked_ms),
            out_of_reach_since_ms: earlier(age.out_of_reach_since_ms),
            ..age
        });
    }
}

/// The slots in which a check has left copies that may be of ended keys.
#[derive(Default)]
pub(super) struct Left {
    pub unchecked: SlotSet,
    /// Those of them that an owner serves which this host cannot reach.
    pub out_of_reach: SlotSet,
}
