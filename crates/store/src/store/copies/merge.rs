//! Merges two states of a key. This file gathers the facts and saves the result. Its modules decide, as pure functions:
//! they have no segment, and their caller gives them the time and any new stamp.

mod handoff;
mod states;
#[cfg(test)]
mod tests;
mod verdict;

use std::cell::OnceCell;
use std::sync::atomic::Ordering;

use self::handoff::{Handoff, Ownership, has_missed};
pub use self::states::{counter_value, text_of};
pub(crate) use self::states::{ended, ends_state, read, stamp_of_end};
use self::verdict::{Facts, Verdict, content_of, in_term_of_base, join_into, rescue};
pub(super) use self::verdict::{TRANSIT_TOLERANCE_MS, item_of};
use crate::error::Refusal;
use crate::record::{Body, Diverged, Incarnation, Key, KeyState, Share, Shares, State, Term};
use crate::segment::table::Owner;
use crate::store::memory::item::{Content, Item};
use crate::store::memory::layout::Meta;
use crate::store::memory::room::Room;
use crate::store::{Applied, Fail, Joined, Loaded, LockedKey, Store};

impl LockedKey<'_, '_> {
    /// Takes a `decision` on the `received` state and the pinned entry `local`.
    fn decide_merge<T>(
        &self,
        received: &State,
        local: Option<&Item>,
        now_ms: u64,
        sender_owns: bool,
        decision: impl FnOnce(&Facts<'_>) -> T,
    ) -> T {
        let has_expired = local.is_some_and(|item| item.has_expired(now_ms));
        let stamp = OnceCell::new();
        decision(&Facts {
            key: self.key,
            origin: self.segment.origin(),
            now_ms,
            stamp_for: &|wanted| *stamp.get_or_init(|| self.stamp_for(wanted, local)),
            first_opening: self.inner.first_opening(),
            absence: self.inner.absence(),
            sender_owns,
            is_isolated: self.segment.table().is_isolated(),
            is_owed_to_drain: received.ttl_ms == Some(0) && self.inner.is_covered(self.key),
            is_in_doubt: local.is_some_and(|item| self.inner.is_in_doubt(item)),
            needs_tombstone: has_expired && self.at.is_some_and(|at| self.shard.needs_tombstone(at)),
        })
    }

    /// Joins the shares whose incarnation has not ended. Returns whether any had a new amount.
    pub fn join_into<'a>(&self, item: &mut Item, shares: impl Iterator<Item = &'a Share>) -> bool {
        let now = self.inner.hlc();
        join_into(item, shares, &|_| now)
    }

    /// Saves `item`, the merge of the `received` state and the entry `local`, and reports what that has lost.
    fn save_merged(
        &mut self,
        received: &State,
        local: Option<&Item>,
        item: &Item,
        content: Content<'_>,
    ) -> Result<(), Fail> {
        self.save_received(local, item, content)?;
        if let Some(mut before) = local.filter(|local| local.shares.iter().any(|it| it.unconfirmed() != 0)).cloned() {
            // A tombstone lists what the owner had. That part was deleted, not lost.
            before.shares.confirm(&received.body.shares().list);
            self.inner.report_losses(&before, Some(item));
        }
        Ok(())
    }

    /// See [`rescue`]. `item` is the entry.
    fn rescue(&self, item: &Item, theirs: &State, overrules: bool) -> Option<State> {
        // If neither state is diverged, `merge` completes the placeholder itself.
        let is_diverged = item.diverged.or(theirs.diverged).is_some();
        if item.is_counter() || !(is_diverged || self.key.is_session()) {
            return None;
        }
        let ours = self.shard.state_with(self.at?, item, self.now_ms(), false)?;
        let mut kept = rescue(self.key, item, &ours, theirs, overrules)?;
        if kept.is_placeholder() {
            kept.body = Body::Bytes(self.bytes_of(item).into());
        }
        Some(kept)
    }

    /// With `bare`, a tombstone does not list the shares that it ended. Then it needs no memory beyond its entry.
    pub fn apply(&mut self, received: &State, sender_owns: bool, bare: bool) -> Result<Applied, Fail> {
        if sender_owns && let Some(applied) = self.follow_owners_share(received) {
            return Ok(applied);
        }
        self.merge_fully(received, sender_owns, bare)
    }

