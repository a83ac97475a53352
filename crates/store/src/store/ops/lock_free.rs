//! The lock-free path: increments and reads of a live counter with an open share, and reads of short values.
//!
//! A reader may follow a reference into memory that has another use by then. So what it has found is valid only if the
//! shard's sequence lock is unchanged. From then on the revision in the meta guards the entry: the swap of an increment
//! fails if any transaction has come between.

use std::mem::MaybeUninit;
use std::sync::atomic::{Ordering, fence};

use crate::kind::Kind;
use crate::record::{Key, Lane};
use crate::store::memory::entry::is_moderate;
use crate::store::memory::item::is_lasting;
use crate::store::memory::layout::{EntryRef, Meta, Shape, pair, shard_of, unpair};
use crate::store::{Counted, Store, StoreCore, Value, WriteRole};

/// A longer chain is walked under the lock, because concurrent changes may have sent the reader into another list.
const STEPS: usize = 48;

/// Longest value that is read without the lock, in words.
const SHORT: usize = 64;

/// The buffer for such a value.
pub(crate) type Short = [MaybeUninit<u64>; SHORT];

/// The entry of a key, with its words at one moment.
#[derive(Clone, Copy)]
struct Seen<'a> {
    entry: EntryRef<'a>,
    meta: Meta,
    shape: Shape,
    /// The shard's sequence lock. If it is odd, a transaction may have written only some of the entry's words.
    seq: u64,
}

/// The answer needs the lock.
pub(crate) struct Unsure;

/// An answer without the lock. `Ok(None)`: the key is absent.
type Quick<T> = Result<Option<T>, Unsure>;

