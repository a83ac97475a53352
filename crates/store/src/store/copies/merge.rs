//! Merges two states of a key. This file gathers the facts and saves the result. Its modules decide, as pure functions:
//! they have no segment and no clock.

mod handoff;
mod states;
#[cfg(test)]
mod tests;
mod verdict;

use std::sync::atomic::Ordering;

use self::handoff::{Handoff, Ownership, has_missed};
pub use self::states::{counter_value, text_of};
pub(crate) use self::states::{ended, ends_state, read, stamp_of_end};
use self::verdict::{Decided, Facts, NeedsStamp, Verdict, content_of, in_term_of_base, join_into};
pub(super) use self::verdict::{TRANSIT_TOLERANCE_MS, item_of};
use crate::error::Refusal;
use crate::record::{Incarnation, Key, KeyState, Share, Shares, State, Term};
use crate::store::memory::item::{Content, Form, Item};
use crate::store::memory::layout::{Meta, shard_of};
use crate::store::memory::room::Room;
use crate::store::memory::shard::Locked;
use crate::store::{Applied, Fail, Joined, Store};

impl Locked<'_> {
    /// Takes a `decision` on `copy` and the pinned entry `local`.
    fn decide_merge<T>(
        &self,
        copy: &KeyState,
        local: Option<(u32, &Item)>,
        (now_ms, sender_owns): (u64, bool),
        decision: impl Fn(&Facts<'_>) -> Decided<T>,
    ) -> T {
        let (key, segment) = (copy.key.as_key(), self.area.segment());
        let mut facts = Facts {
            key,
            origin: segment.origin(),
            now_ms,
            stamp: None,
            first_opening: segment.annex().lineage.get().resumption.first_opening(),
            sender_owns,
            is_isolated: segment.table().is_isolated(),
            is_owed_to_drain: copy.state.ttl_ms == Some(0) && self.inner.is_covered(key),
            is_in_doubt: local.is_some_and(|(_, item)| self.inner.is_in_doubt(item)),
            needs_tombstone: local.is_some_and(|(at, item)| item.has_expired(now_ms) && self.needs_tombstone(at)),
        };
        loop {
            match decision(&facts) {
                Ok(decided) => return decided,
                Err(NeedsStamp(wanted)) => facts.stamp = Some(self.stamp_for(key, wanted, local.unzip().1)),
            }
        }
    }

    fn load_pinned(&mut self, reference: u32) -> Item {
        self.pin(reference);
        self.load(reference)
    }

    /// Makes the owner's `copy` the base of the diverged write in the pinned entry.
    pub fn rebase(&mut self, copy: &KeyState, hash: u64, reference: u32, local: &Item) -> Result<(), Fail> {
        let (found, now_ms, base) = (Some((reference, local)), self.inner.clock.now_ms(), read(&copy.state));
        let verdict =
            self.decide_merge(copy, found, (now_ms, true), |facts| facts.merge_with_base(local, local.clone(), &base));
        if let Verdict::Write(item, ..) = verdict {
            let mut bytes = Vec::new();
            let content = self.content_of(reference, &item, &mut bytes);
            self.save_merged(copy, hash, found, &item, content)?;
        }
        self.unpin();
        Ok(())
    }

    /// Joins the shares whose incarnation has not ended. Returns whether any had a new amount.
    pub fn join_into<'a>(&self, item: &mut Item, shares: impl Iterator<Item = &'a Share>) -> bool {
        join_into(item, shares, Some(self.inner.hlc())) == Ok(true)
    }

    /// Saves `item`, the merge of `copy` and the entry `local`, and reports what that has lost.
    fn save_merged(
        &mut self,
        copy: &KeyState,
        hash: u64,
        local: Option<(u32, &Item)>,
        item: &Item,
        content: Content<'_>,
    ) -> Result<(), Fail> {
        self.save_received(copy.key.as_key(), hash, local, item, content)?;
        if let Some((_, local)) = local.filter(|(_, local)| local.shares.iter().any(|it| it.unconfirmed() != 0)) {
            // A tombstone lists what the owner had. That part was deleted, not lost.
            let mut before = local.clone();
            before.shares.confirm(&copy.state.body.shares().list);
            self.inner.report_losses(&before, Some(item));
        }
        Ok(())
    }

    /// Replaces a diverged write with the owner's state, regardless of their order.
    pub fn overrule(&mut self, copy: &KeyState, hash: u64, reference: u32, local: &Item) -> Result<(), Fail> {
        let (found, now_ms) = (Some((reference, local)), self.inner.clock.now_ms());
        let item = self.decide_merge(copy, found, (now_ms, true), |facts| {
            facts.merge_newer(local, item_of(&copy.state, now_ms, true))
        });
        self.save_merged(copy, hash, found, &item, content_of(&copy.state))
    }

    /// With `bare`, a tombstone does not list the shares that it ended. Then it needs no memory beyond its entry.
    pub fn apply(&mut self, copy: &KeyState, hash: u64, sender_owns: bool, bare: bool) -> Result<Applied, Fail> {
        let found = self.find(copy.key.as_key(), hash);
        if sender_owns
            && let Some(applied) = found.and_then(|reference| self.follow_owners_share(copy, hash, reference))
        {
            return Ok(applied);
        }
        self.merge_fully(copy, hash, found, sender_owns, bare)
    }

    pub(super) fn merge_fully(
        &mut self,
        copy: &KeyState,
        hash: u64,
        found: Option<u32>,
        sender_owns: bool,
        bare: bool,
    ) -> Result<Applied, Fail> {
        let (key, state) = (copy.key.as_key(), &copy.state);
        if let Some(reference) = found.filter(|reference| self.is_due_for_tombstone(*reference)) {
            self.leave_tombstone(reference)?;
        }
        let local = found.map(|reference| self.load_pinned(reference));
        let (local, entry) = (local.as_ref(), found.zip(local.as_ref()));
        if self.merge_fork((key, hash, found), local, state)? {
            return Ok(Applied::Stored);
        }
        let is_confirmed = |(_, it): &(u32, &Item)| it.may_be_deleted() && read(state).closes_gap_of(it);
        if let Some((at, local)) = entry.filter(is_confirmed) {
            let at = self.save_gap((key, hash, at), local.clone(), false)?;
            return self.merge_fully(copy, hash, Some(at), sender_owns, bare);
        }
        let now_ms = self.inner.clock.now_ms();
        let raised = local.filter(|_| !sender_owns).and_then(|local| in_term_of_base(key, state, local, now_ms));
        let state = raised.as_ref().unwrap_or(state);
        let kept = entry.and_then(|(at, item)| self.rescue(key, at, item, state, false));
        let state = kept.as_ref().unwrap_or(state);
        let mut bytes = Vec::new();
        match self.decide_merge(copy, entry, (now_ms, sender_owns), |facts| facts.merge(local, state)) {
            Verdict::Stale => {
                self.unpin();
                Ok(Applied::Stale)
            }
            Verdict::Confirm(item) => {
                let content = found.map_or(Content::Shares, |at| self.content_of(at, &item, &mut bytes));
                self.save(key, hash, found, &item, content, None).map(|_| Applied::Stale)
            }
            Verdict::Write(item, content) => {
                let content = match (content, found) {
                    _ if bare && item.form == Form::Tombstone => Content::Drop,
                    (Content::Shares, Some(reference)) => self.content_of(reference, &item, &mut bytes),
                    _ => content,
                };
                self.save_merged(copy, hash, entry, &item, content)?;
                Ok(Applied::Stored)
            }
        }
    }

    /// Joins another host's shares into the key's entry, as its owner in `term`.
    fn merge_handoff(&mut self, copy: &KeyState, hash: u64, term: Term) -> Result<Joined, Fail> {
        let (key, state) = (copy.key.as_key(), &copy.state);
        let is_lease_lost = self.inner.is_lease_status_lost();
        let owner = Ownership { term, is_provisional: self.inner.is_provisional(key), absence: self.inner.absence() };
        if self.find(key, hash).is_some_and(|at| has_missed(&self.load(at), state, is_lease_lost)) {
            self.apply(copy, hash, false, false)?;
        }
        let found = self.find(key, hash);
        let (local, now_ms) = (found.map(|reference| self.load_pinned(reference)), self.inner.clock.now_ms());
        let (local, entry) = (local.as_ref(), found.zip(local.as_ref()));
        let handoff = self.decide_merge(copy, entry, (now_ms, false), |it| it.merge_handoff(owner, local, state));
        let joined = match handoff {
            Handoff::Join(mut item) => {
                item.kind = self.kind_after_count(found, item.kind);
                let reference = self.save(key, hash, found, &item, Content::Shares, None)?;
                local.filter(|it| it.is_live(now_ms)).inspect(|before| self.inner.report_losses(before, Some(&item)));
                self.area.segment().metrics().shares_merged.fetch_add(1, Ordering::Relaxed);
                self.state_of(reference, &self.load(reference), now_ms).map_or(Joined::Ended(None), Joined::Merged)
            }
            Handoff::Decline => Joined::Ended(None),
            Handoff::Early => Joined::Early,
            Handoff::Ended(item) => Joined::Ended(found.and_then(|at| self.state_of(at, &item, now_ms))),
            Handoff::End(item) => {
                let pending = item.has(Meta::PENDING);
                let ended = found.map(|at| self.end_entry(key, hash, at, item, pending, Meta::DIRTY)).transpose()?;
                Joined::Ended(ended.and_then(|at| self.state_of(at, &self.load(at), now_ms)))
            }
            Handoff::Swept(tombstone) => {
                self.apply(&KeyState { key: copy.key.clone(), state: tombstone.clone() }, hash, false, false)?;
                Joined::Ended(Some(State { stamp: stamp_of_end(None, state), ..tombstone }))
            }
        };
        self.unpin();
        Ok(joined)
    }
}

