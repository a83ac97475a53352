//! Tracks changed entries and returns their states for replication and hinted handoff.
//!
//! The DIRTY and PENDING flags in an entry's meta are authoritative; they are set in the same swap as the value. Two sets
//! of buckets hint at the entries to visit. If a killed process leaves a hint missing, the sweep restores it.

use std::sync::atomic::Ordering;

use crate::error::Refusal;
use crate::metrics::Dropped;
use crate::record::{Body, Key, KeyBuf, KeyState, State};
use crate::store::memory::buckets::{Buckets, Found, GROUP, Stuck, cursor_at, resume};
use crate::store::memory::layout::Meta;
use crate::store::{Drain, Drained, Store, StoreCore};

/// A pass over the hinted groups. It collects the applied request ids at its start and returns them at its end, when it
/// has returned every entry that these requests changed.
#[derive(Default)]
pub(crate) struct DrainPass {
    running: bool,
    /// A group was skipped, so the request ids wait for the end of another pass.
    missed: bool,
    /// Next group.
    group: usize,
    /// Shards that a paused process holds, and until when they are skipped (coarse monotonic milliseconds).
    stuck: Stuck,
    stuck_until_ms: u64,
    applied: Vec<(u64, u64)>,
}

/// How long draining skips a shard that stays stuck, before it waits for its lock again.
const STUCK_MS: u64 = 1_000;

/// Most request ids that wait for a pass without a stuck shard. Above that the oldest are dropped, so no batch carries
/// them.
const APPLIED_MAX: usize = 100_000;

/// Most buckets that a step of draining loads ahead. A tick seldom has more changes.
const PRELOADED_MAX: usize = 256;

impl StoreCore {
    /// Records that the bucket has an entry with the flags of `meta`, and wakes the node for a dirty one.
    pub(crate) fn hint(&self, bucket: usize, meta: Meta) {
        self.hint_quietly(bucket, meta);
        if meta.has(Meta::DIRTY) {
            self.area.segment().ring();
        }
    }

    /// Like [`Self::hint`], but lets the node rest.
    #[inline(never)]
    pub(crate) fn hint_quietly(&self, bucket: usize, meta: Meta) {
        for (flag, buckets) in [(Meta::DIRTY, Buckets::Dirty), (Meta::PENDING, Buckets::Pending)] {
            if meta.has(flag) {
                self.area.buckets(buckets).insert(bucket);
            }
        }
    }

    /// Appends the group's dirty entries to `out`, up to a length of `max`. Returns whether all of them fit. `None`: a
    /// paused process holds the shard.
    fn drain_group(&self, group: usize, max: usize, out: &mut Vec<Drain>, stuck: &mut Stuck) -> Option<bool> {
        let mut locked = stuck.lock(self, group)?;
        let (bits, now_ms) = (self.area.buckets(Buckets::Dirty).take(group), self.clock.now_ms());
        let mut is_complete = true;
        for Found { reference, bucket } in locked.entries_in(group, bits) {
            let entry = self.area.checked_entry(reference);
            let meta = Meta(entry.words[1].load(Ordering::SeqCst));
            if !meta.has(Meta::DIRTY) {
                continue;
            }
            if out.len() >= max {
                self.hint(bucket, meta);
                is_complete = false;
                continue;
            }
            // Peers learn of an expired entry only by its tombstone, if it leaves one.
            if locked.is_due_for_tombstone(reference) {
                let _ = locked.leave_tombstone(reference);
            }
            let (_, meta) = locked.change_pair(reference, |_, meta| meta.0 &= !Meta::DIRTY);
            let item = locked.load(reference);
            if let Some(copy) = locked.copy_of(reference, &item, now_ms).or_else(|| locked.owed_copy(reference, &item))
            {
                let unconfirmed = item.tracked_share(copy.key.as_key(), now_ms).filter(|it| it.unconfirmed() != 0);
                out.push(Drain { copy, pending: meta.has(Meta::PENDING), unconfirmed });
            }
        }
        Some(is_complete)
    }
}

impl Store {
    /// Appends the states of at most `max` changed entries to `out` and returns their number. At the end of a pass it
    /// adds the ids of the requests whose effects have been drained. Draining clears an entry's DIRTY flag; see
    /// [`Store::mark_dirty`].
    pub fn drain(&self, max: usize, out: &mut Drained) -> usize {
        self.drain_up_to(max, usize::MAX, out)
    }

