//! Sweeps expired entries and old tombstones, and evicts values when memory is full.

use std::sync::atomic::Ordering;

use super::item::{Item, is_end_marker};
use super::layout::{ENTRY_CLASSES, Meta, Shape, unpair};
use super::shard::Locked;
use crate::error::Refusal;
use crate::placement;
use crate::record::Key;
use crate::segment::table::Owner;
use crate::store::copies::drain::Stuck;
use crate::store::{Fail, Stats, Store, StoreCore, Swept, TOMBSTONE_GRACE_MS, WriteRole};

/// Pages of entries that one eviction pass visits for each page that it needs.
const RECLAIM_PAGES: usize = 512;
/// Most steps of the CLOCK hand in one pass.
const STEPS_MAX: usize = 1 << 16;

/// If memory is full of counters and a search finds no expired one, the process waits this many milliseconds before it
/// searches for that shard again.
const SEARCH_AGAIN_MS: u64 = 100;

/// How long the sweep keeps an expired counter that has end markers: a little longer than a share can be in transit.
const END_MARKERS_OUTLIVE_MS: u64 = 1_500;

/// The purpose of an allocation, which decides the entries that it may evict.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Room {
    /// This host's own write. It may evict byte values that were not used since the CLOCK hand last passed.
    Own,
    /// A copy that every host keeps. It may evict only other owners' values, which stay readable at their owners.
    Copies,
    /// The bytes of a copy. They evict nothing, because other values are worth as much.
    Bytes,
    /// Only memory that is free. A search for more would be repeated for many entries, in vain.
    Free,
}

/// The entries that a visit to a page may free.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Visit {
    /// Expired entries and old tombstones.
    Sweep,
    /// Also entries that may be evicted for an object of this class. With `spare`, used sessions stay.
    Evict { class: usize, room: Room, spare: bool },
    /// Also tombstones of evicted values that have been sent.
    SentEvictions,
}

/// The owner of an entry, which decides how it is evicted.
enum EntryOwner {
    /// There is no cluster, or the slot has no owner. Eviction frees the entry.
    Alone,
    /// This host, in this term. Eviction deletes the key in the whole cluster.
    Own(u64),
    /// Another host, where the bytes stay readable. Or this host, provisionally.
    Others,
    /// The slot is in a handover. Nothing is evicted.
    Moving,
}