impl Store {
    pub(crate) fn observe(&self, state: &State) {
        let (segment, clock) = (self.segment(), self.clock());
        segment.hlc_observe(state.stamp, clock);
        segment.hlc_observe(state.incarnation.stamp, clock);
        state.diverged.inspect(|write| segment.hlc_observe(write.at, clock));
        state.body.shares().iter().for_each(|share| segment.hlc_observe(share.read_at, clock));
    }

    /// Merges a copy into the store, by the table in `docs/design/store.md`. `sender_owns` is false for a copy from a
    /// host that does not own the key; the merged entry is then marked as dirty.
    pub fn apply_copy(&self, copy: &KeyState, sender_owns: bool) -> Applied {
        self.observe(&copy.state);
        let key = copy.key.as_key();
        let hash = self.inner.area.hash(key);
        self.forget_denied_at(key, hash);
        let apply = |room, bare| self.attempt_for(hash, room, |locked| locked.apply(copy, hash, sender_owns, bare));
        match apply(Room::Copy, false) {
            // A copy that outlives its delete would bring the key back at a takeover.
            Err(_) if copy.state.is_tombstone() => apply(Room::Free, true),
            applied => applied,
        }
        .unwrap_or_else(|fail| if fail == Fail::Refused(Refusal::Busy) { Applied::Busy } else { Applied::Full })
    }