    /// Like [`Self::drain`], but ends with the group of buckets that brings the values to `bytes_max` bytes.
    pub fn drain_up_to(&self, max: usize, bytes_max: usize, out: &mut Drained) -> usize {
        let mut bytes = 0;
        let mut pass = self.inner.drain.lock();
        let before = out.copies.len();
        let max = before + max;
        // A resumed pass leaves changes in groups that it has already visited to the next pass.
        out.resumed = pass.running;
        if !pass.running {
            pass.missed = false;
            pass.group = 0;
            self.inner.area.global().unsent_bytes.store(0, Ordering::Relaxed);
            for list in &self.inner.applied {
                pass.applied.append(&mut list.lock());
            }
            let surplus = pass.applied.len().saturating_sub(APPLIED_MAX);
            pass.applied.drain(..surplus);
            self.annex().count_dropped(Dropped::RequestId, surplus);
            if self.now_ms() >= pass.stuck_until_ms {
                pass.stuck = Stuck::default();
            }
            pass.stuck.forget_free(&self.inner);
        }
        let dirty = self.inner.area.buckets(Buckets::Dirty);
        let buckets = std::iter::successors(dirty.next(pass.group * GROUP), |bucket| dirty.next(bucket + 1));
        let buckets: Vec<usize> = buckets.take(PRELOADED_MAX).collect();
        out.copies.reserve(buckets.len());
        self.inner.area.preload(buckets.into_iter());
        out.ended = loop {
            let Some(group) = dirty.next_group(pass.group) else { break true };
            let first = out.copies.len();
            if first >= max || bytes >= bytes_max {
                break false;
            }
            let stuck = pass.stuck;
            let drained = self.inner.drain_group(group, max, &mut out.copies, &mut pass.stuck);
            bytes += out.copies[first..].iter().map(|it| it.copy.state.body.size()).sum::<usize>();
            if stuck != pass.stuck {
                pass.stuck_until_ms = self.now_ms() + STUCK_MS;
            }
            if drained == Some(false) {
                break false;
            }
            // A paused process must not delay the changes in other shards.
            pass.missed |= drained.is_none();
            pass.group = group + 1;
        };
        out.missed = pass.missed;
        pass.running = !out.ended;
        if out.ended && !pass.missed {
            out.applied.append(&mut pass.applied);
        }
        out.copies.len() - before
    }

    /// Whether the last [`Store::drain`] has left changes in a shard that a paused process holds.
    pub fn has_stuck_changes(&self) -> bool {
        self.inner.drain.lock().missed
    }

    /// Marks a key as changed again, after a failed delivery.
    pub fn mark_dirty(&self, key: Key<'_>) {
        let _ = self.mark(key, Meta::DIRTY);
    }

    /// Marks a counter as changed and its own share as unacknowledged. Every [`Store::rescan_dirty`] finds it until an
    /// owner acknowledges the share. `false`: the key has no entry or has expired. Errors (nothing changed): Busy, Damaged.
    pub fn mark_pending(&self, key: Key<'_>) -> Result<bool, Refusal> {
        self.mark(key, Meta::DIRTY | Meta::PENDING)
    }

    fn mark(&self, key: Key<'_>, flags: u64) -> Result<bool, Refusal> {
        let flags = self.inner.flags(flags);
        self.look_at(key, |locked| {
            let Some((at, item)) = locked.at.zip(locked.item()) else { return false };
            if flags != 0 {
                // Only a counter has shares; other entries become pending only by a diverged write. No owner would
                // acknowledge a counter to which this segment has contributed nothing.
                let own = item.shares.has_writer(self.origin()) || item.diverged.is_some();
                let flags = if item.is_counter() && own { flags } else { flags & !Meta::PENDING };
                let (_, before) = locked.shard.change_pair(at, |_, meta| meta.0 |= flags);
                let after = Meta(before.0 | flags);
                self.inner.count_pending(before.has(Meta::PENDING), after.has(Meta::PENDING));
                self.inner.hint(self.inner.area.bucket_of(locked.hash), after);
            }
            !item.has_expired(self.now_ms())
        })
    }

    /// Visits every entry and restores the hints of dirty ones. Marks pending entries as dirty, so that they are sent
    /// again, and returns their number.
    pub fn rescan_dirty(&self) -> usize {
        let (area, mut stuck) = (&self.inner.area, Stuck::default());
        for group in area.groups_from(0) {
            let Some(locked) = stuck.lock(&self.inner, group) else { continue };
            for Found { reference, bucket } in locked.group(group) {
                self.inner.hint(bucket, area.checked_entry(reference).meta());
            }
        }
        self.resend_pending(&|_| true)
    }