impl Locked<'_> {
    /// Which objects of a page are free (a bit each).
    pub fn free_objects(&self, page: usize) -> [u64; 4] {
        let state = self.area.page_state(page);
        let mut free = [0; 4];
        let mut next = state.free as usize;
        while next != 0 {
            let (word, bit) = ((next - 1) / 64, 1 << ((next - 1) % 64));
            self.area.expect(next <= state.carved as usize && free[word] & bit == 0, "a list of free objects");
            free[word] |= bit;
            let reference = self.area.reference(page, state.class as usize, next - 1);
            next = self.area.word(reference, 2).load(Ordering::Relaxed) as u32 as usize;
        }
        free
    }

    /// Visits the entries of a page until `enough` holds. Returns how many were freed.
    fn visit(&mut self, page: usize, visit: Visit, enough: impl Fn(&Self) -> bool) -> usize {
        let state = self.area.page_state(page);
        let class = state.class as usize;
        let free = self.free_objects(page);
        let now_ms = self.inner.clock.now_ms();
        let early_ms = self.inner.tombstones_early_ms();
        let frozen_until_ms = if visit == Visit::Sweep { self.inner.tombstones_frozen_until_ms() } else { 0 };
        let metrics = self.area.segment().metrics();
        let mut freed = 0;
        for index in (0..state.carved as usize).filter(|index| free[index / 64] & 1 << (index % 64) == 0) {
            let reference = self.area.reference(page, class, index);
            let (_, meta) = unpair(self.area.pair(reference).load(Ordering::Acquire));
            if !meta.has(Meta::LIVE) && meta.expires_at() <= frozen_until_ms {
                continue;
            }
            let early = !meta.has(Meta::LIVE) && !meta.has(Meta::PENDING) && meta.expired(|| now_ms + early_ms);
            let over = meta.expired(|| now_ms)
                && !(visit == Visit::Sweep && self.has_needed_end_markers(reference, meta, now_ms));
            if early && !self.has_diverged(reference) || over {
                self.expire_entry(reference, meta);
                freed += 1;
            } else if visit == Visit::SentEvictions && self.is_sent_eviction(reference, meta) {
                self.free_entry(reference);
                freed += 1;
            } else if let Visit::Evict { class: wanted, room, spare } = visit
                && !(spare && self.has_flag(reference, Shape::USED))
                && !meta.has(Meta::COUNTER)
                && self.evict(reference, meta, room, wanted == class)
            {
                metrics.evictions.fetch_add(u64::from(meta.has_bytes()), Ordering::Relaxed);
                freed += 1;
            } else {
                continue;
            }
            if enough(self) {
                break;
            }
        }
        freed
    }

    /// Evicts a byte value if the rules allow it. Evicts a placeholder only with `same_class`, when the allocation can
    /// reuse its entry.
    fn evict(&mut self, reference: u32, meta: Meta, room: Room, same_class: bool) -> bool {
        let cell = self.area.word(reference, 7);
        let mut shape = Shape::decode(cell.load(Ordering::Relaxed));
        let mut bytes = Vec::new();
        let (key, hash) = self.key_of(reference, &mut bytes);
        let entry_owner = self.entry_owner(key);
        // Evicting a rate limit would reset it, and evicting a session lock would release it. A session without its
        // user would escape a logout.
        if !meta.has(Meta::LIVE) || key.is_limit() || key.is_session_lock() || key.is_session_user() {
            return false;
        }
        let may = match entry_owner {
            EntryOwner::Alone | EntryOwner::Own(_) => room == Room::Own && meta.has_bytes(),
            EntryOwner::Others => room != Room::Bytes && (meta.has_bytes() || same_class),
            EntryOwner::Moving => false,
        };
        // A diverged write stays until an owner has seen it.
        if !may || meta.has(Meta::PENDING) {
            return false;
        }
        if shape.flags & Shape::REFERENCED != 0 {
            shape.flags &= !Shape::REFERENCED;
            cell.store(shape.encode(), Ordering::Relaxed);
            return false;
        }
        let evicted = match entry_owner {
            EntryOwner::Own(term) => self.delete_evicted(reference, key, hash, term).is_ok(),
            EntryOwner::Others if meta.has_bytes() => self.make_placeholder(reference, key, hash).is_ok(),
            _ => {
                self.free_entry(reference);
                if matches!(entry_owner, EntryOwner::Others) {
                    self.area.segment().table().dropped_copy();
                }
                true
            }
        };
        if evicted && key.is_session() && !matches!(entry_owner, EntryOwner::Others) {
            let used = usize::from(shape.flags & Shape::USED != 0);
            self.area.segment().annex().evicted_sessions[used].fetch_add(1, Ordering::Relaxed);
        }
        evicted
    }

    /// Whether this is the tombstone of an evicted value and has been sent. It may then be freed.
    fn is_sent_eviction(&self, reference: u32, meta: Meta) -> bool {
        let flags = Shape::decode(self.area.word(reference, 7).load(Ordering::Relaxed)).flags;
        flags & (Shape::REFERENCED | Shape::DIVERGED) == 0 && !meta.has(Meta::LIVE) && !meta.has(Meta::DIRTY)
    }

    fn entry_owner(&self, key: Key<'_>) -> EntryOwner {
        if !self.inner.options.clustered {
            return EntryOwner::Alone;
        }
        let table = self.area.segment().table();
        match table.ownership(placement::slot(key.name)) {
            (Owner::Nobody, _) => EntryOwner::Alone,
            (Owner::Frozen, _) => EntryOwner::Moving,
            // A provisional owner's tombstone could outrank the authority's value.
            (owner, term) if table.is_self(owner) && !self.inner.is_provisional(key) => EntryOwner::Own(term),
            (Owner::Member(_), _) => EntryOwner::Others,
        }
    }

    /// The owner evicts a value by deleting it, so that no copy outlives it.
    fn delete_evicted(&mut self, reference: u32, key: Key<'_>, hash: u64, term: u64) -> Result<(), Fail> {
        let mut item = self.load(reference);
        if item.term > term {
            return Err(Fail::Refused(Refusal::Busy));
        }
        // The entry is not a counter, so its whole chain is freed.
        let content = item.end(self.inner.tombstone_expiry(self.inner.clock.now_ms()));
        item.diverged = None;
        (item.term, item.stamp) = (term, self.inner.hlc());
        item.flags = Meta::DIRTY;
        self.save(key, hash, Some(reference), &item, content, None)?;
        let cell = self.area.word(reference, 7);
        let mut shape = Shape::decode(cell.load(Ordering::Relaxed));
        shape.flags &= !Shape::REFERENCED;
        cell.store(shape.encode(), Ordering::Relaxed);
        Ok(())
    }

    /// Whether this counter has end markers and expired so recently that shares of ended incarnations may still arrive.
    /// The markers keep those shares from recreating the key.
    fn has_needed_end_markers(&self, reference: u32, meta: Meta, now_ms: u64) -> bool {
        let lately = !meta.expired(|| now_ms.saturating_sub(END_MARKERS_OUTLIVE_MS));
        let may = lately && meta.has(Meta::COUNTER) && !self.has_diverged(reference);
        may && self.load(reference).shares.iter().any(is_end_marker)
    }

    fn has_diverged(&self, reference: u32) -> bool {
        self.has_flag(reference, Shape::DIVERGED)
    }

    /// Removes an expired entry or an old tombstone.
    fn expire_entry(&mut self, reference: u32, meta: Meta) {
        if self.needs_tombstone(reference, meta) && self.leave_tombstone(reference).is_ok() {
            return;
        }
        // Pin first: a degraded increment may have run since `meta` was read.
        let (_, pinned) = self.pin(reference);
        let lost = self.undelivered(reference, meta.has(Meta::PENDING) || pinned.has(Meta::PENDING));
        self.free_entry(reference);
        self.inner.lose(lost);
    }

    /// The amount that is lost with a `pending` entry. It is 0 on a host that has lost the lease: there even an owner's
    /// increments are pending, and no other host expects them.
    fn undelivered(&self, reference: u32, pending: bool) -> u64 {
        if pending && !self.inner.is_lease_status_lost() {
            self.load(reference).own_amount(self.inner.origin())
        } else {
            0
        }
    }

    /// Whether this entry must leave a tombstone on expiry, because older copies may live on elsewhere. A diverged
    /// write leaves none.
    pub(crate) fn needs_tombstone(&self, reference: u32, meta: Meta) -> bool {
        let shortened = meta.has(Meta::LIVE) && self.has_flag(reference, Shape::SHORTENED);
        shortened && self.inner.options.clustered && !self.has_diverged(reference)
    }

    /// Turns an expired entry into a tombstone that ends older copies elsewhere. The tombstone keeps the (term, stamp),
    /// so every later state also comes after it.
    pub(crate) fn leave_tombstone(&mut self, reference: u32) -> Result<(), Fail> {
        let (_, pinned) = self.pin(reference);
        let item = self.load(reference);
        let mut bytes = Vec::new();
        let (key, hash) = self.key_of(reference, &mut bytes);
        let dirty = if matches!(self.entry_owner(key), EntryOwner::Own(_)) { Meta::DIRTY } else { 0 };
        self.end_entry(key, hash, reference, item, pinned.has(Meta::PENDING), dirty).map(|_| ())
    }

    /// Replaces the pinned entry at `reference` with a tombstone of `item`, and returns its reference. If the entry is
    /// `pending`, its undelivered amount counts as lost.
    pub(crate) fn end_entry(
        &mut self,
        key: Key<'_>,
        hash: u64,
        reference: u32,
        mut item: Item,
        pending: bool,
        dirty: u64,
    ) -> Result<u32, Fail> {
        let lost = self.undelivered(reference, pending);
        let content = item.end(self.inner.tombstone_expiry(self.inner.clock.now_ms()));
        item.flags = item.flags & Meta::OWN | dirty;
        let reference = self.save(key, hash, Some(reference), &item, content, None)?;
        self.inner.lose(lost);
        Ok(reference)
    }
}