    /// Hinted handoff: as the owner in `term`, merges the shares of another host's state.
    pub fn merge_handoff(&self, copy: &KeyState, term: Term) -> Joined {
        self.observe(&copy.state);
        let hash = self.inner.area.hash(copy.key.as_key());
        self.attempt_for(hash, Room::Copy, |locked| locked.merge_handoff(copy, hash, term)).unwrap_or(Joined::Full)
    }

    /// Merges the `answer` of an owner that has joined the shares `sent`. The entry stops being pending, unless this host
    /// has counted more since. The owner has ended the other incarnations that its answer lacks.
    pub fn acknowledge_shares(&self, sent: &Shares, answer: &KeyState) {
        self.apply_copy(answer, true);
        let Some(theirs) = answer.state.counted() else { return };
        let mut change = None;
        // On failure the entry stays pending, and is sent and acknowledged again.
        let saved = self.edit_shares(answer.key.as_key(), |item| {
            if item.form != Form::Counter {
                return;
            }
            let before = item.clone();
            let has_ended = |it: Incarnation| sent.of(it).next().is_some() && theirs.of(it).next().is_none();
            item.shares.list.retain(|it| it.incarnation == before.incarnation || !has_ended(it.incarnation));
            item.shares.confirm(&theirs.list);
            let is_owed = |it: &&Share| it.name.is_of(self.inner.origin()) || sent.find(it) == Some(it);
            if item.diverged.is_none() && !item.shares.iter().filter(is_owed).any(|share| theirs.lacks(share)) {
                item.flags &= !Meta::PENDING;
            }
            change = Some((before, item.clone()));
        });
        saved.ok().and(change).inspect(|(before, after)| self.inner.report_losses(before, Some(after)));
    }

