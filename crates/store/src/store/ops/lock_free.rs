//! The lock-free path: increments and reads of a live counter with only the own share, and reads of short values.
//!
//! The meta is read before the key is compared. The swap (or a read of the pair) then proves that the revision is
//! unchanged, so the entry had this key throughout. A miss, or the copy of a short value, is valid only if the shard's
//! sequence lock shows that no chain has changed.

use std::mem::MaybeUninit;
use std::sync::atomic::{Ordering, fence};

use crate::record::Key;
use crate::store::memory::layout::{EntryRef, Meta, PIECE_HEAD, Shape, pair, shard_of, tag_of, unpair};
use crate::store::{Counted, StoreCore, Ttl, Value, WriteRole};

/// A longer chain is walked under the lock, because concurrent changes may have sent the reader into another list.
const STEPS: usize = 48;

/// Longest value that is read without the lock, in words.
const SHORT: usize = 64;

/// The buffer for such a value.
pub(crate) type Short = [MaybeUninit<u64>; SHORT];

enum Lookup<'a> {
    /// The entry, its reference, and its meta before its key was compared.
    Entry(EntryRef<'a>, u32, Meta),
    Nothing,
    /// Take the lock.
    Unsure,
}

/// An answer without the lock.
pub(crate) enum Quick<T> {
    Found(T),
    Absent,
    /// Take the lock.
    Unsure,
}

pub(crate) fn same_revision(one: Meta, other: Meta) -> bool {
    one.0 >> Meta::REVISION == other.0 >> Meta::REVISION
}

