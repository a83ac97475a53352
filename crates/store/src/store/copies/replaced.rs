//! Keeps values that a placeholder has replaced, for a while and in this process's memory.
//!
//! If no quorum confirmed a write, only its placeholder may survive: the hosts with the bytes are gone or have undone
//! the write. The previous value is then the newest readable one, and this host may have had its only copy.

use std::collections::BTreeMap;

use crate::error::Refusal;
use crate::record::{Incarnation, Key, KeyBuf, KeyState, State};
use crate::store::memory::item::{Content, Form, Item};
use crate::store::{Fail, Held, LockedKey, Store, StoreCore};

/// How long a value is kept after it was replaced or last requested. An owner looks for the bytes of a placeholder for
/// half a minute before it falls back to an older value.
const KEPT_MS: u64 = 60_000;

/// Most values, and most bytes in total. Above either limit the oldest values are dropped.
const VALUES_MAX: usize = 1_024;
const BYTES_MAX: usize = 16 << 20;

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

    /// The state of `local`, which `placeholder` replaces, if it has bytes, or is a delete that the placeholder's
    /// owner has not seen. That delete may have freed the only bytes.
    fn fallback_for(&self, placeholder: &Item, local: &Item) -> Option<State> {
        let is_unseen_delete = local.is_tombstone() && (local.stamp > placeholder.stamp || local.diverged.is_some());
        let is_wanted = is_unseen_delete || matches!(local.form, Form::Bytes(_));
        let state = is_wanted.then(|| self.state_of(local, self.now_ms(), u32::MAX))??;
        state.can_be_fallback().then_some(State { diverged: None, ..state })
    }
}

impl Store {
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
}
