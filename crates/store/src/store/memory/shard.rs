//! Locks a shard and runs its redo transactions.
//!
//! A transaction is a list of word writes in the shard's journal, in shared memory. One store of their number commits
//! it. The writes are then applied in order and the journal is cleared. If a holder of the lock is killed or panics,
//! the next holder first finishes its work. So a process may die at any instruction.
//!
//! Writes to words common to all shards (a heap, or the applied request ids) are tagged. A transaction with such writes
//! also holds their shared lock, and stores its shard in `holder` before it commits. If a thread takes a shared lock and
//! finds `holder` set, it applies that shard's committed tagged writes. So the recovery of a shard takes the shared lock
//! first, and then applies only the untagged writes.

use std::sync::atomic::{AtomicU64, Ordering, compiler_fence, fence};

use super::bitfields::{join, split};
use super::layout::{Area, EntryRef, JOURNAL_LEN, Meta, SHARDS, Shard, pair, unpair};
use super::room::Room;
use crate::error::Refusal;
use crate::record::Key;
use crate::segment::damage::Damaged;
use crate::segment::mutex::{Guard, RobustMutex};
use crate::segment::waits::Wakeup;
use crate::segment::words::{load_all, store_all};
use crate::store::{Fail, StoreCore};

/// The timeout of one wait for a lock. A paused holder blocks other processes only this long.
const LOCK_MS: u64 = 20;
/// Most waits of [`LOCK_MS`] for a holder that is not paused, such as one that waits for a CPU. A busy host allows more.
const LOCK_WAITS_MAX: u64 = 10;

const PAIR: u64 = 1;
const SHARED: u64 = 2;
const TAGS: u64 = 7;

/// A locked and recovered shard, with the transaction being built.
pub(crate) struct Locked<'s> {
    pub inner: &'s StoreCore,
    pub area: &'s Area,
    pub shard: &'s Shard,
    pub index: usize,
    /// What the writes under this lock may do for memory.
    pub room: Room,
    /// Whether they may use free blocks that are so small that they fragment a value or a key.
    pub takes_scraps: bool,
    /// The bytes that they have allocated.
    pub allocated: usize,
    /// Whether they have added to the markers.
    pub has_grown_markers: bool,
    /// Whether they have tried to make a counter that may be a limit instead.
    pub may_count_as_limit: bool,
    /// Counters have no room, so they make that limit.
    pub counts_as_limit: bool,
    writes: usize,
    /// The shared lock of the transaction, with its number.
    shared: Option<(Guard<'s>, usize)>,
    _guard: Guard<'s>,
    /// It is dropped after the guard, so that the woken threads find the lock free.
    changed: Option<WakeOnDrop<'s>>,
}

struct WakeOnDrop<'s>(&'s Wakeup);

impl Drop for WakeOnDrop<'_> {
    fn drop(&mut self) {
        self.0.wake();
    }
}

impl Area {
    /// The revision of the transaction that a shard runs, or runs next, while its sequence lock is `seq`.
    pub fn revision_at(&self, seq: u64) -> u32 {
        ((seq / 2) as u32).wrapping_add(self.segment().hash_seed() as u32)
    }
}

