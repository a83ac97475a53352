//! One host's entry of the key: the counters of its incarnations, which add up, and those that have ended.

use std::collections::{BTreeMap, BTreeSet};

use super::Planted;
use super::design::{Counter, Name};
use super::released::{Amount, Origin, Reading, Stamp};

/// The amount of the increment that has begun it.
pub type Incarnation = Amount;

/// It is also the content of a message and of a snapshot.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Entry {
    pub counters: BTreeMap<Incarnation, Counter>,
    /// What a tombstone or an end marker lists.
    pub ended: BTreeSet<Incarnation>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Host {
    pub origin: Origin,
    /// It runs release 0.4.0.
    pub is_old: bool,
    pub clock: Stamp,
    pub entry: Entry,
    /// The only share that it may continue. No message and no snapshot has this.
    open: Option<Name>,
    floors: BTreeMap<Incarnation, Reading>,
}

impl Host {
    pub fn new(origin: Origin, is_old: bool) -> Self {
        Self { origin, is_old, ..Self::default() }
    }

    pub fn total(&self) -> Amount {
        self.entry.counters.values().map(Counter::total).sum()
    }

    pub fn tick(&mut self) -> Stamp {
        self.clock += 1;
        self.clock
    }

    /// Counts in a lane, or without one in the old part. Returns the incarnation.
    pub fn count(&mut self, lane: Option<usize>, amount: Amount) -> Incarnation {
        let incarnation = self.entry.counters.keys().next_back().copied().unwrap_or(amount);
        let sequence = self.tick();
        let counter = self.entry.counters.entry(incarnation).or_default();
        let Some(lane) = lane.map(|lane| &mut counter.lanes[lane]) else {
            counter.old.count(self.origin, sequence, amount);
            return incarnation;
        };
        let open = self.open.filter(|name| lane.shares.contains_key(name));
        let name = *self.open.insert(open.unwrap_or(Name { opened: sequence, writer: self.origin }));
        if name.opened > lane.base.sequence {
            let share = lane.shares.entry(name).or_default();
            *share = Reading { sequence, amount: share.amount + amount };
        }
        incarnation
    }

    /// After this the host counts in no share that `watermark` covers.
    pub fn seal(&mut self, watermark: Stamp) {
        self.open.take_if(|name| name.opened <= watermark);
        self.clock = self.clock.max(watermark);
    }

    /// Release 0.4.0 folds only delivered shares, so none of the sum lies above the floor.
    pub fn begin_old_fold(&mut self) {
        let sequence = self.tick();
        for (incarnation, counter) in &mut self.entry.counters {
            counter.old.begin_fold(self.origin, sequence);
            self.floors.insert(*incarnation, counter.old.latest(self.origin).unwrap_or_default());
        }
    }

    pub fn receive(&mut self, entry: &Entry, planted: Option<Planted>) {
        self.entry.ended.extend(&entry.ended);
        for (incarnation, theirs) in &entry.counters {
            let counter = self.entry.counters.entry(*incarnation).or_default();
            if self.is_old {
                counter.old.merge(theirs.export(), self.origin, self.floors.entry(*incarnation).or_default());
            } else {
                counter.merge(theirs.clone(), planted);
            }
        }
        self.entry.counters.retain(|incarnation, _| !self.entry.ended.contains(incarnation));
    }

    /// A delete, or the owner's end of an expired counter.
    pub fn delete(&mut self, planted: Option<Planted>) {
        let counters = std::mem::take(&mut self.entry.counters);
        let has_shares = |it: &Counter| !it.old.shares.is_empty() || it.has_lane_shares();
        let listed = counters.iter().filter(|(_, it)| planted != Some(Planted::TombstoneOmitsBases) || has_shares(it));
        self.entry.ended.extend(listed.map(|(incarnation, _)| incarnation).chain(counters.keys().next_back()));
    }

    /// The entry expires, or is evicted, and leaves no trace.
    pub fn drop_entry(&mut self) {
        (self.entry, self.open) = (Entry::default(), None);
        self.floors.clear();
    }
}
