//! The steps of a fold. None changes a total, and a fold may stop after any of them.
//!
//! 1. The owner adds the other shares to its own, and leaves a compaction record for each: [`Store::begin_fold`].
//! 2. Every other host stores that state: [`Store::take_fold`].
//! 3. The owner removes the records, and so begins the next epoch: [`Store::end_fold`].

use std::sync::atomic::Ordering::Relaxed;

use super::records::{Epoch, checksum_of, compaction_record, compactions_of, counts_in, floor_at, latest_share};
use crate::error::Refusal;
use crate::placement;
use crate::record::{Body, Incarnation, Key, KeyBuf, KeyState, Share, Stamp, State, Term};
use crate::store::copies::merge::adopt_own;
use crate::store::memory::item::{Content, Form, Item, SHARES_MAX};
use crate::store::memory::layout::Meta;
use crate::store::memory::room::Room;
use crate::store::memory::shard::Locked;
use crate::store::{Fail, Store, StoreCore};

/// A rate limit that ends within so many milliseconds is not worth a fold, and so needs no floor.
const SHORT_LIMIT_MS: u64 = 3_600_000;

/// About so many entries does one step of a search look at.
const ENTRIES_PER_STEP: usize = 2_048;

/// How much a counter needs a fold.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Urgency {
    /// It has more than one share.
    Normal,
    /// It has half of the records that an entry can hold.
    Crowded,
}

/// Whether the counter `key`, with this time to live, is ever folded.
#[inline]
pub(crate) fn is_lasting(key: Key<'_>, ttl_ms: Option<u64>) -> bool {
    !key.is_limit() || ttl_ms.is_none_or(|ttl_ms| ttl_ms > SHORT_LIMIT_MS)
}

/// What hosts must agree on: the epoch of a counter, and the whole checksum of its compaction records.
fn progress(state: &State) -> Option<(Incarnation, Epoch, Option<u64>)> {
    let Body::Counter(records) = &state.body else { return None };
    Some((state.incarnation, Epoch::of(records, state.incarnation), checksum_of(records, state.incarnation)))
}

impl Item {
    /// Adds the other shares of the incarnation to the own one. `None` (nothing changed): the sum overflows.
    fn absorb(&mut self, me: u64, now: Stamp) -> Option<()> {
        let incarnation = self.incarnation;
        let others = self.shares.iter().filter(|share| counts_in(share, incarnation));
        let sum: i128 = others.map(|share| i128::from(share.amount)).sum();
        self.own = i64::try_from(sum + i128::from(self.own)).ok()?;
        self.flags |= Meta::OWN;
        let absorbed = self.shares.extract_if(.., |share| counts_in(share, incarnation));
        self.compactions.extend(absorbed.map(|share: Share| compaction_record(&share, me, now)));
        Some(())
    }
}

impl StoreCore {
    /// `None`: the item needs no fold. An idle counter keeps the single share of a former owner.
    fn urgency(&self, key: Key<'_>, item: &Item) -> Option<Urgency> {
        let shares = item.shares.iter().filter(|share| counts_in(share, item.incarnation)).count();
        let records = compactions_of(&item.compactions, item.incarnation).count();
        if item.form != Form::Counter || shares + records + usize::from(item.has(Meta::OWN)) <= 1 {
            return None;
        }
        let now_ms = self.clock.now_ms();
        let ttl_ms = (item.expires_at != 0).then(|| item.expires_at.saturating_sub(now_ms));
        if !item.is_live(now_ms) || !is_lasting(key, ttl_ms) {
            return None;
        }
        Some(if shares + records < SHARES_MAX / 2 { Urgency::Normal } else { Urgency::Crowded })
    }

    /// Tells the node if `item`, which is being saved, needs a fold by this host.
    pub(crate) fn note_unfolded(&self, key: Key<'_>, item: &Item) {
        let Some(urgency) = self.urgency(key, item) else { return };
        let segment = self.area.segment();
        if segment.table().holds(placement::slot(key.name)) {
            segment.annex().unfolded.fetch_or(1 << urgency as u32, Relaxed);
        }
    }
}

