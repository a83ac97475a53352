//! Sweeps expired entries and old tombstones.

use std::sync::atomic::Ordering;

use super::buckets::{Buckets, Found, GROUP, Stuck};
use super::item::{Content, Item};
use super::layout::{EntryRef, Meta, Shape};
use super::shard::Locked;
use crate::error::Refusal;
use crate::kind::Kind;
use crate::record::{Key, Stamp};
use crate::segment::damage::guard;
use crate::store::locked_key::LockedKey;
use crate::store::memory::room::Room;
use crate::store::{Fail, Store, StoreCore, Swept, TOMBSTONE_GRACE_MS, WriteRole};

/// How long the sweep keeps an expired counter that may be needed: longer than a lease, and than a share can be in transit.
const NEEDED_FOR_MS: u64 = 1_500;

impl Locked<'_> {
    /// Frees what has expired in a group. Returns the number of its entries.
    fn sweep(&mut self, group: usize, swept: &mut Swept) -> usize {
        let now_ms = self.now_ms();
        let grace_ms = self.area.table().tombstone_grace_ms.load(Ordering::Relaxed);
        // The expiry of a tombstone assumes the longest grace period.
        let early_ms = if grace_ms == 0 { 0 } else { TOMBSTONE_GRACE_MS.saturating_sub(grace_ms) };
        let frozen_until_ms = self.inner.tombstones_frozen_until_ms();
        let entries = self.group(group);
        for &Found { reference, bucket } in &entries {
            let entry = self.entry(reference);
            let meta = entry.meta();
            let shape = entry.shape();
            let is_over = if self.is_owed(reference) {
                self.sweep_owed(reference, now_ms)
            } else if meta.is_live() {
                shape.expired(|| now_ms) && !self.may_be_needed(reference, now_ms)
            } else {
                // A diverged delete waits for its replay, however long its host is away.
                let is_due = !shape.is_diverged() && shape.expired(|| now_ms + early_ms);
                is_due && shape.expires_at() > frozen_until_ms && !self.inner.waits_for_absent(|| self.load(reference))
            };
            if is_over {
                if !meta.is_live() {
                    self.area.annex().swept_delete.raise(self.inner.stored_at(entry));
                }
                self.expire_entry(reference);
                swept.freed += 1;
            } else {
                self.inner.hint(bucket, meta);
            }
        }
        if entries.is_empty() {
            // A killed process has left the bits.
            self.area.buckets(Buckets::Used).take(group);
        }
        self.free_deferred();
        entries.len()
    }

    /// Whether this expired entry is a counter that stays for now. Its end markers keep late shares from recreating the
    /// key. And the other side of a cut may extend the counter, and lack its last increments.
    fn may_be_needed(&self, reference: u32, now_ms: u64) -> bool {
        let entry = self.entry(reference);
        let meta = entry.meta();
        let has_lived_within = |ms: u64| !entry.shape().expired(|| now_ms.saturating_sub(ms));
        let is_owners = meta.has_own() && !meta.is_pending() && meta.kind() != Kind::Limit;
        let has_end_markers = || entry.chain() != 0 && !self.load(reference).shares.ends.is_empty();
        let has_begun_before_a_loss = || entry.incarnation().stamp < self.area.annex().missed_at.get();
        let may_be_extended = || {
            has_lived_within(NEEDED_FOR_MS)
                || self.inner.is_lease_status_lost()
                || has_lived_within(TOMBSTONE_GRACE_MS) && has_begun_before_a_loss()
        };
        self.inner.options.clustered
            && meta.is_counter()
            && !entry.shape().is_diverged()
            && (is_owners && may_be_extended() || has_lived_within(NEEDED_FOR_MS) && has_end_markers())
    }

    /// Removes an expired entry or an old tombstone. `false`: the entry has become a tombstone.
    pub(super) fn expire_entry(&mut self, reference: u32) -> bool {
        if self.is_owed(reference) {
            self.lose_owed(reference);
        }
        let is_kept = self.needs_tombstone(reference) && self.leave_tombstone(reference).is_ok();
        if !is_kept {
            self.drop_entry(reference);
        }
        !is_kept
    }

    /// Frees an entry. If it is pending, its undelivered amount counts as lost.
    pub(super) fn drop_entry(&mut self, reference: u32) {
        let (_, pinned) = self.pin(reference);
        let lost = self.undelivered(reference, pinned.is_pending());
        self.free_entry(reference);
        lost.inspect(|item| self.inner.report_losses(item, None));
    }

    /// A `pending` entry, if its end loses amounts. It does not on a host that has lost the lease: there even an owner's
    /// increments are pending, and no other host expects them.
    fn undelivered(&self, reference: u32, pending: bool) -> Option<Item> {
        (pending && !self.inner.is_lease_status_lost()).then(|| self.load(reference))
    }

    /// Whether this entry must leave a tombstone on expiry, because older copies may live on elsewhere. A diverged
    /// write without a base has replaced nothing.
    pub(crate) fn needs_tombstone(&self, reference: u32) -> bool {
        let entry = self.entry(reference);
        let shortened = entry.meta().is_live() && entry.shape().has(Shape::SHORTENED);
        let lacks_base = |item: Item| item.diverged.is_some_and(|write| write.lacks_base(item.term, item.stamp));
        shortened && self.inner.options.clustered && !(entry.shape().is_diverged() && lacks_base(self.load(reference)))
    }

    /// Whether the entry has expired and must leave a tombstone. A pending share is left to hinted handoff, and an
    /// owed counter to its drain.
    pub(crate) fn is_due_for_tombstone(&self, reference: u32) -> bool {
        let entry = self.entry(reference);
        let is_share = entry.meta().is_pending() && !entry.shape().is_diverged();
        !is_share
            && self.needs_tombstone(reference)
            && entry.shape().expired(|| self.now_ms())
            && !self.is_owed(reference)
    }

    /// Turns an expired entry into a tombstone that ends older copies elsewhere. The tombstone keeps the (term, stamp),
    /// so every later state also comes after it. A diverged write becomes a diverged delete, so that its base ends too.
    pub(crate) fn leave_tombstone(&mut self, reference: u32) -> Result<(), Fail> {
        let (_, pinned) = self.pin(reference);
        let mut item = self.load(reference);
        let mut bytes = Vec::new();
        let (key, hash) = self.key_of(reference, &mut bytes);
        if item.diverged.is_some() {
            let content = item.end(self.inner.tombstone_expiry(self.now_ms()));
            item.mark_pending();
            let mut save = |content| self.save(key, hash, Some(reference), &item, content, None).map(drop);
            // Without memory for the time of the write, it ranks as the oldest one over its base.
            return if content == Content::Drop {
                save(Content::Shares).or_else(|_| save(content))
            } else {
                save(content)
            };
        }
        let dirty = if self.own_term(key).is_some() { Meta::DIRTY } else { 0 };
        self.end_entry(key, hash, reference, item, pinned.is_pending(), dirty)
    }

    /// Replaces the pinned entry at `reference` with a tombstone of `item`. If the entry is `pending`, its undelivered
    /// amount counts as lost.
    pub(crate) fn end_entry(
        &mut self,
        key: Key<'_>,
        hash: u64,
        reference: u32,
        mut item: Item,
        pending: bool,
        dirty: u64,
    ) -> Result<(), Fail> {
        let lost = self.undelivered(reference, pending);
        let content = item.end(self.inner.tombstone_expiry(self.now_ms()));
        item.flags = dirty;
        self.save(key, hash, Some(reference), &item, content, None)?;
        lost.inspect(|item| self.inner.report_losses(item, None));
        Ok(())
    }
}

