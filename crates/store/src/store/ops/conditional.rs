//! Operations whose effect depends on the stored value. Only an owner can decide them.

use super::kinds::Write;
use crate::error::Refusal;
use crate::kind::Kind;
use crate::record::{Incarnation, Key, canonical_integer};
use crate::store::memory::item::{Form, Item};
use crate::store::{Fail, KEEP_TTL, LockedKey, Store, WriteRole};

impl LockedKey<'_, '_> {
    /// The value of a live entry as a script reads it. Errors: Busy if the owner has only a placeholder so far.
    pub fn text_of(&self, item: &Item) -> Result<Vec<u8>, Refusal> {
        match item.form {
            Form::Counter => Ok(item.total().to_string().into_bytes()),
            Form::Placeholder(_) => Err(Refusal::Busy),
            Form::Bytes(_) | Form::Tombstone => Ok(self.bytes_of(item)),
        }
    }

    /// Returns the new length. A missing key is created without an expiry.
    pub fn append(&mut self, more: &[u8]) -> Result<usize, Fail> {
        let loaded = self.open();
        let (mut value, expires_at) = match loaded.live() {
            Some(item) => (self.text_of(item)?, item.expires_at),
            None => (Vec::new(), 0),
        };
        value.extend_from_slice(more);
        self.replace_at(Write::Update, &loaded, &value, expires_at)?;
        Ok(value.len())
    }

    /// If the value is `expected` (`None`: absent), replaces it with `new` (`None`: deletes it). Returns whether it
    /// matched.
    pub fn cas(&mut self, expected: Option<&[u8]>, new: Option<&[u8]>, ttl_ms: Option<u64>) -> Result<bool, Fail> {
        self.check_len(new.unwrap_or_default())?;
        let loaded = self.open();
        let live = loaded.live();
        let as_expected = match (live, expected) {
            (Some(item), Some(expected)) => self.text_of(item)? == expected,
            _ => live.is_none() && expected.is_none(),
        };
        if !as_expected {
            self.explains_refusal = live.is_some();
        } else if let Some(new) = new {
            let expires_at = match ttl_ms {
                Some(KEEP_TTL) => live.map_or(0, |item| item.expires_at),
                _ => loaded.expiry_after(ttl_ms),
            };
            let write = if live.is_some() { Write::Update } else { Write::Claim { expires: expires_at != 0 } };
            self.replace_at(write, &loaded, new, expires_at)?;
        } else {
            self.remove()?;
        }
        Ok(as_expected)
    }
}

impl Store {
    /// If the key still has the bytes `held` of incarnation `now`, restores the `bytes` of `before` and returns `true`. The
    /// write has the same id on every host that makes it, and gets `kind`. Errors (nothing changed): MemoryFull, Busy.
    pub fn restore(
        &self,
        kind: Option<Kind>,
        key: Key<'_>,
        [before, now]: [Incarnation; 2],
        [bytes, held]: [&[u8]; 2],
        ttl_ms: Option<u64>,
        role: WriteRole,
    ) -> Result<bool, Refusal> {
        // A counter cannot return to an earlier incarnation. Two different new ones would add up.
        let has_counter = canonical_integer(bytes).or(canonical_integer(held)).is_some();
        let before = if has_counter { Incarnation { origin: now.origin.wrapping_add(1), ..now } } else { before };
        self.change(key, role, kind, |locked| {
            locked.is_undo = true;
            let loaded = locked.open();
            let is_held = |item: &Item| !item.is_counter() || locked.text_of(item).is_ok_and(|it| it == held);
            let is_same = loaded.live().is_some_and(|it| it.incarnation == now && !it.is_remnant() && is_held(it));
            if is_same {
                locked.replace_in(&loaded, bytes, loaded.expiry_after(ttl_ms), Some(before))?;
            }
            Ok(is_same)
        })
    }

    /// For an undo that cannot [restore](Self::restore) an incarnation: replaces `held` with `before`. `None` stands for
    /// an absent key. Returns whether it matched. Errors (nothing changed): ValueTooLarge, MemoryFull, Busy.
    pub fn swap_back(
        &self,
        kind: Option<Kind>,
        key: Key<'_>,
        [held, before]: [Option<&[u8]>; 2],
        ttl_ms: Option<u64>,
        role: WriteRole,
    ) -> Result<bool, Refusal> {
        self.change(key, role, kind, |locked| {
            locked.is_undo = true;
            locked.cas(held, before, ttl_ms)
        })
    }
}
