//! One key under the lock of its shard. Operations and merges read and write its entry through [`LockedKey`].
//!
//! A step that may write first *pins* the entry, so that no lock-free increment comes between its read and its write.
//! The pin ends with the write, or else with the lock. A shard has one pin, so a caller that goes on with another entry
//! under the same lock must end it first.

use crate::error::Refusal;
use crate::kind::Kind;
use crate::record::{Key, Stamp, State};
use crate::segment::Segment;
use crate::segment::damage::guard;
use crate::store::memory::item::{Content, Form, Item, expiry_after};
use crate::store::memory::layout::{ENTRY_HEAD, EntryRef, Meta, shard_of};
use crate::store::memory::room::Room;
use crate::store::memory::shard::Locked;
use crate::store::{Fail, RequestId, Store, StoreCore, WriteRole};

/// A reply has a placeholder for a longer value. The caller already has the bytes, or reads them when it needs them.
const STATE_BYTES_MAX: u32 = 4096;
/// Most attempts of one operation. It makes room between them.
const ATTEMPTS: usize = 12;
/// From this attempt on, a write uses scraps instead of evicting more.
const SCRAPS_FROM_ATTEMPT: usize = 2;

/// One attempt at an operation on one key.
pub(crate) struct LockedKey<'a, 's> {
    pub shard: &'a mut Locked<'s>,
    pub inner: &'s StoreCore,
    pub segment: &'s Segment,
    pub key: Key<'a>,
    pub hash: u64,
    /// The key's entry, which may be a tombstone. [`Self::write`] and [`Self::free`] keep it current.
    pub at: Option<u32>,
    /// The role of a change. A merge does not read it.
    pub role: WriteRole,
    /// A write records this id in its own transaction.
    pub request: Option<RequestId>,
    /// The stamp that the caller has given the change, if any.
    pub named_stamp: Stamp,
    /// The kind of what the change writes; `None`: as [`Kind::of_write`] says. A write sets it to the kind that it has chosen.
    pub new_kind: Option<Kind>,
    /// The change restores the value from before a refused call.
    pub is_undo: bool,
    /// The time of the last [`Self::open`], in coarse monotonic milliseconds.
    pub opened_ms: u64,
    pub has_written: bool,
    /// The entry is the reason why the change has written nothing, so the reply has its state.
    pub explains_refusal: bool,
}

/// What [`LockedKey::open`] has found.
pub(crate) struct Loaded {
    /// The entry, which may be a tombstone or have expired.
    pub item: Option<Item>,
    /// Coarse monotonic milliseconds.
    pub now_ms: u64,
}

impl Loaded {
    pub fn live(&self) -> Option<&Item> {
        self.item.as_ref().filter(|item| item.is_live(self.now_ms))
    }

    /// The expiry for a TTL in milliseconds; 0: none.
    pub fn expiry_after(&self, ttl_ms: Option<u64>) -> u64 {
        expiry_after(self.now_ms, ttl_ms)
    }
}

impl<'a, 's> LockedKey<'a, 's> {
    /// Finds `key`, which has this `hash`, in its shard.
    #[inline]
    pub fn new(shard: &'a mut Locked<'s>, key: Key<'a>, hash: u64) -> Self {
        debug_assert_eq!(shard_of(hash), shard.index);
        Self {
            inner: shard.inner,
            segment: shard.inner.area.segment(),
            at: shard.find(key, hash),
            shard,
            key,
            hash,
            role: WriteRole::Degraded,
            request: None,
            named_stamp: Stamp::NONE,
            new_kind: None,
            is_undo: false,
            opened_ms: 0,
            has_written: false,
            explains_refusal: false,
        }
    }

    /// Coarse monotonic milliseconds.
    #[inline]
    pub fn now_ms(&self) -> u64 {
        self.inner.clock.now_ms()
    }

    pub fn entry(&self) -> Option<EntryRef<'s>> {
        Some(self.inner.area.checked_entry(self.at?))
    }

    /// Loads the entry. Without a pin, lock-free increments may still change a counter.
    pub fn item(&self) -> Option<Item> {
        Some(self.shard.load(self.at?))
    }

    /// Pins and loads the entry.
    pub fn pinned_item(&mut self) -> Option<Item> {
        self.shard.pin(self.at?);
        self.item()
    }

    /// Pins and loads the entry, then reads the time.
    pub fn open(&mut self) -> Loaded {
        let item = self.pinned_item();
        self.opened_ms = self.now_ms();
        Loaded { item, now_ms: self.opened_ms }
    }

    /// The bytes of the entry, which holds `item`. They are empty unless `item` is a byte value.
    pub fn bytes_of(&self, item: &Item) -> Vec<u8> {
        self.at.map_or_else(Vec::new, |at| self.shard.load_bytes(at, item))
    }

    /// The state of the entry, which holds `item`; `None`: expired. A value of more than `whole_max` bytes becomes a
    /// placeholder.
    pub fn state_of(&self, item: &Item, now_ms: u64, whole_max: u32) -> Option<State> {
        self.shard.state_with(self.at?, item, now_ms, item.form.len().is_none_or(|len| len <= whole_max))
    }

    /// The entry's state at `now_ms` for a reply; `None`: missing or expired. A long value becomes a placeholder.
    pub fn answer_state(&self, now_ms: u64) -> Option<State> {
        self.state_of(&self.item()?, now_ms, STATE_BYTES_MAX)
    }

    /// Saves `item` with its shares. A byte value keeps the bytes of the entry. On an error nothing changes.
    pub fn write(&mut self, item: &Item) -> Result<(), Fail> {
        self.write_with(item, Content::Shares)
    }

    /// Like [`Self::write`]; `content` says what becomes of the entry's chain.
    pub fn write_with(&mut self, item: &Item, content: Content<'_>) -> Result<(), Fail> {
        let keeps_bytes = matches!((content, item.form), (Content::Shares, Form::Bytes(_))) && self.at.is_some();
        let bytes = keeps_bytes.then(|| self.bytes_of(item));
        let content = bytes.as_deref().map_or(content, Content::Bytes);
        self.at = Some(self.shard.save(self.key, self.hash, self.at, item, content, self.request)?);
        self.has_written = true;
        Ok(())
    }

    /// Replaces the pinned entry with a tombstone of `item`, which the other hosts get. If the entry is `pending`, its
    /// undelivered amount counts as lost.
    pub fn end(&mut self, item: Item, pending: bool) -> Result<(), Fail> {
        self.at.map_or(Ok(()), |at| self.shard.end_entry(self.key, self.hash, at, item, pending, Meta::DIRTY))
    }

    /// Frees the entry, and leaves no tombstone.
    pub fn free(&mut self) {
        self.at.take().inspect(|at| self.shard.free_entry(*at));
    }
}

