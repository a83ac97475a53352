//! Lists byte values and placeholders, turns values into placeholders, and handles values whose bytes are lost.
//!
//! A value that a placeholder has *replaced* stays for a while, in this process's memory. If no quorum confirmed a write,
//! only its placeholder may survive: the hosts with the bytes are gone or have undone the write. The previous value is
//! then the newest readable one, and this host may have had its only copy.

use std::collections::BTreeMap;

use crate::error::Refusal;
use crate::record::{Body, Incarnation, Key, KeyBuf, KeyState, State, Term};
use crate::store::memory::buckets::{Buckets, GROUP};
use crate::store::memory::item::{Content, Form, Item};
use crate::store::memory::layout::Meta;
use crate::store::memory::room::Room;
use crate::store::memory::shard::Locked;
use crate::store::ops::kinds::Write;
use crate::store::{Fail, LockedKey, Store, StoreCore, WriteRole};

/// About so many entries does one call of [`Store::values`] or [`Store::placeholders`] look at.
const ENTRIES_PER_CALL: usize = 4_096;
/// How long a value is kept after it was replaced or last requested. An owner looks for the bytes of a placeholder for
/// half a minute before it falls back to an older value.
const KEPT_MS: u64 = 60_000;

/// Most values, and most bytes in total. Above either limit the oldest values are dropped.
const VALUES_MAX: usize = 1_024;
const BYTES_MAX: usize = 16 << 20;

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

/// A value that a placeholder has replaced.
pub(crate) struct Older {
    /// Incarnation and length of the bytes that replaced it.
    by: (Incarnation, u32),
    at_ms: u64,
    /// When it was last requested.
    wanted_ms: u64,
    state: State,
}

/// The replaced values, by key.
pub(crate) type Replaced = BTreeMap<KeyBuf, Older>;

/// Drops the oldest values until the rest is within the limits.
fn trim(kept: &mut Replaced) {
    let len = |older: &Older| older.state.byte_len().unwrap_or(0) as usize;
    while kept.len() > VALUES_MAX || kept.values().map(len).sum::<usize>() > BYTES_MAX {
        let oldest = kept.iter().min_by_key(|(_, older)| older.at_ms).map(|(key, _)| key.clone());
        oldest.and_then(|key| kept.remove(&key));
    }
}

impl StoreCore {
    /// Drops the values that have been kept for [`KEPT_MS`].
    pub(crate) fn forget_replaced(&self) {
        let now_ms = self.clock.now_ms();
        self.replaced.lock().retain(|_, older| now_ms < older.wanted_ms + KEPT_MS);
    }
}

impl LockedKey<'_, '_> {
    /// Saves a received state over the `local` entry. If it is a placeholder, keeps the value that it replaces.
    pub fn save_received(&mut self, local: Option<&Item>, item: &Item, content: Content<'_>) -> Result<(), Fail> {
        let (Some(local), Form::Placeholder(len)) = (local, item.form) else { return self.write_with(item, content) };
        let fallback = self.fallback_for(item, local);
        self.write_with(item, content)?;
        let by = (item.incarnation, len);
        if let Some(state) = fallback {
            self.inner.forget_replaced();
            let at_ms = self.now_ms();
            let mut kept = self.inner.replaced.lock();
            kept.insert(KeyBuf::new(self.key), Older { by, at_ms, wanted_ms: at_ms, state });
            trim(&mut kept);
        } else if let Form::Placeholder(len) = local.form
            && let mut kept = self.inner.replaced.lock()
            && !kept.is_empty()
            && let Some(older) =
                kept.get_mut(&KeyBuf::new(self.key)).filter(|older| older.by == (local.incarnation, len))
        {
            // The value that was kept for the earlier placeholder is still the newest readable one.
            older.by = by;
        }
        Ok(())
    }

    /// The state of `local`, which `placeholder` replaces, if it has bytes that an owner wrote, or is a later delete in a
    /// lower term. That delete may have freed the only bytes.
    fn fallback_for(&self, placeholder: &Item, local: &Item) -> Option<State> {
        let is_later_delete = local.is_tombstone() && local.stamp > placeholder.stamp;
        let is_fallback = is_later_delete || matches!(local.form, Form::Bytes(_));
        let state = is_fallback.then(|| self.state_of(local, self.now_ms(), u32::MAX))??;
        (is_later_delete || state.has_owners_bytes()).then_some(State { diverged: None, ..state })
    }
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

    /// The value that the key's current placeholder replaced, if it is still kept. It is the newest value whose bytes
    /// this host has; other hosts may have newer ones. Errors: Busy, Damaged.
    pub fn replaced(&self, key: Key<'_>) -> Result<Option<KeyState>, Refusal> {
        Ok(self.held(key)?.filter(|held| !held.whole).and_then(|held| self.replaced_by(held)))
    }

    fn replaced_by(&self, held: Held) -> Option<KeyState> {
        let mut kept = self.inner.replaced.lock();
        let older = kept.get_mut(&held.key).filter(|older| older.by == (held.incarnation, held.len))?;
        older.wanted_ms = self.now_ms();
        let mut state = older.state.clone();
        if let Some(ttl_ms) = &mut state.ttl_ms {
            *ttl_ms = ttl_ms.checked_sub(older.wanted_ms - older.at_ms).filter(|left| *left > 0)?;
        }
        Some(KeyState { key: held.key, state })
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
