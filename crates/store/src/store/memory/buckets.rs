//! Finds entries by their buckets: sets of buckets, and walks over them.
//!
//! An entry never changes its bucket or its reference. So a walk in the order of groups and references meets each entry
//! that exists throughout, once.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::SeqCst;

use super::layout::{Area, Slice};
use super::shard::Locked;
use crate::error::Refusal;
use crate::kind::Kind;
use crate::record::{Key, KeyState};
use crate::segment::words::ones_of;
use crate::store::{Store, StoreCore};

/// A *group* has so many consecutive buckets, all of one shard. It is the step of a walk.
pub(crate) const GROUP: usize = 64;
/// The number of bucket sets: nine for kinds, and the four others of [`Buckets`].
pub(crate) const SETS: usize = 13;

/// The buckets that may have a certain sort of entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Buckets {
    /// Any entry.
    Used,
    Dirty,
    Pending,
    Placeholders,
    /// See [`Buckets::of`].
    Kind(Kind),
}

impl Buckets {
    /// The buckets that may have an entry of `kind`.
    pub fn of(kind: Kind) -> Self {
        match kind {
            // A search for these begins only when they fill much of the memory, so they need no set.
            Kind::Counter | Kind::Keep | Kind::Lock => Self::Used,
            Kind::LooseMarker => Self::Kind(Kind::Lock),
            Kind::Marker => Self::Kind(Kind::Counter),
            _ => Self::Kind(kind),
        }
    }
}

/// A bit for each bucket, and above these a bit for each group. A bit may be set needlessly.
pub(crate) struct BucketSet {
    pub groups: Slice<AtomicU64>,
    pub summary: Slice<AtomicU64>,
}

impl BucketSet {
    #[inline]
    pub fn insert(&self, bucket: usize) {
        let group = bucket / GROUP;
        // The summary is checked even if the group has the bit: a process may have been killed between the two writes.
        for (word, bit) in [(&self.groups[group], bucket % GROUP), (&self.summary[group / 64], group % 64)] {
            if word.load(SeqCst) & 1 << bit == 0 {
                word.fetch_or(1 << bit, SeqCst);
            }
        }
    }

    pub fn remove(&self, bucket: usize) {
        self.remove_all(bucket / GROUP, 1 << (bucket % GROUP));
    }

    /// Removes the buckets of `group` that `bits` has.
    pub fn remove_all(&self, group: usize, bits: u64) {
        self.groups[group].fetch_and(!bits, SeqCst);
    }

    /// The buckets of `group`, a bit each.
    pub fn bits(&self, group: usize) -> u64 {
        self.groups[group].load(SeqCst)
    }

    /// Removes the buckets of `group`, and returns them.
    pub fn take(&self, group: usize) -> u64 {
        self.groups[group].swap(0, SeqCst)
    }

    /// The first group from `group` on that has a bucket.
    pub fn next_group(&self, mut group: usize) -> Option<usize> {
        while group < self.groups.len() {
            let summary = &self.summary[group / 64];
            let marked = summary.load(SeqCst) >> (group % 64);
            if marked == 0 {
                group = (group / 64 + 1) * 64;
                continue;
            }
            group += marked.trailing_zeros() as usize;
            if self.bits(group) != 0 {
                return Some(group);
            }
            // Clear the summary bit, then read the group again. A later writer sets the summary bit itself.
            summary.fetch_and(!(1 << (group % 64)), SeqCst);
            if self.bits(group) != 0 {
                summary.fetch_or(1 << (group % 64), SeqCst);
                return Some(group);
            }
            group += 1;
        }
        None
    }

    /// The first bucket from `bucket` on.
    pub fn next(&self, bucket: usize) -> Option<usize> {
        let mut from = bucket;
        loop {
            let group = self.next_group(from / GROUP)?;
            from = from.max(group * GROUP);
            match self.bits(group) >> (from % GROUP) {
                0 => from = (group + 1) * GROUP,
                bits => return Some(from + bits.trailing_zeros() as usize),
            }
        }
    }
}

impl Area {
    #[inline]
    pub fn buckets(&self, buckets: Buckets) -> &BucketSet {
        let index = match buckets {
            Buckets::Kind(kind) => kind as usize,
            Buckets::Used => 9,
            Buckets::Dirty => 10,
            Buckets::Pending => 11,
            Buckets::Placeholders => 12,
        };
        &self.sets[index]
    }

    /// Loads the first entries of `buckets` into the processor's cache, all at the same time.
    pub fn preload(&self, buckets: impl Iterator<Item = usize>) {
        const DEPTH: usize = 4;
        // With other work between two loads, the processor would have fewer on their way.
        let mut references: Vec<u32> = buckets.map(|bucket| bucket as u32).collect();
        references.iter_mut().for_each(|it| *it = self.first_of(*it as usize));
        for _ in 0..DEPTH {
            references.retain(|reference| *reference != 0);
            // Without the lock a reference can be stale, which only loads other memory.
            references.iter_mut().for_each(|it| *it = self.entry(*it).map_or(0, |entry| entry.preload().next()));
        }
        std::hint::black_box(references);
    }

    /// The groups that have entries, from `first` on.
    pub fn groups_from(&self, first: usize) -> impl Iterator<Item = usize> {
        let used = self.buckets(Buckets::Used);
        std::iter::successors(used.next_group(first), move |group| used.next_group(group + 1))
    }
}