impl StoreCore {
    /// The sweep keeps tombstones up to this expiry; 0: none. A snapshot must have those that existed at its start.
    pub(crate) fn tombstones_frozen_until_ms(&self) -> u64 {
        let annex = self.area.segment().annex();
        let is_writing = annex.snapshot.writing.load(Ordering::Relaxed) != 0;
        if is_writing { u64::MAX } else { annex.position.frozen_until_ms.load(Ordering::Relaxed) }
    }

    /// How long before its expiry a tombstone may be freed now. The expiry assumes the longest grace period.
    fn tombstones_early_ms(&self) -> u64 {
        match self.area.segment().table().tombstone_grace_ms.load(Ordering::Relaxed) {
            0 => 0,
            grace_ms => TOMBSTONE_GRACE_MS.saturating_sub(grace_ms),
        }
    }

    /// Makes room for an object of `class` in `shard`, or for `pages` in the pool. Returns whether a retry makes sense.
    /// The caller must hold no lock.
    pub(crate) fn reclaim(&self, shard: usize, class: usize, pages: usize, room: Room) -> bool {
        if pages > self.area.page_count || room == Room::Free {
            return false;
        }
        let has_values =
            (0..crate::store::SHARDS).any(|index| self.area.shard(index).live_bytes.load(Ordering::Relaxed) != 0);
        let until_ms = &self.no_search_until_ms[shard];
        if !has_values && self.clock.now_ms() < until_ms.load(Ordering::Relaxed) {
            return false;
        }
        let has_room = self.search(shard, class, pages, room);
        if !has_room && !has_values && pages <= 1 {
            until_ms.store(self.clock.now_ms() + SEARCH_AGAIN_MS, Ordering::Relaxed);
        }
        has_room
    }