impl StoreCore {
    /// Without `waits` it refuses a mutex that is held.
    fn take<'m>(&self, mutex: &'m RobustMutex, waits: bool) -> Result<(Guard<'m>, bool), Refusal> {
        if self.area.segment().is_damaged() {
            return Err(Refusal::Damaged);
        }
        self.area.expect(mutex.is_sound(), "a lock");
        if !waits {
            return mutex.try_lock().ok_or(Refusal::Busy);
        }
        let patience_ms = || self.area.annex().delays.patience_ms(self.clock.now_ms());
        for _ in (0..).take_while(|waits| *waits < LOCK_WAITS_MAX || waits * LOCK_MS < patience_ms()) {
            if let Ok(taken) = mutex.lock_timeout(LOCK_MS) {
                return Ok(taken);
            }
            if !mutex.is_worth_waiting_for() {
                break;
            }
        }
        Err(Refusal::Busy)
    }

    /// Locks a shard and finishes the work of a dead holder. Errors: [`Refusal::Busy`], [`Refusal::Damaged`].
    pub(crate) fn lock(&self, index: usize) -> Result<Locked<'_>, Refusal> {
        self.lock_if(index, true)
    }

    /// Like [`Self::lock`]. Without `waits` it refuses a shard that is held.
    pub(crate) fn lock_if(&self, index: usize, waits: bool) -> Result<Locked<'_>, Refusal> {
        #[cfg(feature = "testing")]
        if self.area.segment().paused_shards.load(Ordering::Relaxed).checked_shr(index as u32).unwrap_or(0) & 1 != 0 {
            return Err(Refusal::Busy);
        }
        let shard = self.area.shard(index);
        let (guard, recovered) = self.take(&shard.lock, waits)?;
        if recovered {
            self.area.segment().metrics().lock_recoveries.fetch_add(1, Ordering::Relaxed);
        }
        let mut locked = Locked {
            inner: self,
            area: &self.area,
            shard,
            index,
            room: Room::Copy,
            takes_scraps: true,
            allocated: 0,
            has_grown_markers: false,
            may_count_as_limit: false,
            counts_as_limit: false,
            writes: 0,
            shared: None,
            _guard: guard,
            changed: None,
        };
        let unlinked = shard.unlinked.iter().fold(0, |any, chain| any | chain.load(Ordering::Relaxed));
        if unlinked | shard.committed.load(Ordering::Acquire) | shard.pinned.load(Ordering::Relaxed) != 0 {
            locked.recover()?;
        }
        Ok(locked)
    }

    fn lock_shared(&self, index: usize, waits: bool) -> Result<Guard<'_>, Refusal> {
        let lock = self.area.shared_lock(index);
        let (guard, _) = self.take(&lock.mutex, waits)?;
        let holder = lock.holder.load(Ordering::Acquire) as usize;
        if holder != 0 {
            self.area.expect(holder <= SHARDS + 1, "the holder of a shared lock");
            let shard = self.area.shard(holder - 1);
            // If the holder died before its commit, the shard may be in another transaction by now.
            let (writes, shared) = split(shard.committed.load(Ordering::Acquire));
            if shared as usize == index + 1 {
                apply(&self.area, shard, writes as usize, |tags| tags & SHARED != 0);
            }
            lock.holder.store(0, Ordering::Release);
        }
        Ok(guard)
    }
}

fn apply(area: &Area, shard: &Shard, writes: usize, wanted: impl Fn(u64) -> bool) {
    // The two halves of a pair have the same tags.
    let mut journal = shard.journal.iter().take(writes).map(load_all).filter(|[tagged, _]| wanted(tagged & TAGS));
    while let Some([tagged, word]) = journal.next() {
        let offset = (tagged & !TAGS) as usize;
        if tagged & PAIR == 0 {
            area.word_at(offset).store(word, Ordering::Release);
        } else {
            let Some([_, meta]) = journal.next() else { area.damaged("a journal") };
            area.pair_at(offset).store(pair(word as i64, Meta(meta)), Ordering::Release);
        }
    }
}