impl Store {
    /// Yields `copies`, and loads the buckets of several into the processor's cache at the same time. In a large store,
    /// waiting for memory takes most of the time of a merge.
    pub fn preloading<'c>(&self, copies: &'c [KeyState]) -> impl Iterator<Item = &'c KeyState> {
        self.preloading_by(copies, |copy| copy.key.as_key())
    }

    /// Like [`Self::preloading`], for any items that have a key.
    pub fn preloading_by<'c, T>(&self, items: &'c [T], key_of: fn(&T) -> Key<'_>) -> impl Iterator<Item = &'c T> {
        const AT_ONCE: usize = 32;
        let area = &self.inner.area;
        let load = move |some: &&[T]| area.preload(some.iter().map(|item| area.bucket_of(area.hash(key_of(item)))));
        items.chunks(AT_ONCE).inspect(load).flatten()
    }
}

/// An entry that a walk has found.
#[derive(Clone, Copy)]
pub(crate) struct Found {
    pub reference: u32,
    pub bucket: usize,
}

/// The position in a walk from which it meets this entry again.
pub(crate) fn cursor_at(group: usize, reference: u32) -> u64 {
    (group as u64) << 32 | u64::from(reference)
}

/// The group of a cursor, and the first reference in `group` that a walk from the cursor meets.
pub(crate) fn resume(cursor: u64) -> (usize, impl Fn(usize) -> u32) {
    let first = (cursor >> 32) as usize;
    (first, move |group| if group == first { cursor as u32 } else { 0 })
}

/// Shards whose lock timed out during one walk. The walk waits once per shard, not once per group. It suits only a walk
/// that is repeated: any other must return the refusal of [`StoreCore::lock_group`].
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Stuck(u64);

impl Stuck {
    /// Locks the shard of `group`, unless it was stuck before.
    pub fn lock<'s>(&mut self, inner: &'s StoreCore, group: usize) -> Option<Locked<'s>> {
        let shard = inner.area.shard_of_bucket(group * GROUP);
        if self.0 >> shard & 1 != 0 {
            return None;
        }
        let locked = inner.lock(shard).ok();
        self.0 |= u64::from(locked.is_none()) << shard;
        locked
    }

    /// Forgets the shards that are free again. It does not wait for the others.
    pub fn forget_free(&mut self, inner: &StoreCore) {
        for shard in ones_of(self.0) {
            if inner.lock_if(shard, false).is_ok() {
                self.0 &= !(1 << shard);
            }
        }
    }
}

impl StoreCore {
    /// Locks the shard of `group`. Errors: Busy, Damaged.
    pub(crate) fn lock_group(&self, group: usize) -> Result<Locked<'_>, Refusal> {
        self.lock(self.area.shard_of_bucket(group * GROUP))
    }
}

impl<'s> Locked<'s> {
    /// An upper bound on the entries of this shard.
    fn entries_max(&self) -> usize {
        (self.shard.entries() as usize).min(self.area.blocks_max())
    }

    /// The entries of a bucket of this shard.
    pub fn entries_of(&self, bucket: usize) -> impl Iterator<Item = u32> + use<'s> {
        let (area, mut next, mut left) = (self.area, self.area.first_of(bucket), self.entries_max());
        std::iter::from_fn(move || {
            let reference = (next != 0).then_some(next)?;
            area.expect(left != 0, "a cycle in a chain of entries");
            (next, left) = (area.checked_entry(reference).next(), left - 1);
            Some(reference)
        })
    }

    /// The entries of the buckets of `group` that `bits` has.
    pub fn entries_in(&self, group: usize, bits: u64) -> Vec<Found> {
        let buckets = ones_of(bits).map(|bit| group * GROUP + bit);
        let firsts = buckets.map(|bucket| Found { reference: self.area.first_of(bucket), bucket });
        let mut found: Vec<Found> = firsts.filter(|first| first.reference != 0).collect();
        let mut at = 0;
        let most = self.entries_max();
        // All buckets advance in turn, so that the processor loads their entries at the same time.
        while at < found.len() {
            let end = found.len();
            self.area.expect(end <= most, "a cycle in a chain of entries");
            // A branch on a loaded word would make the next load wait, so this loop has none.
            for entry in &found[at..] {
                self.entry(entry.reference).preload();
            }
            for index in at..end {
                let Found { reference, bucket } = found[index];
                let next = self.entry(reference).next();
                if next != 0 {
                    found.push(Found { reference: next, bucket });
                }
            }
            at = end;
        }
        found
    }

    /// All entries of `group`.
    pub fn group(&self, group: usize) -> Vec<Found> {
        self.entries_in(group, self.area.buckets(Buckets::Used).bits(group))
    }

    /// The references in `group` from `first` on, ascending.
    pub fn group_from(&self, group: usize, first: u32) -> Vec<u32> {
        let found = self.group(group).into_iter().map(|found| found.reference);
        let mut references: Vec<u32> = found.filter(|reference| *reference >= first).collect();
        references.sort_unstable();
        references
    }

    /// Takes `bucket` out of the sets that it no longer belongs to, after an entry of `kind` has left or changed.
    pub fn tidy_bucket(&self, bucket: usize, kind: Kind) {
        let is_of_kind = |entry: u32| self.entry(entry).meta().kind() == kind;
        if Buckets::of(kind) != Buckets::Used && !self.entries_of(bucket).any(is_of_kind) {
            self.area.buckets(Buckets::of(kind)).remove(bucket);
        }
        if self.area.first_of(bucket) == 0 {
            self.area.buckets(Buckets::Used).remove(bucket);
        }
    }
}