    /// Frees expired entries and evicts values, until there is the room that [`Self::reclaim`] wants.
    fn search(&self, shard: usize, class: usize, pages: usize, room: Room) -> bool {
        let area = &self.area;
        let enough = |locked: &Locked<'_>| {
            self.pages_free() >= pages
                || pages <= 1 && locked.index == shard && locked.shard.classes[class].load(Ordering::Relaxed) != 0
        };
        let hand = &area.global().hand;
        let bytes = |index: usize| area.shard(index).live_bytes.load(Ordering::Relaxed) != 0;
        let mut stuck = Stuck::default();
        if room == Room::Own && class < ENTRY_CLASSES && self.options.clustered {
            // Before evicting a value, free the tombstones of earlier evictions.
            for page in 0..area.page_count {
                let state = area.page_state(page);
                if state.entries_of() != Some(shard) || state.class as usize != class {
                    continue;
                }
                let Some(mut locked) = stuck.lock(self, shard) else { break };
                locked.visit(page, Visit::SentEvictions, enough);
                if enough(&locked) {
                    return true;
                }
            }
        }
        // Try this shard first, then all shards. Visit each page twice: the first visit may only clear REFERENCED.
        let passes = [(true, true), (true, false), (false, true), (false, false)];
        for (spare, mine) in passes.into_iter().skip(if self.spares_used_sessions() { 0 } else { 2 }) {
            let mut visited = 0;
            let evictable = if mine { bytes(shard) } else { (0..crate::store::SHARDS).any(bytes) };
            // Counters without a cluster have no chains, so those of other shards free no page.
            if !mine && !evictable && !self.options.clustered {
                continue;
            }
            let budget = if evictable { RECLAIM_PAGES * pages.max(1) } else { RECLAIM_PAGES / 8 };
            for _ in 0..(2 * area.page_count).min(STEPS_MAX) {
                let page = hand.fetch_add(1, Ordering::Relaxed) as usize % area.page_count;
                let Some(owner) = area.page_state(page).entries_of() else { continue };
                if mine && owner != shard {
                    continue;
                }
                let Some(mut locked) = stuck.lock(self, owner) else { continue };
                if enough(&locked) {
                    return true;
                }
                locked.visit(page, Visit::Evict { class, room, spare }, enough);
                if enough(&locked) {
                    return true;
                }
                visited += 1;
                if visited >= budget {
                    break;
                }
            }
        }
        false
    }
}

