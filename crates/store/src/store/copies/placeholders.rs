//! Lists byte values and placeholders, turns values into placeholders, and handles values whose bytes are lost.

use crate::error::Refusal;
use crate::record::{Body, Incarnation, Key, KeyBuf, KeyState, State, Term};
use crate::store::memory::buckets::{Buckets, GROUP};
use crate::store::memory::item::{Content, Form, Item};
use crate::store::memory::layout::Meta;
use crate::store::memory::room::Room;
use crate::store::memory::shard::Locked;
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
    /// Describes the entry, if it is a live value or placeholder of more than `over` bytes.
    fn held(&self, reference: u32, over: u32) -> Option<Held> {
        let entry = self.area.checked_entry(reference);
        let (value, meta) = entry.halves();
        let is_value = meta.has(Meta::LIVE) && !meta.has(Meta::COUNTER);
        if !is_value || value as u32 <= over || entry.shape().expired(|| self.inner.clock.now_ms()) {
            return None;
        }
        let key = self.area.key_buf(reference, &mut Vec::new())?;
        Some(Held { key, incarnation: entry.incarnation(), len: value as u32, whole: meta.has_bytes() })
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
        let uses_min = if self.is_half_empty() { 2 } else { Meta::USES_MAX };
        let is_wanted =
            |item: Item| item.is_placeholder() && item.incarnation == copy.state.incarnation && item.uses >= uses_min;
        // Without the bytes, the next read asks again.
        let _ = self.run_on(copy.key.as_key(), Room::Free, |locked| {
            locked.item().is_some_and(is_wanted).then(|| locked.apply(&copy.state, true, false)).transpose()
        });
    }

    /// Turns the value into a placeholder, unless it has changed or diverged. Returns whether it is a placeholder now.
    pub fn drop_bytes(&self, held: &Held) -> bool {
        let is_held = |item: Item| {
            item.incarnation == held.incarnation && item.form.len() == Some(held.len) && item.diverged.is_none()
        };
        let done = self.run_on(held.key.as_key(), Room::Own, |locked| {
            let Some(at) = locked.at.filter(|_| locked.item().is_some_and(is_held)) else { return Ok(false) };
            locked.shard.make_placeholder(at, locked.key, locked.hash).map(|()| true)
        });
        done.unwrap_or(false)
    }

    /// Describes the local copy of a byte value; `None`: no such key, or a counter. Errors: Busy, Damaged.
    pub fn held(&self, key: Key<'_>) -> Result<Option<Held>, Refusal> {
        self.look_at(key, |locked| {
            let item = locked.item().filter(|item| item.is_live(self.now_ms()))?;
            let whole = !item.is_placeholder();
            Some(Held { key: KeyBuf::new(key), incarnation: item.incarnation, len: item.form.len()?, whole })
        })
    }

    /// Whether the local copy is a placeholder. Errors: Busy, Damaged.
    pub fn lacks_bytes(&self, key: Key<'_>) -> Result<bool, Refusal> {
        self.look_at(key, |locked| {
            locked
                .entry()
                .is_some_and(|entry| entry.meta().is_placeholder() && !entry.shape().expired(|| self.now_ms()))
        })
    }

    /// As the owner, gives up a placeholder whose bytes no member has. Restores the `older` copy with the earlier of
    /// the two expiries; without one, deletes the key. Returns `false` if the key has changed or the write failed.
    pub fn give_up(&self, held: &Held, older: Option<&KeyState>, term: Term) -> bool {
        let older = older.map(|older| &older.state);
        let kind = older.and_then(|older| older.kind);
        let done = self.change(held.key.as_key(), WriteRole::Owner { term }, kind, |locked| {
            let loaded = locked.open();
            let is_held = |it: &&Item| it.incarnation == held.incarnation && it.form == Form::Placeholder(held.len);
            let Some(item) = loaded.item.as_ref().filter(is_held) else { return Ok(false) };
            let Some(State { body: Body::Bytes(bytes), ttl_ms, .. }) = older else { return locked.remove() };
            // Take the earlier expiry; 0 means none.
            let expiries = [loaded.expiry_after(*ttl_ms), item.expires_at];
            let expires_at = expiries.into_iter().filter(|at| *at != 0).min().unwrap_or(0);
            locked.replace_at(Write::Update, &loaded, bytes, expires_at).map(|()| true)
        });
        done.unwrap_or(false)
    }

    /// Returns the next live values and placeholders of more than `over` bytes, and the next cursor. A scan sees every
    /// value that exists throughout. Errors: Busy, Damaged.
    pub fn values(&self, cursor: usize, over: u32) -> Result<(Vec<Held>, Option<usize>), Refusal> {
        let mut values = Vec::new();
        let next = self.walk_groups(Buckets::Used, cursor, ENTRIES_PER_CALL, |locked, _, entries| {
            values.extend(entries.iter().filter_map(|it| locked.held(it.reference, over)));
        })?;
        Ok((values, next))
    }

    /// Like [`Self::values`], for the placeholders whose keys are `wanted`. Other entries cost it nothing. `wanted` runs
    /// under a lock.
    pub fn placeholders(
        &self,
        cursor: usize,
        wanted: &dyn Fn(Key<'_>) -> bool,
    ) -> Result<(Vec<Held>, Option<usize>), Refusal> {
        let area = &self.inner.area;
        let mut placeholders = Vec::new();
        let next = self.walk_groups(Buckets::Placeholders, cursor, ENTRIES_PER_CALL, |locked, group, entries| {
            let mut needed = 0;
            for found in entries.iter().filter(|it| area.checked_entry(it.reference).meta().is_placeholder()) {
                needed |= 1 << (found.bucket % GROUP);
                placeholders.extend(locked.held(found.reference, 0).filter(|held| wanted(held.key.as_key())));
            }
            // Only the holder of the lock adds to this set.
            area.buckets(Buckets::Placeholders).remove_all(group, !needed);
        })?;
        Ok((placeholders, next))
    }
}