impl StoreCore {
    #[inline(always)]
    fn look(&self, key: Key<'_>, hash: u64) -> Lookup<'_> {
        let area = &self.area;
        if area.segment().is_damaged() {
            return Lookup::Unsure;
        }
        let shard = area.shard(shard_of(hash));
        let seq = shard.seq.load(Ordering::Acquire);
        let (cell, shift) = area.bucket(hash);
        let mut reference = (cell.load(Ordering::Acquire) >> shift) as u32;
        for _ in 0..STEPS {
            if reference == 0 {
                fence(Ordering::Acquire);
                let quiet = seq & 1 == 0 && shard.seq.load(Ordering::Relaxed) == seq;
                return if quiet { Lookup::Nothing } else { Lookup::Unsure };
            }
            let Some(entry) = area.entry(reference) else { return Lookup::Unsure };
            let word = entry.words[2].load(Ordering::Acquire);
            if (word >> 32) as u32 == tag_of(hash) {
                let before = entry.meta();
                if entry.key_is(key) {
                    return Lookup::Entry(entry, reference, before);
                }
            }
            reference = word as u32;
        }
        Lookup::Unsure
    }

    /// Changes a counter without the lock. `next` maps the value and the remaining milliseconds to the new value, which
    /// may be the same. `None`: the caller must take the lock.
    #[inline(always)]
    pub(crate) fn try_increment(
        &self,
        key: Key<'_>,
        hash: u64,
        role: WriteRole,
        mut next: impl FnMut(i64, Option<u64>) -> Option<i64>,
    ) -> Option<Counted> {
        let Lookup::Entry(entry, reference, first) = self.look(key, hash) else { return None };
        let (cell, incarnation) = (entry.pair, entry.incarnation());
        let set = self.flags(Meta::OWN | Meta::DIRTY | if self.makes_pending(role) { Meta::PENDING } else { 0 });
        let (mut value, mut meta) = entry.halves();
        loop {
            if !meta.has(Meta::LIVE | Meta::COUNTER)
                || meta.0 & (Meta::PINNED | Meta::SHARES) != 0
                || !same_revision(meta, first)
            {
                return None;
            }
            let mut ttl_ms = None;
            if meta.expires_at() != 0 {
                // The clock is read after the pair, so an increment never counts past the expiry that it saw.
                ttl_ms = Some(meta.expires_at().checked_sub(self.clock.now_ms()).filter(|left| *left > 0)?);
            }
            let after = next(value, ttl_ms)?;
            if after == value && cell.load(Ordering::Acquire) == pair(value, meta) {
                return Some(Counted { value, incarnation, created: false, ttl_ms });
            }
            let swapped = pair(after, Meta(meta.0 | set));
            match cell.compare_exchange(pair(value, meta), swapped, Ordering::SeqCst, Ordering::Acquire) {
                Ok(_) => {
                    self.wakeup(hash).wake();
                    if set & !meta.0 & Meta::DIRTY != 0 {
                        self.hint(self.area.page_of(reference));
                    }
                    if set & !meta.0 & Meta::PENDING != 0 {
                        self.count_pending(false, true);
                        self.count_degraded(key);
                    }
                    return Some(Counted { value: after, incarnation, created: false, ttl_ms });
                }
                Err(other) => (value, meta) = unpair(other),
            }
        }
    }

    /// The value, meta and reference of a live entry, read without the lock.
    #[inline]
    fn peek(&self, key: Key<'_>, hash: u64) -> Quick<(i64, Meta, u32)> {
        match self.look(key, hash) {
            Lookup::Nothing => Quick::Absent,
            Lookup::Unsure => Quick::Unsure,
            Lookup::Entry(entry, reference, before) => {
                fence(Ordering::Acquire);
                let (value, meta) = unpair(entry.pair.load(Ordering::Acquire));
                if !meta.has(Meta::LIVE) || !same_revision(meta, before) {
                    return Quick::Unsure;
                }
                Quick::Found((value, meta, reference))
            }
        }
    }

    /// Reads a counter or a short value without the lock. The bytes are copied to `short`.
    #[inline]
    pub(crate) fn peek_value<'s>(&self, key: Key<'_>, hash: u64, short: &'s mut Short) -> Quick<Value<'s>> {
        let seq = &self.area.shard(shard_of(hash)).seq;
        let before = seq.load(Ordering::Acquire);
        match self.peek(key, hash) {
            Quick::Found((_, meta, _)) if meta.expired(|| self.clock.now_ms()) => Quick::Absent,
            Quick::Found((value, meta, _)) if meta.has(Meta::COUNTER) && !meta.has(Meta::SHARES) => {
                Quick::Found(Value::Int(value))
            }
            Quick::Found((value, meta, reference)) if meta.has_bytes() => {
                let bytes = self.peek_bytes(reference, value as u64, short);
                fence(Ordering::Acquire);
                // Every transaction that changes or frees an entry's bytes also changes `seq`.
                let quiet = before & 1 == 0 && seq.load(Ordering::Relaxed) == before;
                bytes.filter(|_| quiet).map_or(Quick::Unsure, |bytes| Quick::Found(Value::Bytes(bytes.into())))
            }
            Quick::Absent => Quick::Absent,
            _ => Quick::Unsure,
        }
    }

    /// Copies an entry's bytes, if they are in one piece and no records precede them. `value` is then their length.
    #[inline]
    fn peek_bytes<'s>(&self, reference: u32, value: u64, short: &'s mut Short) -> Option<&'s [u8]> {
        let shape = Shape::decode(self.area.word(reference, 7).load(Ordering::Acquire));
        let len = usize::try_from(value).ok().filter(|len| (1..=SHORT * 8).contains(len))?;
        // The CLOCK hand has cleared the flag. Only a read under the lock can set it again.
        if shape.flags & Shape::REFERENCED == 0 {
            return None;
        }
        let words = &mut short[..len.div_ceil(8)];
        let mut head = [MaybeUninit::uninit()];
        let is_read =
            self.area.read_words(shape.chain, 0, &mut head) && self.area.read_words(shape.chain, PIECE_HEAD, words);
        // SAFETY: if `is_read`, `read_words` has initialised `head` and `words`. Any bit pattern is a valid byte.
        unsafe {
            let whole = is_read && head[0].assume_init() == (len as u64) << 32;
            whole.then(|| std::slice::from_raw_parts(words.as_ptr().cast::<u8>(), len))
        }
    }

    /// Reads an expiry without the lock.
    #[inline]
    pub(crate) fn peek_ttl(&self, key: Key<'_>, hash: u64) -> Quick<Ttl> {
        match self.peek(key, hash) {
            Quick::Found((_, meta, _)) if meta.expires_at() == 0 => Quick::Found(Ttl::NoExpiry),
            Quick::Found((_, meta, _)) => match meta.expires_at().checked_sub(self.clock.now_ms()) {
                Some(left) if left > 0 => Quick::Found(Ttl::Ms(left)),
                _ => Quick::Found(Ttl::NoKey),
            },
            Quick::Absent => Quick::Found(Ttl::NoKey),
            Quick::Unsure => Quick::Unsure,
        }
    }
}

/// Where the entry of a key was, and what it held. The default: the key had no entry.
#[cfg(feature = "testing")]
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Revision(u32, u128);

#[cfg(feature = "testing")]
impl crate::store::Store {
    /// A value that differs from `known` after every change of the key's entry.
    pub fn revision(&self, key: Key<'_>, known: Revision) -> Revision {
        let at = |reference| {
            let (value, meta) = self.inner.area.checked_entry(reference).halves();
            Revision(reference, pair(value, Meta(meta.0 & !Meta::DIRTY)))
        };
        if known.0 != 0 && at(known.0) == known {
            return known;
        }
        match self.inner.look(key, self.inner.area.hash(key)) {
            Lookup::Entry(_, reference, _) => at(reference),
            Lookup::Nothing | Lookup::Unsure => Revision::default(),
        }
    }
}