impl Store {
    /// Frees expired entries and old tombstones among about `budget` entries. Continues where the last sweep of any
    /// process ended.
    pub fn sweep(&self, budget: usize) -> Swept {
        self.inner.forget_replaced();
        let area = &self.inner.area;
        let cursor = self.segment().sweep_cursor();
        let (mut swept, mut stuck) = (Swept::default(), Stuck::default());
        let mut seen = 0;
        while seen < budget.max(1) {
            let page = cursor.fetch_add(1, Ordering::Relaxed) as usize;
            if page >= area.page_count {
                cursor.store(0, Ordering::Relaxed);
                swept.round_ended = true;
                break;
            }
            seen += 1;
            let Some(shard) = area.page_state(page).entries_of() else { continue };
            seen += area.page_state(page).carved as usize;
            if let Some(mut locked) = stuck.lock(&self.inner, shard) {
                swept.freed += locked.visit(page, Visit::Sweep, |_| false);
            }
        }
        swept
    }

    /// For processes without a node: runs a bounded sweep if 1/64 of `interval_ms` has passed since any process ran
    /// one. Otherwise it costs one load and a clock read.
    #[inline]
    pub fn sweep_if_due(&self, interval_ms: u64) {
        let next = self.segment().next_sweep_ms();
        let due = next.load(Ordering::Relaxed);
        let now_ms = self.inner.clock.now_ms();
        if now_ms >= due {
            self.sweep_now(due, now_ms, interval_ms);
        }
    }

    #[cold]
    fn sweep_now(&self, due: u64, now_ms: u64, interval_ms: u64) {
        // A round must end within the interval, so each call sweeps 1/64 of the pages.
        const PARTS: u64 = 64;
        let next = now_ms + (interval_ms / PARTS).max(1);
        let won = self.segment().next_sweep_ms().compare_exchange(due, next, Ordering::Relaxed, Ordering::Relaxed);
        if won.is_ok() {
            let area = &self.inner.area;
            let used = area.page_count.saturating_sub(self.inner.pages_free());
            let entries: u64 =
                (0..crate::store::SHARDS).map(|shard| area.shard(shard).live.load(Ordering::Relaxed)).sum();
            self.sweep((entries as usize * 2 + used + area.page_count).div_ceil(PARTS as usize));
        }
    }

    /// Deletes the live keys of a namespace that pass `filter` (called with no lock held), and returns their number.
    /// Skips shards that a paused process holds.
    pub fn flush(&self, namespace: &[u8], filter: &dyn Fn(Key<'_>) -> bool, role: WriteRole) -> usize {
        let mut stuck = Stuck::default();
        let keys = (0..self.inner.area.page_count).flat_map(|page| self.keys_of(page, 0, &mut stuck));
        keys.filter(|(_, key)| {
            let key = key.as_key();
            key.namespace == namespace && filter(key) && self.del(key, role).unwrap_or(false)
        })
        .count()
    }

    /// How full the store is.
    pub fn stats(&self) -> Stats {
        let area = &self.inner.area;
        let mut stats = Stats {
            bytes_total: (area.page_count << area.page_shift) as u64,
            pending: area.global().pending.load(Ordering::Relaxed),
            ..Stats::default()
        };
        for index in 0..crate::store::SHARDS {
            let shard = area.shard(index);
            stats.entries += shard.live.load(Ordering::Relaxed);
            stats.tombstones += shard.tombstones.load(Ordering::Relaxed);
            stats.bytes_used += shard.used.load(Ordering::Relaxed);
        }
        stats
    }
}
