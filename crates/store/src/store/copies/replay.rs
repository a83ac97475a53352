//! Replays diverged writes at the owner. The owner applies one only if the key was not written since the write's base.

use super::merge::{ended, read, stamp_of_end};
use crate::kind::Kind;
use crate::record::{Body, Diverged, KeyState, Name, Share, Shares, State, Term};
use crate::store::memory::item::{Form, Item};
use crate::store::memory::layout::Meta;
use crate::store::memory::room::Room;
use crate::store::ops::session::is_version;
use crate::store::{Fail, Loaded, LockedKey, Replayed, Store, WriteRole};

impl Item {
    /// Whether the base of this diverged write has followed `older`, whose host has yet to get that base. Another counter
    /// may have grown since.
    fn is_based_above(&self, older: &Self) -> bool {
        older.stamp < self.stamp
            && older.term <= self.term
            && older.diverged.is_none()
            && (!older.is_counter() || older.incarnation == self.incarnation)
            && !is_version(older.incarnation)
    }

    /// Whether another write lies between this diverged write and the owner's `entry`, which may be `live`.
    fn has_rival(&self, entry: &Self, live: bool) -> bool {
        // A dead entry is no rival if it is older than the base, or without a base than the first write.
        let is_older = self.begins_after(entry) || entry.stamp < self.stamp && entry.term <= self.term;
        let over_nothing = !live && is_older && entry.diverged.is_none();
        !self.builds_on(entry) && !self.is_based_above(entry) && !over_nothing
    }
}

impl LockedKey<'_, '_> {
    /// Whether a new expiry brings its key along to an owner that has no live entry. It does if the key has begun without
    /// an owner, or has lived on behind a short partition.
    fn outlives(&self, write: &Item, made: Diverged) -> bool {
        let is_detached = !made.series.follows_gap && write.shares.iter().all(Share::is_without_owner);
        let has_begun = write.has_begun_without_owner() || write.is_counter() && is_detached;
        let may_miss_delete = made.series.follows_gap || self.inner.area.global().forgotten_delete.get() > write.stamp;
        has_begun
            || !made.series.is_empty() && !may_miss_delete && !self.key.is_session() && !self.inner.is_covered(self.key)
    }

    fn replay(&mut self, state: &State, made: Diverged) -> Result<Replayed, Fail> {
        let stamp = made.series.last();
        let loaded = self.open();
        let item = loaded.item.as_ref();
        let write = read(state);
        let is_replaced = |item: &Item| write.is_based_above(item) && item.incarnation != write.incarnation;
        let live = loaded.live().is_some_and(|item| !is_replaced(item));
        let missed = item.and_then(|item| write.missed_by(self.key, item));
        let made = missed.unwrap_or(made);
        let has_begun = live && write.is_counter() && item.is_some_and(|item| item.is_same_counter(&write));
        // A write that has expired on its way ends its base too.
        let is_delete = state.is_tombstone() || state.ttl_ms == Some(0);
        let is_expiry = !is_delete && (!made.sets || has_begun);
        let is_void = !live && !is_delete && (write.may_be_deleted() || is_expiry && !self.outlives(&write, made));
        // A set cannot be replayed without its bytes. Another host may still have them.
        let lacks_bytes = state.is_placeholder() && !(is_delete || is_expiry && live);
        // The base of a delete may live on elsewhere, and a diverged write that has expired does not end it.
        let rival = item.filter(|it| !(is_delete && it.diverged.is_some() && it.has_expired(loaded.now_ms)));
        if missed.is_none() && rival.is_some_and(|it| write.has_rival(it, live)) || is_void || lacks_bytes {
            // The write may be a repetition, and the sender's next call must find what it has counted on top.
            self.join_before(item.filter(|_| has_begun), &write.shares)?;
            return Ok(Replayed::Yielded(self.owner_state(state, loaded.now_ms)));
        }
        self.name_stamp(stamp);
        match &state.body {
            _ if is_delete => self.replay_delete(write)?,
            Body::Counter(_) if !(is_expiry && live) => self.adopt(&loaded, state)?,
            // The write keeps its incarnation: it holds a session's version, and an undo finds the write by it.
            Body::Bytes(bytes) if !(is_expiry && live) => {
                self.replace_in(&loaded, bytes, loaded.expiry_after(state.ttl_ms), Some(state.incarnation))?;
            }
            _ => {
                self.join_before(item.filter(|_| write.is_counter()), &write.shares)?;
                if !self.set_expiry(state.ttl_ms)? {
                    return Ok(Replayed::Yielded(None));
                }
            }
        }
        self.note_restamp(stamp);
        Ok(self.answer_state(self.now_ms()).map_or(Replayed::Yielded(None), Replayed::Applied))
    }

    /// Leaves a tombstone that also ends all that the sender has deleted. That may live on elsewhere.
    fn replay_delete(&mut self, write: Item) -> Result<(), Fail> {
        self.remove()?;
        let has_tombstone = self.has_written;
        let mut item = self.pinned_item().unwrap_or_else(|| write.clone());
        let before = item.shares.clone();
        if !has_tombstone {
            item.end(self.inner.tombstone_expiry(self.now_ms()));
            item.flags = 0;
            item.diverged = None;
            if let WriteRole::Owner { term } = self.role {
                item.term = item.term.min(term);
            }
            if self.at.is_none() {
                // The write's own base says nothing about tombstones that have ended since.
                self.named_stamp = self.stamp_for(self.named_stamp, None);
            }
            self.restamp(&mut item);
        }
        if !is_version(write.incarnation) && !ended(&item, write.incarnation) {
            item.shares.add_end(write.end_of(write.incarnation, item.stamp));
        }
        item.shares.join(write.shares.iter());
        item.shares.join_ends(&write.shares);
        if !has_tombstone {
            return self.write(&item);
        }
        if item.shares != before {
            // The delete itself needs no memory, so it stands without these shares.
            let _ = self.write(&item);
        }
        Ok(())
    }