impl Locked<'_> {
    /// Pins and loads a counter that the owner of `term` may fold now.
    fn open_fold(&mut self, key: Key<'_>, hash: u64, term: Term) -> Option<(u32, Item)> {
        let reference = self.find(key, hash)?;
        self.pin(reference);
        let item = self.load(reference);
        let is_adopted = item.diverged.is_none() && !item.has(Meta::PENDING) && item.term <= term;
        if !is_adopted || self.inner.urgency(key, &item).is_none() {
            self.unpin();
            return None;
        }
        Some((reference, item))
    }

    fn save_fold(&mut self, key: Key<'_>, hash: u64, reference: u32, item: &Item) -> Result<Option<KeyState>, Fail> {
        self.save(key, hash, Some(reference), item, Content::Shares, None)?;
        Ok(self.copy_of(reference, item, self.inner.clock.now_ms()))
    }

    fn begin_fold(&mut self, key: Key<'_>, hash: u64, term: Term) -> Result<Option<KeyState>, Fail> {
        let Some((reference, mut item)) = self.open_fold(key, hash, term) else { return Ok(None) };
        // An earlier owner may have ended the fold of these records. With one more, they would lead to another epoch.
        let has_begun = compactions_of(&item.compactions, item.incarnation).next().is_some();
        if !has_begun && item.absorb(self.inner.origin(), self.inner.hlc()).is_none() {
            self.unpin();
            return Ok(None);
        }
        // No copy that misses this fold may have a higher term.
        if std::mem::replace(&mut item.term, term) != term {
            item.flags |= Meta::DIRTY;
        }
        self.save_fold(key, hash, reference, &item)
    }

    fn end_fold(&mut self, agreed: &KeyState, hash: u64) -> Result<Option<KeyState>, Fail> {
        let key = agreed.key.as_key();
        let Some((incarnation, epoch, checksum)) = progress(&agreed.state) else { return Ok(None) };
        let Some((reference, mut item)) = self.open_fold(key, hash, agreed.state.term) else { return Ok(None) };
        let records = &item.compactions;
        let is_agreed = (Epoch::of(records, incarnation), checksum_of(records, incarnation)) == (epoch, checksum);
        let Some(next) = Epoch::after(records, incarnation).filter(|_| is_agreed) else {
            self.unpin();
            return Ok(None);
        };
        item.list_own(self.inner.origin(), self.inner.hlc().to_bits());
        item.advance(incarnation, next);
        adopt_own(&mut item, self.inner.origin());
        item.flags |= Meta::DIRTY;
        self.save_fold(key, hash, reference, &item)
    }
}

impl Store {
    /// The highest urgency among the counters of this host's slots that were written since the last call.
    pub fn take_urgency(&self) -> Option<Urgency> {
        let bits = self.segment().annex().unfolded.swap(0, Relaxed);
        [Urgency::Crowded, Urgency::Normal].into_iter().find(|urgency| bits & 1 << *urgency as u32 != 0)
    }

    /// Some counters of this host's slots with at least this urgency, and the next cursor; the first is 0. Errors: Busy,
    /// Damaged.
    pub fn unfolded(&self, cursor: usize, least: Urgency) -> Result<(Vec<KeyBuf>, Option<usize>), Refusal> {
        let mut keys = Vec::new();
        let mut bytes = Vec::new();
        let mut seen = 0;
        for group in self.inner.area.groups_from(cursor) {
            if seen >= ENTRIES_PER_STEP {
                return Ok((keys, Some(group)));
            }
            let locked = self.inner.lock_group(group)?;
            for found in locked.group(group) {
                seen += 1;
                let entry = self.inner.area.checked_entry(found.reference);
                let has_several = entry.chain() != 0 || entry.meta().has(Meta::OWN | Meta::SHARES);
                if !has_several || !entry.meta().has(Meta::LIVE | Meta::COUNTER) {
                    continue;
                }
                let (key, _) = locked.key_of(found.reference, &mut bytes);
                let is_held = self.segment().table().holds(placement::slot(key.name));
                if is_held && self.inner.urgency(key, &locked.load(found.reference)) >= Some(least) {
                    keys.push(KeyBuf::new(key));
                }
            }
        }
        Ok((keys, None))
    }

    /// Moves the floor of the own share to its amount in `sent`, a hinted handoff without an answer. The owner may have
    /// it, so after a missed fold it must not count again. Errors: Busy, Damaged, MemoryFull.
    pub fn presume_delivered(&self, sent: &KeyState) -> Result<(), Refusal> {
        let Body::Counter(records) = &sent.state.body else { return Ok(()) };
        let Some(share) = latest_share(records, self.inner.origin(), sent.state.incarnation) else { return Ok(()) };
        let key = sent.key.as_key();
        let hash = self.inner.area.hash(key);
        self.run(hash, |locked| {
            let Some(reference) = locked.find(key, hash) else { return Ok(()) };
            locked.pin(reference);
            let mut item = locked.load(reference);
            let floor = floor_at(&item.compactions, share.origin, share.incarnation);
            let Some(at) = floor.filter(|_| item.is_aligned_with(records)) else { return Ok(()) };
            item.compactions[at].amount = share.amount;
            locked.save(key, hash, Some(reference), &item, Content::Shares, None).map(drop)
        })
    }

    /// Step 1, as the authority in `term`. Returns the state for the other hosts. `None`: the key cannot be folded now.
    pub fn begin_fold(&self, key: Key<'_>, term: Term) -> Option<KeyState> {
        let hash = self.inner.area.hash(key);
        self.attempt_for(hash, Room::Copy, |locked| locked.begin_fold(key, hash, term)).ok()?
    }

    /// Step 2: merges the owner's `copy` if the key has an entry. Returns this host's state as an objection if it then
    /// has other records. Errors: Busy, Damaged.
    pub fn take_fold(&self, copy: &KeyState) -> Result<Option<State>, Refusal> {
        if self.state_up_to(copy.key.as_key(), 0)?.is_none() {
            return Ok(None);
        }
        self.apply_copy(copy, true);
        let objects = |state: &State| progress(state) != progress(&copy.state) || state.term > copy.state.term;
        Ok(self.state_up_to(copy.key.as_key(), 0)?.filter(objects))
    }

    /// Step 3, if no host has objected to the state of step 1. Returns the new state. `None`: the fold must begin again.
    pub fn end_fold(&self, agreed: &KeyState) -> Option<KeyState> {
        let hash = self.inner.area.hash(agreed.key.as_key());
        self.attempt_for(hash, Room::Copy, |locked| locked.end_fold(agreed, hash)).ok()?
    }
}
