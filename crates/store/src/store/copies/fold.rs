//! The steps of a fold. None changes a total, and a fold may stop after any of them. See `docs/design/folding.md`.
//!
//! 1. The owner chooses the watermarks: [`Store::begin_fold`].
//! 2. Every other host closes the share that they cover, and sends what the owner lacks: [`Store::seal`].
//! 3. The owner replaces the covered shares with a base: [`Store::end_fold`].

use std::sync::atomic::Ordering::Relaxed;

use crate::error::Refusal;
use crate::record::{Body, Key, KeyBuf, KeyState, Restraint, Round, Share, State, Watermarks, round_of};
use crate::store::Store;
use crate::store::memory::buckets::Buckets;
use crate::store::memory::item::{Item, is_lasting};
use crate::store::memory::layout::{EntryRef, Meta};
use crate::store::memory::room::Room;

/// About so many entries does one step of a search look at.
const ENTRIES_PER_STEP: usize = 2_048;

/// A mixed cluster does not fold. So from this many shares on, [`Store::close_delivered`] makes a counter no larger.
const CLOSED_MAX: usize = 100;

/// A fold that has begun.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Fold {
    /// The owner's state before it.
    pub copy: KeyState,
    /// What it covers.
    pub marks: Watermarks,
}

impl Store {
    /// Whether a counter of this host's slots has got another share since the last call.
    pub fn take_unfolded(&self) -> bool {
        self.annex().unfolded.swap(0, Relaxed) != 0
    }

    /// Some counters of this host's slots that can be folded now or soon, and the next cursor; the first is 0. Errors:
    /// Busy, Damaged.
    pub fn unfolded(&self, cursor: usize, restraint: Restraint) -> Result<(Vec<KeyBuf>, Option<usize>), Refusal> {
        let mut keys = Vec::new();
        let mut bytes = Vec::new();
        let now_ms = self.now_ms();
        let next = self.walk_groups(Buckets::Used, cursor, ENTRIES_PER_STEP, |locked, _, entries| {
            for found in entries.iter().filter(|it| locked.area.checked_entry(it.reference).may_have_several_shares()) {
                let (key, _) = locked.key_of(found.reference, &mut bytes);
                let is_due = |item: Item| {
                    item.is_live(now_ms)
                        && is_lasting(key.is_limit(), item.ttl_ms(now_ms))
                        && item.shares.plan_fold(item.incarnation, Round::MAX, restraint).is_some()
                };
                if self.table().holds(key.slot()) && is_due(locked.load(found.reference)) {
                    keys.push(KeyBuf::new(key));
                }
            }
        })?;
        Ok((keys, next))
    }

    /// Step 1. It changes nothing. `None`: the key cannot be folded now.
    pub fn begin_fold(&self, key: KeyBuf, restraint: Restraint) -> Option<Fold> {
        let state = self.head_of(key.as_key()).filter(|_| !self.is_pending(key.as_key()))?;
        let round = state.counted()?.round_at(state.incarnation, self.inner.hlc());
        let marks = state.counted()?.plan_fold(state.incarnation, round, restraint)?;
        Some(Fold { copy: KeyState { key, state }, marks })
    }

    /// Step 2. Afterwards this host counts in no share that the fold covers. Returns its state if that has a covered
    /// reading which the owner lacks. Errors: Busy, also if this host's clock is too far behind; Damaged; MemoryFull.
    pub fn seal(&self, Fold { copy, marks }: &Fold) -> Result<Option<State>, Refusal> {
        let key = copy.key.as_key();
        let incarnation = copy.state.incarnation;
        let Some(theirs) = copy.state.counted() else { return Ok(None) };
        if self.state_up_to(key, 0)?.is_some() {
            self.apply_copy(copy, true);
        }
        if theirs.round_at(incarnation, self.inner.hlc()) <= marks.owner {
            return Err(Refusal::Busy);
        }
        let is_covered = |share: &Share| share.incarnation == incarnation && marks.cover(share.name);
        self.edit_shares(key, |item| {
            let covered = item.shares.filtered(is_covered);
            item.shares.confirm(&covered.list);
            if covered.open_share().is_some() {
                item.shares.close(|| self.inner.hlc());
            }
        })?;
        // Even with the owner's amount: a third host may have a reading from in between.
        let is_later = |share: &Share| theirs.find(share).is_some_and(|it| it.read_at < share.read_at);
        let is_ahead = |share: &Share| is_covered(share) && (theirs.lacks(share) || is_later(share));
        Ok(self.state_up_to(key, 0)?.filter(|state| state.body.shares().iter().any(is_ahead)))
    }