    pub(super) fn merge_fully(&mut self, received: &State, sender_owns: bool, bare: bool) -> Result<Applied, Fail> {
        if let Some(at) = self.at.filter(|at| self.shard.is_due_for_tombstone(*at)) {
            self.shard.leave_tombstone(at)?;
        }
        let local = self.pinned_item();
        let local = local.as_ref();
        if self.merge_fork(local, received)? {
            return Ok(Applied::Stored);
        }
        if let Some(confirmed) = local.filter(|it| it.may_be_deleted() && read(received).closes_gap_of(it)) {
            self.save_gap(confirmed.clone(), false)?;
            return self.merge_fully(received, sender_owns, bare);
        }
        let now_ms = self.now_ms();
        let raised = local.filter(|_| !sender_owns).and_then(|it| in_term_of_base(self.key, received, it, now_ms));
        let state = raised.as_ref().unwrap_or(received);
        let kept = local.and_then(|item| self.rescue(item, state, false));
        let state = kept.as_ref().unwrap_or(state);
        match self.decide_merge(received, local, now_ms, sender_owns, |facts| facts.merge(local, state)) {
            Verdict::Stale => {}
            Verdict::Confirm(item) => self.write(&item)?,
            Verdict::Write(item, content) => {
                let content = if bare && item.is_tombstone() { Content::Drop } else { content };
                self.save_merged(received, local, &item, content)?;
                return Ok(Applied::Stored);
            }
        }
        Ok(Applied::Stale)
    }
}

impl Store {
    pub(crate) fn observe(&self, state: &State) {
        let observe = |stamp| self.segment().hlc_observe(stamp, self.clock());
        observe(state.stamp);
        observe(state.incarnation.stamp);
        state.diverged.inspect(|write| observe(write.at));
        state.body.shares().iter().for_each(|share| observe(share.read_at));
    }

    /// Merges a copy into the store, by the table in `docs/design/store.md`. `sender_owns` is false for a copy from a
    /// host that does not own the key; the merged entry is then marked as dirty.
    pub fn apply_copy(&self, copy: &KeyState, sender_owns: bool) -> Applied {
        self.observe(&copy.state);
        let key = copy.key.as_key();
        let hash = self.inner.area.hash(key);
        self.forget_denied_at(key, hash);
        let apply = |room, bare| {
            self.attempt_for(hash, room, |shard| LockedKey::new(shard, key, hash).apply(&copy.state, sender_owns, bare))
        };
        match apply(Room::Copy, false) {
            // A copy that outlives its delete would bring the key back at a takeover.
            Err(_) if copy.state.is_tombstone() => apply(Room::Free, true),
            applied => applied,
        }
        .unwrap_or_else(|refusal| if refusal == Refusal::Busy { Applied::Busy } else { Applied::Full })
    }

    /// Hinted handoff: as the owner in `term`, merges the shares of another host's state.
    pub fn merge_handoff(&self, KeyState { key, state }: &KeyState, term: Term) -> Joined {
        self.observe(state);
        let joined = self.run_on(key.as_key(), Room::Copy, |locked| {
            let is_lease_lost = self.inner.is_lease_status_lost();
            let owner = Ownership {
                term,
                is_provisional: self.inner.is_provisional(locked.key),
                absence: self.inner.absence(),
            };
            if locked.item().is_some_and(|local| has_missed(&local, state, is_lease_lost)) {
                locked.apply(state, false, false)?;
            }
            let Loaded { item: local, now_ms } = locked.open();
            let local = local.as_ref();
            let handoff =
                locked.decide_merge(state, local, now_ms, false, |facts| facts.merge_handoff(owner, local, state));
            Ok(match handoff {
                Handoff::Join(mut item) => {
                    item.kind = locked.kind_after_count(item.kind);
                    locked.write(&item)?;
                    local
                        .filter(|it| it.is_live(now_ms))
                        .inspect(|before| self.inner.report_losses(before, Some(&item)));
                    self.metrics().shares_merged.fetch_add(1, Ordering::Relaxed);
                    locked.answer_state(now_ms).map_or(Joined::Ended(None), Joined::Merged)
                }
                Handoff::Decline => Joined::Ended(None),
                Handoff::Early => Joined::Early,
                Handoff::Ended(item) => Joined::Ended(locked.state_of(&item, now_ms, u32::MAX)),
                Handoff::End(item) => {
                    let pending = item.is_pending();
                    locked.end(item, pending)?;
                    Joined::Ended(locked.answer_state(now_ms))
                }
                Handoff::Swept(tombstone) => {
                    locked.apply(&tombstone, false, false)?;
                    Joined::Ended(Some(State { stamp: stamp_of_end(None, state), ..tombstone }))
                }
            })
        });
        joined.unwrap_or(Joined::Full)
    }