impl StoreCore {
    #[inline(always)]
    fn look(&self, key: Key<'_>, hash: u64) -> Quick<Seen<'_>> {
        let area = &self.area;
        if area.segment().is_damaged() {
            return Err(Unsure);
        }
        let seq = area.shard(shard_of(hash)).seq.load(Ordering::Acquire);
        let mut reference = area.first_of(area.bucket_of(hash));
        for _ in 0..STEPS {
            let Some(entry) = area.entry(reference) else {
                let is_absent = reference == 0 && seq & 1 == 0 && self.is_unchanged(hash, seq);
                return if is_absent { Ok(None) } else { Err(Unsure) };
            };
            let meta = entry.meta();
            if meta.matches(hash) {
                let shape = entry.shape();
                if entry.key_is_of_shape(key, shape) {
                    let seen = Seen { entry, meta, shape, seq };
                    return if self.is_unchanged(hash, seq) { Ok(Some(seen)) } else { Err(Unsure) };
                }
                if shape.has(Shape::KEY_CHAIN) {
                    break;
                }
            }
            reference = entry.next();
        }
        Err(Unsure)
    }

    /// Whether no transaction of the shard has begun or ended since its sequence lock was `seq`. An entry's memory is
    /// freed only after such an end.
    #[inline(always)]
    fn is_unchanged(&self, hash: u64, seq: u64) -> bool {
        fence(Ordering::Acquire);
        self.area.shard(shard_of(hash)).seq.load(Ordering::Relaxed) == seq
    }

    /// Changes a counter without the lock. `next` maps its entry, value and remaining milliseconds to the new value,
    /// which may be the same, and to bits for the entry's uses. `None`: the caller must take the lock.
    #[inline(always)]
    pub(crate) fn try_increment(
        &self,
        key: Key<'_>,
        role: WriteRole,
        mut next: impl FnMut(EntryRef<'_>, i64, Option<u64>) -> Option<(i64, u64)>,
    ) -> Option<Counted> {
        let hash = self.area.hash(key);
        let Seen { entry, meta: first, shape, .. } = self.look(key, hash).ok()??;
        let (cell, incarnation) = (entry.pair, entry.incarnation());
        let mut set = self.flags(Meta::OWN | Meta::DIRTY);
        if self.lane(role) == Lane::Detached {
            set |= self.detached_flags(key.is_limit(), entry, shape, role)?;
        }
        // A transaction pins a counter before it writes the shape, so a meta without the pin belongs to `shape`.
        let (mut value, mut meta) = (entry.halves().0, first);
        loop {
            if !meta.has_total() {
                return None;
            }
            let mut ttl_ms = None;
            if shape.expires_at() != 0 {
                // The clock is read after the pair, so an increment never counts past the expiry that it saw.
                ttl_ms = Some(shape.expires_at().checked_sub(self.clock.now_ms()).filter(|left| *left > 0)?);
            }
            let (after, uses) = next(entry, value, ttl_ms).filter(|(after, _)| is_moderate((*after).into()))?;
            let changed = Meta(meta.0 | uses | if after == value { 0 } else { set });
            let counted =
                Counted { value: after, incarnation, created: false, is_limit: meta.is_of(Kind::Limit), ttl_ms };
            if after == value {
                // The pair vouches for the incarnation only if it is read later. A swap has that order by itself.
                fence(Ordering::Acquire);
                if cell.load(Ordering::Acquire) == pair(value, changed) {
                    return Some(counted);
                }
            }
            let news = Meta(changed.0 & !meta.0 & (Meta::DIRTY | Meta::PENDING));
            if news.0 != 0 {
                // Also before the swap, in case this process is killed right after it.
                self.hint_quietly(self.area.bucket_of(hash), news);
            }
            match cell.compare_exchange(pair(value, meta), pair(after, changed), Ordering::SeqCst, Ordering::Acquire) {
                Ok(_) => {
                    self.wakeup(hash).wake();
                    if news.0 != 0 {
                        self.announce(key, hash, news);
                    }
                    return Some(counted);
                }
                Err(other) => (value, meta) = unpair(other),
            }
            if !meta.has_revision_of(first) {
                return None;
            }
        }
    }

    /// The further flags of a detached increment. `None`: it must open a share.
    #[cold]
    fn detached_flags(&self, is_limit: bool, entry: EntryRef<'_>, shape: Shape, role: WriteRole) -> Option<u64> {
        let ttl_ms = || (shape.expires_at() != 0).then(|| shape.expires_at().saturating_sub(self.clock.now_ms()));
        let has_share = entry.counts_detached(shape) || !is_lasting(is_limit, ttl_ms());
        has_share.then(|| if self.makes_pending(role) { Meta::PENDING } else { 0 })
    }

    /// Records that an increment has set the flags of `news`.
    #[inline(never)]
    fn announce(&self, key: Key<'_>, hash: u64, news: Meta) {
        self.hint(self.area.bucket_of(hash), news);
        if news.is_pending() {
            self.count_pending(false, true);
            self.count_degraded(key);
        }
    }

    /// A live entry with its value, read without the lock.
    #[inline(always)]
    fn peek(&self, key: Key<'_>, hash: u64) -> Quick<(i64, Seen<'_>)> {
        let Some(seen) = self.look(key, hash)? else { return Ok(None) };
        let (value, meta) = unpair(seen.entry.pair.load(Ordering::Acquire));
        let is_whole = seen.seq & 1 == 0 || seen.meta.0 & (Meta::COUNTER | Meta::PINNED) == Meta::COUNTER;
        let is_valid = is_whole && meta.is_live() && meta.has_revision_of(seen.meta);
        if is_valid { Ok(Some((value, Seen { meta, ..seen }))) } else { Err(Unsure) }
    }

    /// Reads a counter or a short value without the lock. The bytes are copied to `short`.
    #[inline]
    pub(crate) fn peek_value<'s>(&self, key: Key<'_>, hash: u64, short: &'s mut Short) -> Quick<Value<'s>> {
        let Some((value, Seen { entry, meta, shape, seq })) = self.peek(key, hash)? else { return Ok(None) };
        if shape.expired(|| self.clock.now_ms()) {
            return Ok(None);
        }
        let read = if meta.0 & (Meta::COUNTER | Meta::SHARES) == Meta::COUNTER {
            Value::Int(value)
        } else {
            let bytes = meta.has_bytes().then(|| self.peek_bytes(entry.chain(), value as u64, short)).flatten();
            Value::Bytes(bytes.filter(|_| self.is_unchanged(hash, seq)).ok_or(Unsure)?.into())
        };
        count_use(entry, value, meta);
        Ok(Some(read))
    }

    /// Copies an entry's bytes, if they are in one piece and no records precede them. `value` is then their length.
    #[inline]
    fn peek_bytes<'s>(&self, chain: u32, value: u64, short: &'s mut Short) -> Option<&'s [u8]> {
        let len = usize::try_from(value).ok().filter(|len| (1..=SHORT * 8).contains(len))?;
        // A piece this short fits into the words of an entry.
        let [head, data @ ..] = self.area.entry(chain)?.words;
        if head.load(Ordering::Relaxed) != (len as u64) << 32 {
            return None;
        }
        for (word, cell) in short.iter_mut().zip(&data[..len.div_ceil(8)]) {
            word.write(cell.load(Ordering::Relaxed));
        }
        // SAFETY: `len` fits into `short`, so the loop has initialised `len` bytes. Any bit pattern is a valid byte.
        Some(unsafe { std::slice::from_raw_parts(short.as_ptr().cast(), len) })
    }

