//! Brings two states of a counter into one epoch, so that their shares can join.
//!
//! web2 has folded web1's 500 into its own share, and removed the record. A late copy still has web1's 500. A join would
//! count them twice.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering::Relaxed;

use super::records::{Epoch, compactions_of, counts_in, floor_at, is_about, is_floor, latest_share};
use super::resumed::is_new;
use crate::placement;
use crate::record::{Body, Incarnation, KeyState, Share, State};
use crate::store::Fail;
use crate::store::copies::merge::{adopt_own, read};
use crate::store::memory::item::{Content, Form, Item};
use crate::store::memory::layout::Meta;
use crate::store::memory::shard::Locked;

// The functions of this module need the own share among the others.
impl Item {
    /// Moves the own share to `shares`. [`adopt_own`] moves it back.
    pub(super) fn list_own(&mut self, origin: u64, sequence: u64) {
        if self.has(Meta::OWN) {
            let amount = std::mem::take(&mut self.own);
            self.shares.push(Share { origin, incarnation: self.incarnation, sequence, amount });
            self.flags &= !Meta::OWN;
        }
    }

    /// Begins the epoch `next`: takes the amount of each compaction record out of the share that it came from, and
    /// removes the record. The total stays, and every host comes to the same amounts.
    pub(super) fn advance(&mut self, incarnation: Incarnation, next: Epoch) {
        let records: Vec<Share> = compactions_of(&self.compactions, incarnation).copied().collect();
        for origin in records.iter().map(|record| record.origin).collect::<BTreeSet<u64>>() {
            let of_origin = records.iter().filter(|record| record.origin == origin);
            let absorbed = of_origin.fold(0_i64, |sum, record| sum.wrapping_add(record.amount));
            let reduce = |share: Share| Share { amount: share.amount.wrapping_sub(absorbed), ..share };
            match self.shares.iter_mut().find(|share| share.origin == origin && counts_in(share, incarnation)) {
                Some(share) => *share = reduce(*share),
                None => {
                    // Something is left only if two owners have absorbed the share.
                    let rest = latest_share(&records, origin, incarnation).map(reduce);
                    self.shares.extend(rest.filter(|share| share.amount != 0));
                }
            }
        }
        self.compactions.retain(|record| is_floor(record) || !is_about(record, incarnation));
        self.compactions.extend(next.record(incarnation));
    }

    /// Whether the epoch of `other` has begun with the removal of this item's records.
    fn leads_to(&self, other: &Self, incarnation: Incarnation) -> bool {
        Epoch::after(&self.compactions, incarnation) == Some(Epoch::of(&other.compactions, incarnation))
    }

    /// Follows `ahead` into the epoch that this item [leads to](Self::leads_to).
    fn catch_up(&mut self, ahead: &Self, incarnation: Incarnation) {
        let theirs = ahead.sent_records();
        self.advance(incarnation, Epoch::of(&theirs, incarnation));
        self.move_floors(incarnation, &theirs);
    }

    /// Drops the empty shares that the owner's state lacks. They are what is left of shares that this host had with the
    /// folded amount and a later sequence. An owner keeps its empty shares, because they outrank late copies.
    fn drop_empty_shares(&mut self, owners: &Self) {
        let is_listed = |share: &Share| latest_share(&owners.shares, share.origin, share.incarnation).is_some();
        self.shares.retain(|share| share.amount != 0 || !counts_in(share, owners.incarnation) || is_listed(share));
    }

    /// Takes the shares of `current`, because this item has missed a fold. It keeps what lies above a floor, and the
    /// shares that were read since a [resumption](super::resumed).
    fn start_over(&mut self, current: &Self, incarnation: Incarnation) {
        let resumed_at = current.resumption_of(self, incarnation);
        let theirs = current.sent_records();
        let outdated: Vec<Share> = self.shares.extract_if(.., |share| counts_in(share, incarnation)).collect();
        self.shares.extend(theirs.iter().filter(|share| counts_in(share, incarnation)));
        self.compactions.retain(|record| is_floor(record) || !is_about(record, incarnation));
        self.compactions.extend(theirs.iter().filter(|it| it.is_compaction() && is_about(it, incarnation)));
        for share in outdated {
            let known = latest_share(&theirs, share.origin, incarnation);
            if known.is_some_and(|known| known.sequence >= share.sequence) {
                continue;
            }
            let amount = if resumed_at.is_some_and(|at| is_new(&share, known, at)) {
                share.amount
            } else if let Some(at) = floor_at(&self.compactions, share.origin, incarnation) {
                let undelivered = share.amount.wrapping_sub(self.compactions[at].amount);
                known.map_or(0, |known| known.amount).wrapping_add(undelivered)
            } else {
                continue;
            };
            self.shares.retain(|other| Some(*other) != known);
            self.shares.push(Share { amount, ..share });
        }
        self.move_floors(incarnation, &theirs);
    }