impl<'s> Locked<'s> {
    /// The entry at `reference`, which must be in the arena.
    #[inline]
    pub fn entry(&self, reference: u32) -> EntryRef<'s> {
        self.area.checked_entry(reference)
    }

    /// Coarse monotonic milliseconds.
    #[inline]
    pub fn now_ms(&self) -> u64 {
        self.inner.clock.now_ms()
    }

    #[cold]
    fn recover(&mut self) -> Result<(), Refusal> {
        let (writes, shared) = split(self.shard.committed.load(Ordering::Acquire));
        if writes | shared != 0 {
            let guard = shared.checked_sub(1).map(|index| self.inner.lock_shared(index as usize, true)).transpose()?;
            self.change_entries(|| apply(self.area, self.shard, writes as usize, |tags| tags & SHARED == 0));
            self.shard.committed.store(0, Ordering::Release);
            drop(guard);
        }
        self.abort();
        Ok(())
    }

    /// The revision for the entry that the next transaction writes.
    pub fn next_revision(&self) -> u32 {
        self.area.revision_at(self.shard.seq.load(Ordering::Relaxed))
    }

    fn change_entries(&self, change: impl FnOnce()) {
        let seq = self.shard.seq.load(Ordering::Relaxed) | 1;
        self.shard.seq.store(seq, Ordering::Relaxed);
        fence(Ordering::Release);
        change();
        self.shard.seq.store(seq.wrapping_add(1), Ordering::Release);
    }

    /// Takes a shared lock for the transaction being built, which must have no other. Errors: Busy.
    pub fn take_shared(&mut self, index: usize, waits: bool) -> Result<(), Refusal> {
        debug_assert!(self.shared.as_ref().is_none_or(|(_, held)| *held == index));
        if self.shared.is_none() {
            self.shared = Some((self.inner.lock_shared(index, waits)?, index));
        }
        Ok(())
    }

    fn push(&mut self, tagged: u64, word: u64) {
        // A kill between these stores leaves an uncommitted write, which recovery ignores.
        store_all(&self.shard.journal[self.writes], [tagged, word]);
        self.writes += 1;
    }

    /// The transaction's write of `word`, if it has one.
    fn written(&self, word: &AtomicU64) -> Option<&[AtomicU64; 2]> {
        let offset = self.area.offset_of(word) as u64;
        self.shard.journal[..self.writes].iter().rfind(|[tagged, _]| tagged.load(Ordering::Relaxed) & !TAGS == offset)
    }

    fn put_tagged(&mut self, word: &AtomicU64, value: u64, tags: u64) {
        match self.written(word) {
            Some([tagged, written]) => {
                tagged.fetch_or(tags, Ordering::Relaxed);
                written.store(value, Ordering::Relaxed);
            }
            None => self.push(self.area.offset_of(word) as u64 | tags, value),
        }
    }

    /// Adds a word write.
    pub fn put(&mut self, word: &AtomicU64, value: u64) {
        self.put_tagged(word, value, 0);
    }

    /// Adds a write of a word that shards share. Its shared lock is held until the commit.
    pub fn put_shared(&mut self, word: &AtomicU64, value: u64) {
        debug_assert!(self.shared.is_some());
        self.put_tagged(word, value, SHARED);
    }

    /// Reads a word, including the transaction's uncommitted writes.
    pub fn get(&self, word: &AtomicU64) -> u64 {
        match self.written(word) {
            Some([_, written]) => written.load(Ordering::Relaxed),
            None => word.load(Ordering::Acquire),
        }
    }

    /// Adds the write of an entry's pair, once per transaction. A live counter stays PINNED until the journal is
    /// cleared. Otherwise a recovery, which repeats the write, could undo a lock-free increment.
    pub fn put_pair(&mut self, reference: u32, value: i64, mut meta: Meta) {
        if meta.is_counter() {
            self.shard.pinned.store(u64::from(reference), Ordering::Release);
            compiler_fence(Ordering::SeqCst);
            meta.0 |= Meta::PINNED;
        }
        let offset = reference as u64 * 16;
        self.push(offset | PAIR, value as u64);
        self.push((offset + 8) | PAIR, meta.0);
    }

    /// Wakes the threads that wait for `key` or its semaphore, at the latest when the lock is released.
    pub fn wake_later(&mut self, key: Key<'_>, hash: u64) {
        if let Some(semaphore) = key.semaphore().map(|semaphore| self.area.hash(semaphore)) {
            self.area.annex().widths.note(semaphore, key);
            self.inner.wakeup(semaphore).wake();
        }
        self.changed = Some(WakeOnDrop(self.inner.wakeup(hash)));
    }

    /// Commits and applies a transaction that changes no entry. A pin stays.
    pub fn commit(&mut self) {
        self.commit_by(|locked| apply(locked.area, locked.shard, locked.writes, |_| true));
    }

    /// Commits and applies a transaction that changes an entry, then releases the pin.
    pub fn finish(&mut self) {
        self.commit_by(|locked| locked.change_entries(|| apply(locked.area, locked.shard, locked.writes, |_| true)));
        self.unpin();
    }

    #[inline]
    fn commit_by(&mut self, apply: impl FnOnce(&Self)) {
        debug_assert!(self.writes <= JOURNAL_LEN);
        let shared = self.shared.as_ref().map(|(_, index)| *index);
        let holder = shared.map(|index| &self.area.shared_lock(index).holder);
        holder.inspect(|holder| holder.store(self.index as u64 + 1, Ordering::Release));
        compiler_fence(Ordering::SeqCst);
        let committed = join(self.writes as u32, shared.map_or(0, |index| index as u32 + 1));
        self.shard.committed.store(committed, Ordering::Release);
        compiler_fence(Ordering::SeqCst);
        apply(self);
        holder.inspect(|holder| holder.store(0, Ordering::Release));
        compiler_fence(Ordering::SeqCst);
        self.shard.committed.store(0, Ordering::Release);
        compiler_fence(Ordering::SeqCst);
        self.forget();
    }

    /// Discards the transaction being built.
    pub fn forget(&mut self) {
        self.writes = 0;
        self.shared = None;
    }

    /// Discards the transaction being built, releases the pin and frees the unlinked chains.
    pub fn abort(&mut self) {
        self.forget();
        self.unpin();
        self.free_unlinked();
    }

    /// Stops lock-free increments of a live counter until the pin ends, and gives its pair (without the flag).
    pub fn pin(&mut self, reference: u32) -> (i64, Meta) {
        // Only the value of a live counter changes without the lock, so any other entry's halves fit together.
        let (value, meta) = self.entry(reference).halves();
        if !meta.is_counter() {
            return (value, meta);
        }
        self.shard.pinned.store(u64::from(reference), Ordering::Release);
        compiler_fence(Ordering::SeqCst);
        let (value, meta) = self.change_pair(reference, |_, meta| meta.0 |= Meta::PINNED);
        (value, Meta(meta.0 & !Meta::PINNED))
    }

    /// Ends the pin, if there is one: clears the flag where it is still set.
    pub fn unpin(&mut self) {
        let reference = self.shard.pinned.load(Ordering::Relaxed) as u32;
        if reference != 0 {
            self.change_pair(reference, |_, meta| meta.0 &= !Meta::PINNED);
            compiler_fence(Ordering::SeqCst);
            self.shard.pinned.store(0, Ordering::Release);
        }
    }

    /// Changes a pair atomically, safe against lock-free increments. Returns the previous value and meta.
    pub fn change_pair(&self, reference: u32, change: impl Fn(&mut i64, &mut Meta)) -> (i64, Meta) {
        let changed = |now| {
            let (mut value, mut meta) = unpair(now);
            change(&mut value, &mut meta);
            Some(pair(value, meta))
        };
        let (Ok(before) | Err(before)) =
            self.entry(reference).pair.fetch_update(Ordering::AcqRel, Ordering::Acquire, changed);
        unpair(before)
    }
}

impl Drop for Locked<'_> {
    fn drop(&mut self) {
        // After an early return or a panic, uncommitted writes need no cleanup, but the pin must be released.
        if self.shard.committed.load(Ordering::Relaxed) == 0 && !self.area.segment().is_damaged() {
            self.unpin();
        }
    }
}

impl From<Damaged> for Refusal {
    fn from(_: Damaged) -> Self {
        Self::Damaged
    }
}

impl From<Refusal> for Fail {
    fn from(refusal: Refusal) -> Self {
        Self::Refused(refusal)
    }
}