    /// Joins the shares that arrive with a replayed expiry into `item`, the entry, if that is a counter.
    fn join_before(&mut self, item: Option<&Item>, theirs: &Shares) -> Result<(), Fail> {
        if let Some(mut joined) = item.filter(|item| item.is_counter()).cloned()
            && self.join_into(&mut joined, theirs.iter())
        {
            joined.flags |= Meta::DIRTY;
            self.write(&joined)?;
        }
        Ok(())
    }

    /// Replays a counter that the owner lacks, or has seen expire. The owner adopts its incarnation and its shares.
    fn adopt(&mut self, loaded: &Loaded, state: &State) -> Result<(), Fail> {
        let WriteRole::Owner { term } = self.role else { return Err(Fail::Handled) };
        let old = loaded.item.as_ref();
        let theirs = state.body.shares();
        let stamp = self.stamp_for(self.named_stamp, old);
        // The owner may have begun its counter for an unanswered increment of the sender.
        let is_extended = |old: &Item| !state.is_diverged_set() && old.is_same_counter(&read(state));
        let mut item = match old.filter(|old| old.incarnation == state.incarnation || is_extended(old)) {
            // An earlier delivery may have expired on its way, and left a tombstone without the integer.
            Some(old) if old.shares.iter().all(Share::is_without_owner) => {
                Item { diverged: state.diverged, ..old.clone() }
            }
            Some(old) => old.clone(),
            None => {
                let mut shares =
                    old.map_or_else(Shares::default, |old| self.inner.end_markers(old, state.incarnation, stamp));
                // A neighbour of the writer may still deliver what the write has replaced.
                shares.join_ends(theirs);
                // Keep the shares of this incarnation that reached the owner before the set did.
                shares.join(old.iter().flat_map(|old| old.shares.of(state.incarnation)));
                Item { shares, ..read(state) }
            }
        };
        item.form = Form::Counter;
        item.kind = state.kind.unwrap_or(Kind::Counter);
        item.term = term;
        item.flags = Meta::DIRTY;
        item.take_owners_stamp(stamp);
        item.expires_at = loaded.expiry_after(state.ttl_ms);
        self.join_into(&mut item, theirs.iter());
        item.converge();
        self.write(&item)
    }

    /// The owner's state for the reply to a discarded write. A missing or expired key is reported as a tombstone.
    fn owner_state(&self, sent: &State, now_ms: u64) -> Option<State> {
        let found = self.item();
        if let Some(item) = found.as_ref().filter(|item| !item.has_expired(now_ms)) {
            return self.state_of(item, now_ms, u32::MAX);
        }
        let stamp = stamp_of_end(found.as_ref(), sent);
        // The sender may have a later counter by now. The tombstone must end it too, or that one would take its stamp.
        let expired = found.filter(|item| item.is_counter());
        let later = expired.as_ref().map(|item| item.incarnation).filter(|later| later.follows(sent.incarnation));
        let incarnation = later.unwrap_or(sent.incarnation);
        let shares = expired.iter().flat_map(|item| item.shares.iter());
        let notes = shares.filter(|it| matches!(it.name, Name::Restamped(_))).copied().collect();
        let WriteRole::Owner { term } = self.role else { return None };
        // In a higher term the tombstone would outrank this owner's later writes.
        let term = term.min(sent.term);
        Some(State { term, stamp, incarnation, ttl_ms: None, diverged: None, kind: None, body: Body::Tombstone(notes) })
    }
}

impl Store {
    /// As the owner in `term`, applies a diverged write if the key was not written since its base.
    pub fn replay(&self, KeyState { key, state }: &KeyState, term: Term) -> Replayed {
        self.observe(state);
        let Some(made) = state.diverged else { return Replayed::Yielded(None) };
        let role = self.role_for(key.as_key(), WriteRole::Owner { term });
        let replayed = self.run_on(key.as_key(), Room::Copy, |locked| {
            locked.role = role;
            locked.new_kind = state.kind;
            locked.replay(state, made)
        });
        replayed.unwrap_or(Replayed::Full)
    }

    /// `copy` as a diverged write, if it is an end of the key that a takeover has missed, or a counter that follows one.
    pub fn as_missed_write(&self, copy: &KeyState) -> Option<KeyState> {
        let key = copy.key.as_key();
        let state = &copy.state;
        (state.byte_len().is_none() && state.diverged.is_none() && state.term != Term::NONE).then_some(())?;
        let is_ended = |it: &State| state.is_tombstone() || it.incarnation != state.incarnation;
        let local = self.head_of(key).filter(is_ended)?;
        let diverged = Some(read(state).missed_by(key, &read(&local))?);
        Some(KeyState { key: copy.key.clone(), state: State { diverged, ..state.clone() } })
    }
}
