//! Lists byte values and placeholders, turns values into placeholders, and handles values whose bytes are lost.

use crate::error::Refusal;
use crate::record::{Body, Incarnation, Key, KeyBuf, KeyState, Term};
use crate::store::memory::buckets::{Buckets, Found, GROUP};
use crate::store::memory::item::{Content, Form, Item};
use crate::store::memory::layout::{Meta, shard_of};
use crate::store::memory::room::Room;
use crate::store::memory::shard::Locked;
use crate::store::ops::change::Change;
use crate::store::ops::kinds::Write;
use crate::store::{Fail, Store, WriteRole};

/// About so many entries does one call of [`Store::values`] or [`Store::placeholders`] look at.
const ENTRIES_PER_CALL: usize = 4_096;

/// A live byte value or placeholder.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Held {
    /// Its key.
    pub key: KeyBuf,
    /// Its incarnation.
    pub incarnation: Incarnation,
    /// How many bytes it has.
    pub len: u32,
    /// Whether this host stores the bytes.
    pub whole: bool,
}

impl Locked<'_> {
    /// Describes the entry, if it is a live value or placeholder whose length and key are wanted.
    fn held(&self, reference: u32, now_ms: u64, over: u32, wanted: &dyn Fn(Key<'_>) -> bool) -> Option<Held> {
        let entry = self.area.checked_entry(reference);
        let (value, meta) = entry.halves();
        let is_value = meta.has(Meta::LIVE) && !meta.has(Meta::COUNTER);
        if !is_value || value as u32 <= over || entry.shape().expired(|| now_ms) {
            return None;
        }
        let key = self.area.key_buf(reference, &mut Vec::new()).filter(|key| wanted(key.as_key()))?;
        Some(Held { key, incarnation: self.area.incarnation(reference), len: value as u32, whole: meta.has_bytes() })
    }

    /// Turns a byte value into a placeholder. This needs no memory, because it drops the end markers, too. That is
    /// safe: a late share cannot change a byte value.
    pub fn make_placeholder(&mut self, reference: u32, key: Key<'_>, hash: u64) -> Result<(), Fail> {
        let mut item = self.load(reference);
        if let Form::Bytes(len) = item.form {
            item.form = Form::Placeholder(len);
            self.save(key, hash, Some(reference), &item, Content::Drop, None)?;
        }
        Ok(())
    }
}

impl Store {
    /// Completes the placeholder of `copy` with its bytes, if this host reads the key often. It takes only free memory. In
    /// a memory that is more than half full, only the values that are read most get it.
    pub fn keep_if_read_often(&self, copy: &KeyState) {
        let (key, uses_min) = (copy.key.as_key(), if self.is_half_empty() { 2 } else { Meta::USES_MAX });
        let hash = self.inner.area.hash(key);
        let is_wanted = |item: Item| {
            matches!(item.form, Form::Placeholder(_))
                && item.incarnation == copy.state.incarnation
                && item.uses >= uses_min
        };
        // Without the bytes, the next read asks again.
        let _ = self.attempt_for(hash, Room::Free, |locked| {
            let wanted = locked.find(key, hash).is_some_and(|reference| is_wanted(locked.load(reference)));
            wanted.then(|| locked.apply(copy, hash, true, false)).transpose()
        });
    }

    /// Turns the value into a placeholder, unless it has changed or diverged. Returns whether it is a placeholder now.
    pub fn drop_bytes(&self, held: &Held) -> bool {
        let key = held.key.as_key();
        let hash = self.inner.area.hash(key);
        let done = self.attempt(hash, |locked| {
            let Some(reference) = locked.find(key, hash) else { return Ok(false) };
            let item = locked.load(reference);
            if item.incarnation != held.incarnation || item.form.len() != Some(held.len) || item.diverged.is_some() {
                return Ok(false);
            }
            locked.make_placeholder(reference, key, hash)?;
            Ok(true)
        });
        done.unwrap_or(false)
    }

    /// Describes the local copy of a byte value; `None`: no such key, or a counter. Errors: Busy, Damaged.
    pub fn held(&self, key: Key<'_>) -> Result<Option<Held>, Refusal> {
        let hash = self.inner.area.hash(key);
        let locked = self.inner.lock(shard_of(hash))?;
        let live = locked.find(key, hash).map(|reference| locked.load(reference));
        Ok(live.filter(|item| item.is_live(self.inner.clock.now_ms())).and_then(|item| {
            let whole = matches!(item.form, Form::Bytes(_));
            Some(Held { key: KeyBuf::new(key), incarnation: item.incarnation, len: item.form.len()?, whole })
        }))
    }

