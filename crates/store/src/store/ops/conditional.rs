//! Operations whose effect depends on the stored value. Only an owner can decide them.

use super::change::Change;
use super::kinds::Write;
use crate::error::Refusal;
use crate::kind::Kind;
use crate::record::{Incarnation, Key, canonical_integer};
use crate::store::memory::item::{Form, Item};
use crate::store::memory::shard::Locked;
use crate::store::{Fail, KEEP_TTL, Store, WriteRole};

impl Locked<'_> {
    /// The value of a live entry as a script reads it. Errors: Busy if the owner has only a placeholder so far.
    fn text_of(&self, reference: u32, item: &Item) -> Result<Vec<u8>, Fail> {
        match item.form {
            Form::Counter => Ok(item.total().to_string().into_bytes()),
            Form::Bytes(_) => Ok(self.load_bytes(reference, item)),
            Form::Placeholder(_) => Err(Fail::Refused(Refusal::Busy)),
            Form::Tombstone => Ok(Vec::new()),
        }
    }

    /// Returns whether the value was set, and the entry.
    pub fn set_nx(
        &mut self,
        change: &Change<'_>,
        value: &[u8],
        ttl_ms: Option<u64>,
    ) -> Result<(bool, Option<u32>), Fail> {
        self.cas(change, None, Some(value), ttl_ms)
    }

    /// Returns the new length and the entry. A missing key is created without an expiry.
    pub fn append(&mut self, change: &Change<'_>, more: &[u8]) -> Result<(usize, u32), Fail> {
        let (found, now_ms) = self.open(change);
        let (mut value, expires_at) = match &found {
            Some((reference, item)) if item.is_live(now_ms) => (self.text_of(*reference, item)?, item.expires_at),
            _ => (Vec::new(), 0),
        };
        value.extend_from_slice(more);
        let reference = self.replace_at(change, Write::Update, found, &value, expires_at)?;
        Ok((value.len(), reference))
    }

    /// If the value is `expected` (`None`: absent), replaces it with `new` (`None`: deletes it). Returns whether it
    /// matched, and the entry.
    pub fn cas(
        &mut self,
        change: &Change<'_>,
        expected: Option<&[u8]>,
        new: Option<&[u8]>,
        ttl_ms: Option<u64>,
    ) -> Result<(bool, Option<u32>), Fail> {
        if new.is_some_and(|new| new.len() > self.inner.options.value_max as usize) {
            return Err(Fail::Refused(Refusal::ValueTooLarge));
        }
        let (found, now_ms) = self.open(change);
        let live = found.as_ref().filter(|(_, item)| item.is_live(now_ms));
        let there = live.map(|(reference, _)| *reference);
        let as_expected = match (live, expected) {
            (Some((reference, item)), Some(expected)) => self.text_of(*reference, item)? == expected,
            (live, expected) => live.is_none() && expected.is_none(),
        };
        if !as_expected {
            self.unpin();
            return Ok((false, there));
        }
        match new {
            Some(new) => {
                let expires_at = match ttl_ms {
                    Some(KEEP_TTL) => live.map_or(0, |(_, item)| item.expires_at),
                    _ => self.inner.expiry_after(now_ms, ttl_ms),
                };
                let write = if there.is_some() { Write::Update } else { Write::Claim { expires: expires_at != 0 } };
                Ok((true, Some(self.replace_at(change, write, found, new, expires_at)?)))
            }
            None => {
                self.unpin();
                let (_, reference) = self.remove(change)?;
                Ok((true, reference))
            }
        }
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
        let change = Change { kind, is_undo: true, ..self.change(key, role) };
        // A counter cannot return to an earlier incarnation. Two different new ones would add up.
        let has_counter = canonical_integer(bytes).or(canonical_integer(held)).is_some();
        let before = if has_counter { Incarnation { origin: now.origin.wrapping_add(1), ..now } } else { before };
        self.run(change.hash, |locked| {
            let (found, now_ms) = locked.open(&change);
            let same = found
                .as_ref()
                .filter(|(_, item)| item.incarnation == now && item.is_live(now_ms) && !item.is_remnant());
            if same.is_none_or(|(at, item)| {
                item.form == Form::Counter && !locked.text_of(*at, item).is_ok_and(|it| it == held)
            }) {
                locked.unpin();
                return Ok(false);
            }
            locked
                .replace_in(&change, found, bytes, self.inner.expiry_after(now_ms, ttl_ms), Some(before))
                .map(|_| true)
        })
    }

    /// Like [`Self::cas_as`], for an undo that cannot [restore](Self::restore) an incarnation.
    pub fn swap_back(
        &self,
        kind: Option<Kind>,
        key: Key<'_>,
        [held, before]: [Option<&[u8]>; 2],
        ttl_ms: Option<u64>,
        role: WriteRole,
    ) -> Result<bool, Refusal> {
        let change = Change { kind, is_undo: true, ..self.change(key, role) };
        self.run(change.hash, |locked| locked.cas(&change, held, before, ttl_ms).map(|(done, _)| done))
    }

    /// Sets the value unless the key exists, and returns whether it did. Errors (nothing changed): ValueTooLarge,
    /// MemoryFull, Busy.
    pub fn set_nx(&self, key: Key<'_>, value: &[u8], ttl_ms: Option<u64>, role: WriteRole) -> Result<bool, Refusal> {
        self.cas(key, None, Some(value), ttl_ms, role)
    }

    /// Appends bytes and returns the new length. An existing key keeps its expiry; a new key has none. A canonical
    /// integer becomes a counter, as with [`Store::set`]. Errors (nothing changed): ValueTooLarge, MemoryFull, Busy.
    pub fn append(&self, key: Key<'_>, more: &[u8], role: WriteRole) -> Result<usize, Refusal> {
        let change = self.change(key, role);
        self.run(change.hash, |locked| locked.append(&change, more).map(|(len, _)| len))
    }

    /// If a read would give exactly `expected` (`None`: absent), replaces the value with `new` (`None`: deletes it).
    /// Returns whether it matched. Errors (nothing changed): ValueTooLarge, MemoryFull, Busy.
    pub fn cas(
        &self,
        key: Key<'_>,
        expected: Option<&[u8]>,
        new: Option<&[u8]>,
        ttl_ms: Option<u64>,
        role: WriteRole,
    ) -> Result<bool, Refusal> {
        self.cas_as(None, key, expected, new, ttl_ms, role)
    }

    /// Like [`Self::cas`]. The new value gets `kind`.
    pub fn cas_as(
        &self,
        kind: Option<Kind>,
        key: Key<'_>,
        expected: Option<&[u8]>,
        new: Option<&[u8]>,
        ttl_ms: Option<u64>,
        role: WriteRole,
    ) -> Result<bool, Refusal> {
        let change = Change { kind, ..self.change(key, role) };
        self.run(change.hash, |locked| locked.cas(&change, expected, new, ttl_ms).map(|(done, _)| done))
    }
}