    /// Marks the pending entries as dirty whose keys `again` accepts. Returns the number of all pending entries.
    pub fn resend_pending(&self, again: &dyn Fn(Key<'_>) -> bool) -> usize {
        let (area, buckets) = (&self.inner.area, self.inner.area.buckets(Buckets::Pending));
        let (mut pending, mut stuck, mut bytes) = (0, Stuck::default(), Vec::new());
        for group in std::iter::successors(buckets.next_group(0), |group| buckets.next_group(group + 1)) {
            let Some(locked) = stuck.lock(&self.inner, group) else { continue };
            for Found { reference, bucket } in locked.entries_in(group, buckets.take(group)) {
                if area.checked_entry(reference).words[1].load(Ordering::SeqCst) & Meta::PENDING == 0 {
                    continue;
                }
                pending += 1;
                let dirty = if again(locked.key_of(reference, &mut bytes).0) { Meta::DIRTY } else { 0 };
                locked.change_pair(reference, |_, meta| meta.0 |= dirty);
                self.inner.hint(bucket, Meta(Meta::PENDING | dirty));
            }
        }
        area.global().pending.store(pending as u64, Ordering::Relaxed);
        pending
    }

    /// Returns about `max_bytes` of states, tombstones included, and the next cursor. A value longer than
    /// `whole_max(key)` becomes a placeholder, unless it is a diverged write. `whole_max` runs with no lock held, and
    /// its `None` skips the key.
    ///
    /// A scan sees every entry that exists throughout. The work per call is bounded, so an empty result may still have
    /// a next cursor. Errors (the scan can go on from the same cursor): Busy, Damaged.
    pub fn scan_up_to(
        &self,
        cursor: u64,
        max_bytes: usize,
        whole_max: &dyn Fn(Key<'_>) -> Option<u32>,
    ) -> Result<(Vec<KeyState>, Option<u64>), Refusal> {
        self.scan_with(cursor, max_bytes, whole_max, &|_, _| false)
    }

    /// Like [`Self::scan_up_to`], but a longer value stays whole if `needs_bytes` accepts its key and length.
    pub fn scan_with(
        &self,
        cursor: u64,
        max_bytes: usize,
        whole_max: &dyn Fn(Key<'_>) -> Option<u32>,
        needs_bytes: &dyn Fn(Key<'_>, u32) -> bool,
    ) -> Result<(Vec<KeyState>, Option<u64>), Refusal> {
        const ENTRIES_PER_CALL: usize = 4_096;
        let (mut copies, mut bytes, mut seen) = (Vec::new(), 0, 0);
        let (first, first_in) = resume(cursor);
        for group in self.inner.area.groups_from(first) {
            if seen >= ENTRIES_PER_CALL {
                return Ok((copies, Some(cursor_at(group, 0))));
            }
            let keys = self.keys_of(group, first_in(group))?;
            seen += keys.len().max(1);
            for (reference, key) in keys {
                let Some(whole_max) = whole_max(key.as_key()) else { continue };
                if bytes >= max_bytes {
                    return Ok((copies, Some(cursor_at(group, reference))));
                }
                let state = self.pulled_state(key.as_key(), whole_max)?;
                let is_needed = matches!(state, Some(State { body: Body::Placeholder { len }, .. }) if needs_bytes(key.as_key(), len));
                if let Some(state) = if is_needed { self.state(key.as_key())? } else { state } {
                    bytes += 128 + key.as_bytes().len() + state.body.size();
                    copies.push(KeyState { key, state });
                }
            }
        }
        Ok((copies, None))
    }

    /// What a pull gets of `key`. A value of more than `whole_max` bytes becomes a placeholder, unless it is diverged.
    /// An owed counter comes with no time left, because no ledger has its amount yet. Errors: Busy, Damaged.
    pub fn pulled_state(&self, key: Key<'_>, whole_max: u32) -> Result<Option<State>, Refusal> {
        match self.state_up_to(key, whole_max)? {
            Some(state) if state.is_diverged_set() => self.state(key),
            Some(state) => Ok(Some(state)),
            None => self.owed_state(key),
        }
    }

    /// The keys of a group with their references, from the reference `first` on, tombstones included. Errors:
    /// Busy, Damaged.
    pub(crate) fn keys_of(&self, group: usize, first: u32) -> Result<Vec<(u32, KeyBuf)>, Refusal> {
        let locked = self.inner.lock_group(group)?;
        let mut bytes = Vec::new();
        let with_key = |reference| Some((reference, self.inner.area.key_buf(reference, &mut bytes)?));
        Ok(locked.group_from(group, first).into_iter().filter_map(with_key).collect())
    }
}