impl StoreCore {
    /// The sweep keeps tombstones up to this expiry; 0: none. A snapshot must have those that existed at its start.
    pub(crate) fn tombstones_frozen_until_ms(&self) -> u64 {
        let annex = self.area.annex();
        let is_writing = annex.snapshot.writing.seems_set();
        if is_writing { u64::MAX } else { annex.position.frozen_until_ms.load(Ordering::Relaxed) }
    }

    /// When this host has stored the `tombstone`.
    pub(super) fn stored_at(&self, tombstone: EntryRef<'_>) -> Stamp {
        let ago_ms = (self.clock.now_ms() + TOMBSTONE_GRACE_MS).saturating_sub(tombstone.shape().expires_at());
        self.area.segment().time_ago(ago_ms, &self.clock).max(tombstone.stamp())
    }
}

impl Store {
    /// Frees expired entries and old tombstones among about `budget` entries, and restores the hints that a killed
    /// process did not set. Continues where the last sweep of any process ended.
    pub fn sweep(&self, budget: usize) -> Swept {
        self.inner.forget_replaced();
        let (area, cursor) = (&self.inner.area, self.segment().sweep_cursor());
        let (mut swept, mut stuck, mut seen) = (Swept::default(), Stuck::default(), 0);
        while seen < budget.max(1) {
            let Some(group) = area.groups_from(cursor.load(Ordering::Relaxed) as usize).next() else {
                cursor.store(0, Ordering::Relaxed);
                self.inner.recount_bytes();
                swept.round_ended = true;
                break;
            };
            cursor.store(group as u64 + 1, Ordering::Relaxed);
            swept.progress = (1_000 * (group + 1) / (area.bucket_count() / GROUP)) as u32;
            seen += stuck.lock(&self.inner, group).map_or(0, |mut locked| locked.sweep(group, &mut swept)).max(1);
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
        // A round must end within the interval, so each call sweeps twice its part of the entries.
        const PARTS: u64 = 64;
        const SWEEP_MIN: usize = 256;
        let next = now_ms + (interval_ms / PARTS).max(1);
        let won = self.segment().next_sweep_ms().compare_exchange(due, next, Ordering::Relaxed, Ordering::Relaxed);
        if won.is_ok() {
            let [entries, _] = self.inner.usage_where(|_| true);
            self.sweep(SWEEP_MIN.max((entries / (PARTS / 2)) as usize));
        }
    }

    /// Frees the entry of `key` if it has expired, so that no drain gets it. Errors: Busy, Damaged.
    fn forget_expired(&self, key: Key<'_>) -> Result<(), Refusal> {
        let now_ms = self.now_ms();
        self.run_on(key, Room::Own, |LockedKey { shard, at, .. }| {
            let found = at.filter(|at| !shard.needs_tombstone(*at) && shard.load(*at).has_expired(now_ms));
            found.inspect(|at| shard.drop_entry(*at));
            Ok(())
        })
    }

    /// Deletes the live keys of a namespace that pass `filter` (called with no lock held), and returns their number.
    /// Errors (some keys may be deleted): Busy, Damaged.
    pub fn flush(&self, namespace: &[u8], filter: &dyn Fn(Key<'_>) -> bool, role: WriteRole) -> Result<usize, Refusal> {
        let mut deleted = 0;
        for group in self.inner.area.groups_from(0) {
            for (_, key) in guard(|| self.keys_of(group, 0))?? {
                let key = key.as_key();
                if key.namespace == namespace && self.inner.knows_drains() && filter(key) {
                    self.forget_expired(key)?;
                }
                let is_deleted = key.without_ledger().namespace == namespace && filter(key) && self.del(key, role)?;
                deleted += usize::from(is_deleted && !key.is_ledger());
            }
        }
        Ok(deleted)
    }
}
