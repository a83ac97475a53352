//! Works out what was counted in each share, although folds move amounts into a base.

use std::collections::BTreeMap;

use kv_store::record::{Incarnation, Name, Share, State};

/// The shares that each base has taken in.
#[derive(Default)]
pub struct Folds(BTreeMap<(Incarnation, Name), BTreeMap<Name, Share>>);

impl Folds {
    /// The shares that `state` would have without any fold. They add up to its total. A new base has the highest of the
    /// `known` readings that it covers, so what it has beyond them shows as counted in the base.
    pub fn undo<'a>(&mut self, state: Option<&State>, known: impl Iterator<Item = &'a Share> + Clone) -> Vec<Share> {
        let mut shares = Vec::new();
        for share in state.and_then(State::counted).into_iter().flat_map(|it| it.iter()) {
            let Some(marks) = share.watermarks() else {
                shares.push(*share);
                continue;
            };
            let taken = self.0.entry((share.incarnation, share.name)).or_insert_with(|| {
                let is_covered = |it: &&Share| it.incarnation == share.incarnation && marks.cover(it.name);
                let mut covered: Vec<&Share> = known.clone().filter(is_covered).collect();
                covered.sort_by_key(|it| it.amount);
                covered.into_iter().map(|it| (it.name, *it)).collect()
            });
            shares.push(Share { amount: share.amount - taken.values().map(|it| it.amount).sum::<i64>(), ..*share });
            shares.extend(taken.values());
        }
        // What an owner has counted in the step of its fold shows in the base, although a reply may have it in the old share.
        for ((incarnation, base), taken) in &self.0 {
            for share in shares.iter_mut().filter(|it| it.incarnation == *incarnation) {
                let is_folders = |it: &&Share| base.is_of(it.name.to_word());
                share.amount =
                    taken.get(&share.name).filter(is_folders).map_or(share.amount, |it| it.amount.min(share.amount));
            }
        }
        shares
    }
}