    /// Step 3, with the `sealed` shares of the other hosts. Returns whether the counter was folded.
    pub fn end_fold(&self, Fold { copy, marks }: &Fold, sealed: &[Share]) -> bool {
        let incarnation = copy.state.incarnation;
        let mut is_folded = false;
        let saved = self.edit_shares(copy.key.as_key(), |item| {
            is_folded = item.is_counter() && item.incarnation == incarnation && !item.is_pending();
            if is_folded {
                item.shares.join(sealed.iter().filter(|share| share.incarnation == incarnation));
                item.flags |= Meta::DIRTY;
                is_folded = item.shares.fold(incarnation, *marks, self.origin(), self.inner.hlc()).is_some();
            }
        });
        is_folded && saved.is_ok()
    }

    /// Notes that a quorum has this reading. Errors (the report of a loss may then be too high): Busy, Damaged, MemoryFull.
    pub fn confirm_share(&self, key: Key<'_>, share: Share) -> Result<(), Refusal> {
        let confirm = |entry: EntryRef<'_>| entry.confirm_inline(self.origin(), &share);
        let inline = self.run_on(key, Room::Own, |locked| Ok(locked.entry().and_then(confirm)))?;
        inline.map_or_else(|| self.edit_shares(key, |item| item.shares.confirm(&[share])), Ok)
    }

    /// Notes that the cluster may have this `reading` of an owner's share. With decrements it can be farther from the
    /// share's amount than the confirmed one, and then sizes the report of a loss. Errors: those of [`Self::confirm_share`].
    pub fn doubt_share(&self, key: Key<'_>, reading: Share) -> Result<(), Refusal> {
        // A confirmed amount of 0 says that no other host has had the share.
        let is_farther = |share: &&mut Share| {
            share.is_same(&reading)
                && reading.amount != 0
                && share.amount.abs_diff(reading.amount) > share.unconfirmed()
        };
        self.edit_shares(key, |item| {
            let shares = item.shares.list.iter_mut().filter(|it| !it.name.is_detached());
            shares.filter(is_farther).for_each(|share| share.confirmed = reading.amount);
        })
    }

    /// Closes this host's detached share if the cluster has a part of it. A fold by release 0.4.0 covers that share, so
    /// the increments that it got during a later cut would be lost. In a busy shard or a full memory it stays open.
    pub fn close_delivered(&self, key: Key<'_>) {
        // The next share gets a later round. A fold by that release does not cover a round that is still to come.
        let has_begun = |share: &Share| share.name.opening().is_some_and(|it| it.round <= round_of(self.inner.time()));
        let is_delivered = |share: &Share| share.name.is_detached() && share.confirmed != 0 && has_begun(share);
        let _ = self.edit_shares(key, |item| {
            if item.shares.open_share().is_some_and(is_delivered) && item.shares.list.len() < CLOSED_MAX {
                item.shares.close(|| self.inner.hlc());
            }
        });
    }

    /// Gives `copy` the confirmed amounts of this host, so that its receiver can report a loss. In a busy shard it stays.
    pub fn add_confirmed(&self, copy: &mut KeyState) {
        let Body::Counter(shares) = &mut copy.state.body else { return };
        let _ = self.edit_shares(copy.key.as_key(), |item| {
            let is_tracked = item.is_tracked(copy.key.as_key(), self.now_ms());
            for share in shares.list.iter_mut().filter(|it| is_tracked || it.name.is_detached()) {
                let own = item.shares.find(share).filter(|it| it.unconfirmed() != 0);
                share.confirmed = own.map_or(share.amount, |it| it.confirmed);
            }
        });
    }

    /// Has `edit` change the counter or the tombstone of `key`, if it has one. Errors (nothing changed): Busy, Damaged,
    /// MemoryFull.
    pub(crate) fn edit_shares(&self, key: Key<'_>, mut edit: impl FnMut(&mut Item)) -> Result<(), Refusal> {
        self.run_on(key, Room::Copy, |locked| {
            let Some(before) = locked.pinned_item().filter(|item| !item.is_byte_value()) else { return Ok(()) };
            let mut item = before.clone();
            edit(&mut item);
            if item == before { Ok(()) } else { locked.write(&item) }
        })
    }
}
