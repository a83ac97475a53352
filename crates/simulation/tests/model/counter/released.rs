//! One incarnation of a counter as release 0.4.0 keeps, merges and folds it.

use std::collections::{BTreeMap, BTreeSet};

/// Increment number `n` adds `4^n`, so each digit in base 4 says how often it has counted.
pub type Amount = i64;
pub type Origin = u8;
pub type Stamp = u16;

/// A cumulative amount, and when it was read. The later reading wins a join.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Reading {
    pub sequence: Stamp,
    pub amount: Amount,
}

pub fn join<K: Ord + Copy>(into: &mut BTreeMap<K, Reading>, others: &BTreeMap<K, Reading>) {
    for (name, other) in others {
        let known = into.entry(*name).or_insert(*other);
        if known.sequence < other.sequence {
            *known = *other;
        }
    }
}

/// By the origin of a share, and the origin that has absorbed it.
type Compactions = BTreeMap<(Origin, Origin), Reading>;

#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Epoch {
    pub number: u8,
    /// Stands for the checksum of the records whose removal began this epoch.
    removed: Compactions,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct OldCounter {
    pub epoch: Epoch,
    pub shares: BTreeMap<Origin, Reading>,
    compactions: Compactions,
}

impl OldCounter {
    fn absorbed(&self, origin: Origin) -> impl Iterator<Item = Reading> {
        self.compactions.range((origin, 0)..=(origin, Origin::MAX)).map(|(_, reading)| *reading)
    }

    /// The latest reading of `origin`, in its share or in a compaction record.
    pub fn latest(&self, origin: Origin) -> Option<Reading> {
        self.absorbed(origin).chain(self.shares.get(&origin).copied()).max_by_key(|it| it.sequence)
    }

    /// The shares without what other shares have absorbed of them.
    fn reduced(&self) -> BTreeMap<Origin, Reading> {
        let origins: BTreeSet<Origin> =
            self.compactions.keys().map(|it| it.0).chain(self.shares.keys().copied()).collect();
        let reduce = |origin: Origin| {
            let latest = self.latest(origin)?;
            let amount = latest.amount - self.absorbed(origin).map(|it| it.amount).sum::<Amount>();
            (amount != 0 || self.shares.contains_key(&origin)).then_some((origin, Reading { amount, ..latest }))
        };
        origins.into_iter().filter_map(reduce).collect()
    }

    pub fn total(&self) -> Amount {
        self.reduced().values().map(|it| it.amount).sum()
    }

    pub fn count(&mut self, origin: Origin, sequence: Stamp, amount: Amount) {
        let amount = amount + self.latest(origin).map_or(0, |it| it.amount);
        self.shares.insert(origin, Reading { sequence, amount });
    }

    /// Joins the records of `other`, which has the same epoch.
    pub fn join(&mut self, other: &Self) {
        join(&mut self.compactions, &other.compactions);
        join(&mut self.shares, &other.shares);
        self.drop_absorbed();
    }

    pub fn drop_absorbed(&mut self) {
        for ((origin, _), record) in &self.compactions {
            self.shares.retain(|other, share| other != origin || share.sequence > record.sequence);
        }
    }

    pub fn begin_fold(&mut self, me: Origin, sequence: Stamp) {
        if self.compactions.is_empty() && self.shares.keys().any(|origin| *origin != me) {
            let amount = self.total();
            self.shares.remove(&me);
            self.compactions = self.shares.iter().map(|(origin, share)| ((*origin, me), *share)).collect();
            self.shares = [(me, Reading { sequence, amount })].into();
        }
    }

    fn next_epoch(&self) -> Epoch {
        Epoch { number: self.epoch.number + 1, removed: self.compactions.clone() }
    }

    pub fn end_fold(&mut self) {
        if !self.compactions.is_empty() {
            *self = Self { epoch: self.next_epoch(), shares: self.reduced(), compactions: BTreeMap::new() };
        }
    }

    /// Merges on the host `me`. `floor` is the last reading of its share that another host has shown to have.
    pub fn merge(&mut self, mut theirs: Self, me: Origin, floor: &mut Reading) {
        let has_other_epoch = self.epoch != theirs.epoch;
        if !theirs.compactions.is_empty() && theirs.next_epoch() == self.epoch {
            theirs.end_fold();
            return self.join(&theirs);
        }
        let known = theirs.latest(me).unwrap_or_default();
        if !self.compactions.is_empty() && self.next_epoch() == theirs.epoch {
            self.end_fold();
        } else if self.epoch < theirs.epoch {
            // This host has missed a fold. It takes their shares, and adds what lies above its floor.
            let own = self.latest(me).filter(|own| own.sequence > floor.sequence);
            *self = theirs.clone();
            own.inspect(|own| self.count(me, own.sequence, own.amount - floor.amount));
        } else if has_other_epoch {
            return;
        }
        self.join(&theirs);
        if has_other_epoch || floor.sequence < known.sequence {
            *floor = known;
        }
    }
}