    /// Whether the local copy is a placeholder. Errors: Busy, Damaged.
    pub fn lacks_bytes(&self, key: Key<'_>) -> Result<bool, Refusal> {
        let hash = self.inner.area.hash(key);
        let locked = self.inner.lock(shard_of(hash))?;
        Ok(locked
            .find(key, hash)
            .map(|reference| self.inner.area.checked_entry(reference))
            .is_some_and(|entry| entry.meta().is_placeholder() && !entry.shape().expired(|| self.inner.clock.now_ms())))
    }

    /// As the owner, gives up a placeholder whose bytes no member has. Restores the `older` copy with the earlier of
    /// the two expiries; without one, deletes the key. Returns `false` if the key has changed or the write failed.
    pub fn give_up(&self, held: &Held, older: Option<&KeyState>, term: Term) -> bool {
        let key = held.key.as_key();
        let kind = older.and_then(|older| older.state.kind);
        let change = Change { kind, ..self.change(key, WriteRole::Owner { term }) };
        let done = self.attempt(change.hash, |locked| {
            let Some(reference) = locked.find(key, change.hash) else { return Ok(false) };
            let item = locked.load(reference);
            if item.incarnation != held.incarnation || item.form != Form::Placeholder(held.len) {
                return Ok(false);
            }
            match older.map(|older| &older.state.body) {
                Some(Body::Bytes(bytes)) => {
                    let (found, now_ms) = locked.open(&change);
                    let expires_at = older.map_or(0, |older| locked.inner.expiry_after(now_ms, older.state.ttl_ms));
                    // Take the earlier expiry; 0 means none.
                    let expires_at = [expires_at, item.expires_at].into_iter().filter(|at| *at != 0).min().unwrap_or(0);
                    locked.replace_at(&change, Write::Update, found, bytes, expires_at).map(|_| true)
                }
                _ => Ok(locked.remove(&change)?.0),
            }
        });
        done.unwrap_or(false)
    }

    /// Returns the next live values and placeholders of more than `over` bytes, and the next cursor. A scan sees every
    /// value that exists throughout. Errors: Busy, Damaged.
    pub fn values(&self, cursor: u64, over: u32) -> Result<(Vec<Held>, Option<u64>), Refusal> {
        let area = &self.inner.area;
        let (mut values, mut seen) = (Vec::new(), 0);
        for group in area.groups_from(cursor as usize) {
            if seen >= ENTRIES_PER_CALL {
                return Ok((values, Some(group as u64)));
            }
            let locked = self.inner.lock_group(group)?;
            let now_ms = self.inner.clock.now_ms();
            for Found { reference, .. } in locked.group(group) {
                seen += 1;
                values.extend(locked.held(reference, now_ms, over, &|_| true));
            }
        }
        Ok((values, None))
    }

    /// Like [`Self::values`], for the placeholders whose keys are `wanted`. Other entries cost it nothing. `wanted` runs
    /// under a lock.
    pub fn placeholders(
        &self,
        cursor: u64,
        wanted: &dyn Fn(Key<'_>) -> bool,
    ) -> Result<(Vec<Held>, Option<u64>), Refusal> {
        let (area, buckets) = (&self.inner.area, self.inner.area.buckets(Buckets::Placeholders));
        let (mut placeholders, mut seen) = (Vec::new(), 0);
        for group in std::iter::successors(buckets.next_group(cursor as usize), |group| buckets.next_group(group + 1)) {
            if seen >= ENTRIES_PER_CALL {
                return Ok((placeholders, Some(group as u64)));
            }
            let (locked, now_ms) = (self.inner.lock_group(group)?, self.inner.clock.now_ms());
            let mut needless = buckets.bits(group);
            for Found { reference, bucket } in locked.entries_in(group, needless) {
                seen += 1;
                if area.checked_entry(reference).meta().is_placeholder() {
                    needless &= !(1 << (bucket % GROUP));
                    placeholders.extend(locked.held(reference, now_ms, 0, wanted));
                }
            }
            buckets.remove_all(group, needless);
        }
        Ok((placeholders, None))
    }
}