    /// Makes the local entry the owner's state, now that this segment owns the slot in `term`. Returns whether the key has an entry.
    ///
    /// With `raise` (the node holds the lease), the entry takes `term` and so outranks every copy. A diverged write
    /// becomes the owner's write, with its own stamp. So does the begin of a counter, as in a handoff. Other entries keep
    /// their stamp: a takeover is not a write. The own share needs no more hinted handoff.
    ///
    /// Without `raise` (a takeover by a minority), term and diverged write stay as they are. The majority's writes must
    /// not lose to this entry. A pending share stays pending, so that it is kept if this host drops its copies.
    pub fn adopt_as_owner(&self, key: Key<'_>, term: Term, raise: bool) -> bool {
        let hash = self.inner.area.hash(key);
        let settled = self.attempt_for(hash, Room::Copy, |locked| {
            debug_assert_eq!(shard_of(hash), locked.index);
            let Some(reference) = locked.find(key, hash) else { return Ok(false) };
            locked.pin(reference);
            let mut item = locked.load(reference);
            item.flags |= Meta::DIRTY;
            let converges = raise && item.diverged.is_some();
            let wanted = item.diverged.map_or(item.incarnation.stamp, |write| write.series.last());
            // After a failover the other side may have written the key, and an untouched copy must not outrank that.
            let is_written = converges || item.has_begun_without_owner();
            let takes_term = raise && (is_written || !self.annex().has_failed_over());
            if takes_term && (item.term < term || item.term == term && converges) {
                // Also a diverged write: the former owner may have replayed it with the same stamp, and written again since.
                item.term = if item.term < term { term.raised() } else { term };
            }
            if converges || raise && item.has_begun_without_owner() {
                // The entry may have come after the sweep of a later tombstone.
                let over = Some(&item).filter(|it| it.stamp >= wanted || !converges);
                let stamp = locked.stamp_for(key, wanted, over);
                item.take_owners_stamp(stamp);
            }
            if converges {
                item.converge();
                item.note_written_at(key, wanted);
            }
            if raise {
                item.flags &= !Meta::PENDING;
            }
            // A byte value keeps its chain, including the obsolete record of the diverged write. Rewriting the chain
            // needs memory, which a host that is full of diverged values does not have.
            let content = if converges && item.form.len().is_none() { Content::Shares } else { Content::Keep };
            locked.save(key, hash, Some(reference), &item, content, None)?;
            Ok(true)
        });
        settled.unwrap_or(false)
    }
}