impl Store {
    /// Calls `look` under the lock of the key's shard. It must need no memory. Errors: Busy, Damaged.
    pub(crate) fn look_at<R>(&self, key: Key<'_>, look: impl FnOnce(&LockedKey<'_, '_>) -> R) -> Result<R, Refusal> {
        let hash = self.hash(key);
        guard(|| Ok(look(&LockedKey::new(&mut self.inner.lock(shard_of(hash))?, key, hash))))?
    }

    /// Runs `attempt` under the lock of the key's shard. On [`Fail::Need`] it does what `room` allows, and retries.
    pub(crate) fn attempt_for<R>(
        &self,
        hash: u64,
        room: Room,
        mut attempt: impl FnMut(&mut Locked<'_>) -> Result<R, Fail>,
    ) -> Result<R, Refusal> {
        let mut tried = 0;
        let mut takes_scraps = room == Room::Free;
        let mut counts_as_limit = false;
        guard(|| {
            loop {
                let mut locked = self.inner.lock(shard_of(hash))?;
                locked.room = room;
                locked.takes_scraps = takes_scraps;
                locked.counts_as_limit = counts_as_limit;
                let result = attempt(&mut locked);
                let Locked { allocated, has_grown_markers, may_count_as_limit, .. } = locked;
                drop(locked);
                let Err(Fail::Need(need)) = result else {
                    if has_grown_markers {
                        self.inner.trim_markers(allocated.max(ENTRY_HEAD));
                    }
                    if allocated != 0 && room == Room::Own && self.inner.options.clustered {
                        self.inner.after_write(allocated);
                    }
                    return result
                        .map_err(|fail| if let Fail::Refused(refusal) = fail { refusal } else { Refusal::MemoryFull });
                };
                tried += 1;
                // Scraps join to larger blocks when their neighbours are freed. So a write leaves a few, and evicts instead.
                let may_evict = takes_scraps || need.is_capped || room == Room::Own && self.inner.slack_used() != 0;
                // Other writers may take what it frees, so it frees more each time.
                let bytes = need.bytes + (tried - 1) * (tried - 1) * 128;
                let has_room =
                    may_evict && room != Room::Free && tried < ATTEMPTS && self.inner.make_room(need, bytes, room);
                if has_room || !takes_scraps {
                    takes_scraps |= !has_room || tried >= SCRAPS_FROM_ATTEMPT;
                } else if may_count_as_limit && need.kind == Kind::Counter {
                    self.inner.count_counter_as_limit();
                    counts_as_limit = true;
                    takes_scraps = false;
                    tried = 0;
                } else {
                    // A load reports what it has left out by itself.
                    if room != Room::Free {
                        self.inner.count_refusal(need.kind);
                    }
                    return Err(Refusal::MemoryFull);
                }
            }
        })?
    }

    /// Runs `attempt` under the lock of the key's shard. If that lacks memory, it does what `room` allows, and retries.
    /// Errors: those of `attempt`, MemoryFull, Busy, Damaged.
    pub(crate) fn run_on<R>(
        &self,
        key: Key<'_>,
        room: Room,
        mut attempt: impl FnMut(&mut LockedKey<'_, '_>) -> Result<R, Fail>,
    ) -> Result<R, Refusal> {
        let hash = self.hash(key);
        self.attempt_for(hash, room, |shard| attempt(&mut LockedKey::new(shard, key, hash)))
    }

    /// Like [`Self::run_on`], for a change that a script makes. What it writes gets `kind`.
    pub(crate) fn change<R>(
        &self,
        key: Key<'_>,
        role: WriteRole,
        kind: Option<Kind>,
        mut attempt: impl FnMut(&mut LockedKey<'_, '_>) -> Result<R, Fail>,
    ) -> Result<R, Refusal> {
        let role = self.role_for(key, role);
        self.run_on(key, Room::Own, |locked| {
            locked.role = role;
            locked.new_kind = kind;
            attempt(locked)
        })
    }

    /// A provisional owner writes as a host without an owner. Its term could outrank the authority's writes.
    #[inline]
    pub(crate) fn role_for(&self, key: Key<'_>, role: WriteRole) -> WriteRole {
        if self.inner.is_provisional(key) { WriteRole::Degraded } else { role }
    }
}