    /// Whether its shares of `incarnation` can count. A tombstone's do if its delete yields.
    fn has_amounts_of(&self, incarnation: Incarnation) -> bool {
        match self.form {
            Form::Counter => self.incarnations().any(|it| it == incarnation),
            Form::Tombstone => self.incarnation == incarnation,
            Form::Bytes(_) | Form::Placeholder(_) => false,
        }
    }

    /// The incarnations whose epoch is another one among the records `theirs`.
    fn other_epochs(&self, theirs: &[Share]) -> impl Iterator<Item = Incarnation> {
        self.incarnations().filter(|it| Epoch::of(&self.compactions, *it) != Epoch::of(theirs, *it))
    }

    /// Whether the amounts among the records `theirs` compare with this item's.
    pub(crate) fn is_aligned_with(&self, theirs: &[Share]) -> bool {
        let is_theirs = |incarnation| theirs.iter().any(|share| counts_in(share, incarnation));
        !self.other_epochs(theirs).any(is_theirs)
    }
}

/// Whether `one` has missed a fold of `other`, if neither leads to the other.
///
/// The term comes first. Long after a start from older snapshots, a host can return with a later epoch than the
/// cluster's, and must not undo what that has counted since. A tombstone may have had no room for its epoch.
fn is_outdated(one: &Item, other: &Item, incarnation: Incarnation) -> bool {
    let are_counters = one.form == Form::Counter && other.form == Form::Counter;
    let rank = |item: &Item| (are_counters.then_some(item.term), Epoch::of(&item.compactions, incarnation));
    rank(one) < rank(other)
}

/// Gives each incarnation that both items have the same epoch in both. Returns whether `one` has missed a fold.
pub(crate) fn align(one: &mut Item, other: &mut Item) -> bool {
    let mut has_missed = false;
    for incarnation in one.other_epochs(&other.compactions).collect::<BTreeSet<_>>() {
        if !one.has_amounts_of(incarnation) || !other.has_amounts_of(incarnation) {
            continue;
        }
        if one.leads_to(other, incarnation) {
            one.catch_up(other, incarnation);
        } else if other.leads_to(one, incarnation) {
            other.catch_up(one, incarnation);
        } else if one.resumption_of(other, incarnation).is_some() {
            other.start_over(one, incarnation);
        } else if other.resumption_of(one, incarnation).is_some() {
            one.start_over(other, incarnation);
        } else if is_outdated(one, other, incarnation) {
            one.start_over(other, incarnation);
            has_missed = true;
        } else {
            other.start_over(one, incarnation);
        }
    }
    has_missed
}

impl Locked<'_> {
    /// Aligns the entry at `found` and `copy`, before they merge. Returns the copy to merge in its place, if any. No
    /// entry may be pinned. Errors (nothing changed): those of a save.
    pub(crate) fn align(&mut self, copy: &KeyState, hash: u64, found: Option<u32>) -> Result<Option<KeyState>, Fail> {
        let (Body::Counter(records) | Body::Tombstone(records)) = &copy.state.body else { return Ok(None) };
        let Some(reference) = found else { return Ok(None) };
        // A tombstone without shares has no epoch.
        if records.is_empty() || self.load(reference).other_epochs(records).next().is_none() {
            return Ok(None);
        }
        self.pin(reference);
        let mut local = self.load(reference);
        let is_delivering = local.has(Meta::OWN) && local.has(Meta::PENDING);
        let floor = floor_at(&local.compactions, self.inner.origin(), local.incarnation);
        let below_floor = floor.map_or(local.own, |at| local.compactions[at].amount);
        local.list_own(self.inner.origin(), self.inner.hlc().to_bits());
        let before = local.clone();
        let mut received = read(&copy.state);
        let is_ahead = self.inner.note_resumption(&mut local, &received);
        let has_missed = align(&mut local, &mut received);
        if local == before && !is_ahead {
            self.unpin();
        } else {
            if self.area.segment().table().holds(placement::slot(copy.key.as_key().name)) {
                local.flags |= Meta::DIRTY;
            } else if received.term >= local.term && !is_ahead {
                local.drop_empty_shares(&received);
            }
            adopt_own(&mut local, self.inner.origin());
            if is_delivering || is_ahead {
                // The owner may have ignored the share in its old epoch. Hinted handoff needs an own share, even of 0.
                local.flags |= Meta::OWN | Meta::PENDING | Meta::DIRTY;
            }
            self.save(copy.key.as_key(), hash, found, &local, Content::Shares, None)?;
            // A provisional owner may have had the only copy of another host's share.
            let may_have_lost = below_floor != 0 || self.inner.is_provisional(copy.key.as_key());
            self.area.segment().annex().missed_folds.fetch_add(u64::from(has_missed && may_have_lost), Relaxed);
        }
        let body = if copy.state.is_tombstone() { Body::Tombstone } else { Body::Counter };
        let state = State { body: body(received.sent_records()), ..copy.state };
        Ok(Some(KeyState { key: copy.key.clone(), state }))
    }
}