    /// Merges the `answer` of an owner that has joined the shares `sent`. The entry stops being pending, unless this host
    /// has counted more since. The owner has ended the other incarnations that its answer lacks.
    pub fn acknowledge_shares(&self, sent: &Shares, answer: &KeyState) {
        self.apply_copy(answer, true);
        let Some(theirs) = answer.state.counted() else { return };
        let mut change = None;
        // On failure the entry stays pending, and is sent and acknowledged again.
        let saved = self.edit_shares(answer.key.as_key(), |item| {
            if !item.is_counter() {
                return;
            }
            let before = item.clone();
            let has_ended = |it: Incarnation| sent.of(it).next().is_some() && theirs.of(it).next().is_none();
            item.shares.list.retain(|it| it.incarnation == before.incarnation || !has_ended(it.incarnation));
            item.shares.confirm(&theirs.list);
            let is_owed = |it: &&Share| it.name.is_of(self.origin()) || sent.find(it) == Some(it);
            if item.diverged.is_none() && !item.shares.iter().filter(is_owed).any(|share| theirs.lacks(share)) {
                item.flags &= !Meta::PENDING;
            }
            change = Some((before, item.clone()));
        });
        saved.ok().and(change).inspect(|(before, after)| self.inner.report_losses(before, Some(after)));
    }

    /// Replaces the diverged write `sent` with the state in the owner's reply, regardless of their order. If the owner
    /// `applied` it and this host has written the key again since, the later write stays, with that state as its base.
    pub fn settle_replay(&self, KeyState { key, state }: &KeyState, sent: Diverged, applied: bool) {
        self.observe(state);
        // On failure the diverged write stays and is replayed again.
        let _ = self.run_on(key.as_key(), Room::Copy, |locked| {
            let Some(local @ Item { diverged: Some(diverged), .. }) = &locked.pinned_item() else { return Ok(()) };
            let is_written_again = diverged.at > sent.at;
            if is_written_again && local.stamp >= state.stamp {
                // The reply is late: a later diverged write has this state or a newer one as its base.
                return Ok(());
            }
            if is_written_again && (applied || local.builds_on(&read(state))) {
                let verdict = locked.decide_merge(state, Some(local), self.now_ms(), true, |facts| {
                    facts.merge_with_base(local, local.clone(), &read(state))
                });
                let Verdict::Write(item, _) = verdict else { return Ok(()) };
                return locked.save_merged(state, Some(local), &item, Content::Shares);
            }
            let kept = locked.rescue(local, state, true);
            let state = kept.as_ref().unwrap_or(state);
            let item = locked.decide_merge(state, Some(local), self.now_ms(), true, |facts| {
                facts.merge_newer(local, item_of(state, facts.now_ms, true))
            });
            locked.save_merged(state, Some(local), &item, content_of(state))
        });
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
        // A handover may have sent its last changes already, so an entry of a frozen slot stays pending for the next owner.
        let raise = raise && self.table().owner(key.slot()) != Owner::Frozen;
        let settled = self.run_on(key, Room::Copy, |locked| {
            let Some(mut item) = locked.pinned_item() else { return Ok(false) };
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
            if raise && is_written {
                // The entry may have come after the sweep of a later tombstone.
                let over = Some(&item).filter(|it| it.stamp >= wanted || !converges);
                item.take_owners_stamp(locked.stamp_for(wanted, over));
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
            let content = if converges && !item.is_byte_value() { Content::Shares } else { Content::Keep };
            locked.write_with(&item, content)?;
            Ok(true)
        });
        settled.unwrap_or(false)
    }
}
