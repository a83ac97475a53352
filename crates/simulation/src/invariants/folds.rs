//! Works out what each segment has counted, although folds move amounts from one share into another.

use std::collections::{BTreeMap, BTreeSet};

use kv_store::record::{Body, Incarnation, Share, State};
use kv_store::store::{Epoch, compactions_of, is_end_marker, latest_share};

/// By origin: what folds have taken out of its share, less what they have put in.
type Moved = BTreeMap<u64, i64>;

/// What was moved before each epoch. The checks see the records of a fold before the fold ends.
#[derive(Default)]
pub struct Folds(BTreeMap<(Incarnation, Epoch), Moved>);

impl Folds {
    /// The shares that `state` would have without any fold. They add up to its total.
    pub fn undo(&mut self, state: Option<&State>) -> Vec<Share> {
        let Some(State { body: Body::Counter(records), .. }) = state else { return Vec::new() };
        let shares = records.iter().filter(|share| !share.is_compaction() && !is_end_marker(share));
        let incarnations: BTreeSet<Incarnation> = shares.map(|share| share.incarnation).collect();
        incarnations.into_iter().flat_map(|incarnation| self.undo_in(records, incarnation)).collect()
    }

    fn undo_in(&mut self, records: &[Share], incarnation: Incarnation) -> Vec<Share> {
        let mut counted = match Epoch::of(records, incarnation) {
            Epoch::FIRST => Moved::new(),
            epoch => self.0.get(&(incarnation, epoch)).expect("an epoch follows from records").clone(),
        };
        for record in compactions_of(records, incarnation) {
            *counted.entry(record.incarnation.origin).or_default() -= record.amount;
        }
        if let Some(next) = Epoch::after(records, incarnation) {
            let mut moved = counted.clone();
            compactions_of(records, incarnation).for_each(|it| *moved.entry(it.origin).or_default() += it.amount);
            self.0.insert((incarnation, next), moved);
        }
        let origins: BTreeSet<u64> = records.iter().map(|share| share.origin).collect();
        for share in origins.into_iter().filter_map(|origin| latest_share(records, origin, incarnation)) {
            *counted.entry(share.origin).or_default() += share.amount;
        }
        counted.into_iter().map(|(origin, amount)| Share { origin, incarnation, sequence: 0, amount }).collect()
    }
}

/// `None`: it is no counter.
pub fn epoch_of(state: Option<&State>) -> Option<Epoch> {
    let Some(State { body: Body::Counter(records), incarnation, .. }) = state else { return None };
    Some(Epoch::of(records, *incarnation))
}