    /// [`Store::is_pending`] without the lock. `None`: take it.
    #[inline]
    pub(crate) fn peek_pending(&self, key: Key<'_>, hash: u64) -> Option<bool> {
        let seen = self.look(key, hash).ok()?;
        Some(seen.is_some_and(|it| it.meta.is_pending() || it.shape.is_diverged()))
    }

    /// Reads an expiry without the lock. It may have passed; 0: none.
    #[inline]
    pub(crate) fn peek_expiry(&self, key: Key<'_>) -> Quick<u64> {
        Ok(self.peek(key, self.area.hash(key))?.map(|(_, seen)| seen.shape.expires_at()))
    }
}

/// Counts a read of an entry that had this value and meta, unless another thread has changed it since.
#[inline(always)]
pub(crate) fn count_use(entry: EntryRef<'_>, value: i64, meta: Meta) {
    if !meta.has(Meta::USES) {
        let (before, after) = (pair(value, meta), pair(value, Meta(meta.0 + Meta::USE)));
        let _ = entry.pair.compare_exchange(before, after, Ordering::Relaxed, Ordering::Relaxed);
    }
}

impl Store {
    /// Counts a read that this host has answered for another, so that eviction spares the key.
    pub fn count_read(&self, key: Key<'_>) {
        if let Ok(Some((value, seen))) = self.inner.peek(key, self.hash(key)) {
            count_use(seen.entry, value, seen.meta);
        }
    }
}

#[cfg(feature = "testing")]
impl Store {
    /// A value that differs after every change of the key's entry.
    pub fn revision(&self, key: Key<'_>) -> Revision {
        let hash = self.hash(key);
        let find = || self.inner.lock(shard_of(hash)).ok()?.find(key, hash);
        let reference = if matches!(self.inner.look(key, hash), Ok(None)) { None } else { find() };
        reference.map_or(Revision::Absent { hash }, |reference| self.revision_at(reference))
    }

    #[inline]
    fn revision_at(&self, reference: u32) -> Revision {
        let (value, meta) = self.inner.area.checked_entry(reference).halves();
        Revision::Present { reference, value, meta: meta.0 & !(Meta::DIRTY | Meta::USES) }
    }

    /// Whether the key of `known` surely has that revision still. It needs no look at the key.
    #[inline]
    pub fn is_current(&self, known: Revision) -> bool {
        match known {
            Revision::Absent { hash } => self.inner.area.first_of(self.inner.area.bucket_of(hash)) == 0,
            Revision::Present { reference, .. } => self.revision_at(reference) == known,
        }
    }
}

/// Where the entry of a key was, and what it held.
#[cfg(feature = "testing")]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum Revision {
    Absent { hash: u64 },
    Present { reference: u32, value: i64, meta: u64 },
}
