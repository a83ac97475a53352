//! One incarnation of a counter that cannot count twice.
//!
//! A share is named by its writer and the stamp at which it was opened. A base contains only shares that were opened up
//! to its watermark, and such a share never counts beside it. No amount ever gets a second name.
//!
//! The shares of release 0.4.0 have no such stamp. They stay in an *old part*, which no base takes in. So a new host
//! never begins an epoch, and an old host never adds what lies above its floor a second time.

use std::collections::BTreeMap;

use super::Planted;
use super::released::{Amount, OldCounter, Origin, Reading, Stamp, join};

/// The lane of the shares that were counted under a lease.
pub const LEASED: usize = 0;
/// The lane of the other shares. It has a base of its own, so a fold of the first lane does not cover an absent host's.
pub const CUT_OFF: usize = 1;

/// By lane: the origin of its *summary*, the one share as which an old host sees the whole lane.
const SUMMARIES: [Origin; 2] = [100, 101];

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Name {
    pub opened: Stamp,
    pub writer: Origin,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Lane {
    /// Its sequence is the watermark.
    pub base: Reading,
    pub shares: BTreeMap<Name, Reading>,
}

impl Lane {
    /// The whole lane as a base. No share was opened after its last reading, so that is a valid watermark.
    pub fn summary(&self) -> Option<Reading> {
        let add = |sum: Reading, it: &Reading| Reading {
            sequence: sum.sequence.max(it.sequence),
            amount: sum.amount + it.amount,
        };
        Some(self.shares.values().fold(self.base, add)).filter(|it| it.sequence != 0)
    }

    fn merge(&mut self, other: &Self, planted: Option<Planted>) {
        self.base = self.base.max(other.base);
        join(&mut self.shares, &other.shares);
        self.shares.retain(|name, _| name.opened > self.base.sequence || planted == Some(Planted::CoveredSharesStay));
    }

    pub fn fold(&mut self, watermark: Stamp) {
        let covered: Vec<Name> = self.shares.keys().copied().filter(|name| name.opened <= watermark).collect();
        for name in covered {
            let amount = self.base.amount + self.shares.remove(&name).expect("a listed share").amount;
            self.base = Reading { sequence: watermark, amount };
        }
    }
}

/// On an old host the lanes are empty, and the old part has their summaries.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Counter {
    pub old: OldCounter,
    pub lanes: [Lane; 2],
}

impl Counter {
    /// What an old host gets.
    pub fn export(&self) -> OldCounter {
        let mut old = self.old.clone();
        old.shares
            .extend(SUMMARIES.into_iter().zip(&self.lanes).filter_map(|(origin, it)| Some((origin, it.summary()?))));
        old.drop_absorbed();
        old
    }

    pub fn has_lane_shares(&self) -> bool {
        self.lanes.iter().any(|lane| !lane.shares.is_empty())
    }

    pub fn total(&self) -> Amount {
        self.export().total()
    }

    /// Takes the summaries of an old host for bases.
    pub fn import(mut self) -> Self {
        for (origin, lane) in SUMMARIES.into_iter().zip(&mut self.lanes) {
            lane.merge(&Lane { base: self.old.latest(origin).unwrap_or_default(), ..Lane::default() }, None);
            self.old.shares.remove(&origin);
        }
        self
    }

    /// Merges on a new host. A fold by old hosts takes the summaries in, so the lanes end with their epoch.
    pub fn merge(&mut self, theirs: Self, planted: Option<Planted>) {
        let theirs = theirs.import();
        if self.old.epoch == theirs.old.epoch || planted == Some(Planted::LanesOutliveTheirEpoch) {
            self.lanes.iter_mut().zip(&theirs.lanes).for_each(|(lane, other)| lane.merge(other, planted));
        } else if self.old.epoch < theirs.old.epoch {
            self.lanes = theirs.lanes;
        }
        if self.old.epoch == theirs.old.epoch {
            self.old.join(&theirs.old);
        } else if self.old.epoch < theirs.old.epoch {
            self.old = theirs.old;
        }
    }

    /// See [`Planted::BaseTakesOldShares`].
    pub fn fold_into_new_epoch(&mut self, watermark: Stamp) {
        let (number, amount) = (self.old.epoch.number + 1, self.total());
        *self = Self::default();
        self.old.epoch.number = number;
        self.lanes[LEASED].base = Reading { sequence: watermark, amount };
    }
}
