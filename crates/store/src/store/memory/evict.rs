//! Chooses an entry of a kind and evicts it. `room` decides the kind.
//!
//! Each kind has a *hand* that goes round the buckets with such entries. It takes a sample of the next ones, and evicts
//! the least used, and among those the oldest. So the work for one eviction does not grow with the memory.

use std::sync::atomic::Ordering::Relaxed;

use super::buckets::Buckets;
use super::census::Spared;
use super::layout::Meta;
use super::shard::Locked;
use crate::kind::Kind;
use crate::record::{Key, KeyBuf, SESSION_USER_END, SESSION_USER_NAMED, Stamp, Term};
use crate::segment::table::Owner;
use crate::store::locked_key::LockedKey;
use crate::store::{Fail, StoreCore};

/// A sample ends with so many entries that were not used again.
const UNUSED_ENOUGH: usize = 4;
/// Markers go by their age alone, which needs a larger sample.
const MARKERS_ENOUGH: usize = 24;
/// It also ends when the hand has passed so many entries of the kind. Of a cache, and of clients below their limit,
/// the best of a few is good enough.
const SAMPLE_MAX: usize = 192;
const SMALL_SAMPLE_MAX: usize = 48;
/// The hand passes at most so many spared entries besides.
const SPARED_MAX: usize = 4_096;
/// A cached value loses one use in every so many rounds of the hand.
const ROUNDS_PER_USE: u64 = 8;
/// The count of a limit stands for at most so many uses. Those above are for clients that have reached their limit.
const COUNT_USES_MAX: u32 = 5;

/// The entries that an eviction may take.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Reach {
    /// Only those that have expired.
    Expired,
    /// Keys that this host owns, and tombstones that it has sent. Then all hosts still have the same keys.
    Own,
    /// Also the copies of other owners' keys, and tombstones of evictions that are not sent yet.
    Any,
}

/// How an entry is evicted.
#[derive(Clone, Copy)]
enum Eviction {
    /// As the owner in this term: the key is deleted in the whole cluster.
    Delete(Term),
    /// The entry is freed. No other host has a newer state of the key.
    Free,
    /// The bytes are freed. They stay readable at their owner.
    DropBytes,
    /// The copy is freed. Afterwards this host must ask the owners about keys that it lacks.
    DropCopy,
    /// A diverged write of a cached value becomes a diverged delete, so that its base ends at the owner.
    DeleteDiverged,
}

/// An entry of a sample.
#[derive(Clone, Copy)]
struct Candidate {
    /// Uses, the harm to other hosts, and the stamp. The lowest goes first.
    rank: (u8, u8, Stamp),
    bucket: usize,
    reference: u32,
    meta: Meta,
}

#[derive(Default)]
struct Sample {
    spared: Spared,
    best: Option<Candidate>,
    /// How many entries were spared, and the first of them.
    skipped: usize,
    last_resort: Option<Candidate>,
    passed: usize,
    unused: usize,
    /// How many entries were within the reach, and how many beyond it.
    within: usize,
    beyond: usize,
}

impl Sample {
    fn is_complete(&self, kind: Kind) -> bool {
        let is_cheap = |uses| kind.is_cached() || kind == Kind::Limit && uses < Meta::USES_MAX;
        let has_harmless = self.best.is_some_and(|best| is_cheap(best.rank.0) && best.rank.1 < 2);
        self.unused >= if kind == Kind::Marker && self.skipped < SAMPLE_MAX { MARKERS_ENOUGH } else { UNUSED_ENOUGH }
            || self.skipped >= if kind == Kind::Limit && has_harmless { 4 * SAMPLE_MAX } else { SPARED_MAX }
            || self.passed - self.skipped >= if has_harmless { SMALL_SAMPLE_MAX } else { SAMPLE_MAX }
    }

    /// Whether one of so many `owners` should leave the eviction to the others. An owner that went on with less than half
    /// of its share would come to evict its newest and most used keys, while the others keep their useless ones.
    fn is_others_turn(&self, owners: usize) -> bool {
        let has_only_most_used = self.best.is_some_and(|best| best.rank.0 == Meta::USES_MAX);
        self.beyond != 0 && (has_only_most_used || 2 * owners * self.within < self.within + self.beyond)
    }
}

impl Locked<'_> {
    /// How the entry may be evicted now; `None`: not at all. `key` is scratch space.
    fn eviction(&self, reference: u32, reach: Reach, key: &mut Vec<u8>) -> Option<Eviction> {
        let entry = self.entry(reference);
        let meta = entry.meta();
        let kind = meta.kind();
        if reach == Reach::Expired || self.is_session_part(reference, key) {
            return None;
        }
        if meta.is_pending() || entry.shape().is_diverged() {
            // These wait for an owner. But a long fault must not let them take all memory.
            let has_base = entry.stamp() != Stamp::NONE;
            return match kind {
                _ if reach == Reach::Own || !kind.is_evictable() => None,
                _ if kind == Kind::Limit || !has_base => Some(Eviction::DropCopy),
                Kind::Cache | Kind::LooseMarker if meta.has_bytes() => Some(Eviction::DeleteDiverged),
                _ => None,
            };
        }
        if kind.is_tombstone() {
            return (!meta.has(Meta::DIRTY) || kind == Kind::Evicted && reach == Reach::Any).then_some(Eviction::Free);
        }
        if !kind.is_evictable() && kind != Kind::Marker {
            return None;
        }
        if !self.inner.options.clustered {
            return Some(Eviction::Free);
        }
        let key = self.area.read_key(reference, key);
        if let Some(term) = self.own_term(key).filter(|term| entry.term() <= *term) {
            return Some(Eviction::Delete(term));
        }
        match self.area.table().owner(key.slot()) {
            // The copy of a marker may be part of the quorum of a lock.
            _ if reach == Reach::Own || kind == Kind::Marker => None,
            Owner::Frozen => None,
            Owner::Nobody => Some(Eviction::Free),
            _ if meta.has_bytes() && kind != Kind::Limit => Some(Eviction::DropBytes),
            _ => Some(Eviction::DropCopy),
        }
    }

    /// Whether the entry is the lock or the user of a session. Without its user, a session would escape a logout.
    fn is_session_part(&self, reference: u32, key: &mut Vec<u8>) -> bool {
        self.entry(reference).meta().kind() == Kind::Session && !self.key_of(reference, key).0.is_session()
    }

    fn is_spared(&self, spared: Spared, reference: u32, key: &mut Vec<u8>) -> bool {
        spared != Spared::NONE && spared.has(self.lifetime_of(reference), || self.key_of(reference, key).0)
    }

    /// The term in which this host owns the key with authority. A provisional owner's tombstone could outrank the
    /// authority's value.
    pub(crate) fn own_term(&self, key: Key<'_>) -> Option<Term> {
        let table = self.area.table();
        let (owner, term) = table.ownership(key.slot());
        (self.inner.options.clustered && table.is_self(owner) && !self.inner.is_provisional(key)).then_some(term)
    }

    /// Whether the key could return without this tombstone, although each host that has missed it drops its copies.
    /// A silent owner may not have sent it to all members, and an absent host delivers a detached share again.
    fn is_irreplaceable(&self, reference: u32, key: &mut Vec<u8>) -> bool {
        let table = self.area.table();
        let answers = |owner: Owner| table.is_self(owner) || owner.index().is_some_and(|it| table.member(it).answers());
        self.inner.options.clustered
            && (!answers(table.owner(self.key_of(reference, key).0.slot()))
                || self.inner.waits_for_absent(|| self.load(reference)))
    }

    /// How much an entry is worth keeping, from 0 to [`Meta::USES_MAX`].
    pub(super) fn uses_of(&self, reference: u32) -> u8 {
        let entry = self.entry(reference);
        let (value, meta) = entry.halves();
        let of_count = |count: i64| count.max(1).ilog2().min(COUNT_USES_MAX) as u8;
        match meta.kind() {
            // Another host has counted it. The first use of a copy only says that it has arrived twice.
            Kind::Limit if meta.is_counter() && !meta.has_own() && meta.uses() <= 1 => {
                of_count(self.load(reference).total())
            }
            Kind::Limit if meta.has(Meta::COUNTER | Meta::OWN) && meta.uses() != 0 => meta.uses().max(of_count(value)),
            kind if kind.is_cached() || kind == Kind::Limit => meta.uses(),
            // Few hosts can have a copy of a key that has lived for less than a second. A session's version is no time.
            Kind::Tombstone => {
                let lived_ms = entry.stamp().ms_apart(entry.incarnation().stamp);
                u8::from(lived_ms >= 1_000 && !entry.shape().expired(|| self.now_ms()))
            }
            _ => u8::from(meta.has(Meta::DIRTY) && !meta.is_live()),
        }
    }

    /// Adds the entries of `kind` in `bucket` to the sample. If one of the bucket's entries has expired, frees it
    /// instead and returns its bytes.
    fn sample(&mut self, bucket: usize, kind: Kind, reach: Reach, ages: bool, sample: &mut Sample) -> Option<usize> {
        let now_ms = self.now_ms();
        let mut key = Vec::new();
        let passed = sample.passed;
        for reference in self.entries_of(bucket) {
            let entry = self.entry(reference);
            let meta = entry.meta();
            if meta.is_live() && entry.shape().expired(|| now_ms) && !self.stays_for_drain(reference) {
                let before = self.size_of(reference);
                let is_freed = self.expire_entry(reference);
                return Some(before.saturating_sub(if is_freed { 0 } else { self.size_of(reference) }));
            }
            if meta.kind() != kind {
                continue;
            }
            sample.passed += 1;
            // Other rules are no part of the sample: owners compare their shares of the one that gives way.
            if kind == Kind::Limit && self.is_spared(sample.spared, reference, &mut key) {
                sample.skipped += 1;
                continue;
            }
            let Some(eviction) = self.eviction(reference, reach, &mut key) else {
                sample.beyond += usize::from(!self.is_session_part(reference, &mut key));
                continue;
            };
            sample.within += 1;
            let harm = match eviction {
                Eviction::Delete(_) | Eviction::Free => 0,
                Eviction::DropBytes => 1,
                Eviction::DropCopy | Eviction::DeleteDiverged => 2,
            };
            // A key that was made without an owner has no stamp. Its incarnation has a time, unless it is a session.
            let stamp = if entry.stamp() == Stamp::NONE { entry.incarnation().stamp } else { entry.stamp() };
            let goes_last = kind == Kind::Tombstone && self.is_irreplaceable(reference, &mut key);
            let uses = if goes_last { Meta::USES_MAX } else { self.uses_of(reference) };
            let rank = (uses, harm, stamp);
            let candidate = Candidate { rank, bucket, reference, meta };
            let is_unused = rank.0 == 0 && harm == 0;
            let is_best = sample.best.is_none_or(|best| rank < best.rank);
            if (is_unused || is_best) && kind != Kind::Limit && self.is_spared(sample.spared, reference, &mut key) {
                sample.skipped += 1;
                sample.last_resort.get_or_insert(candidate);
                continue;
            }
            sample.unused += usize::from(is_unused);
            if is_best {
                sample.best = Some(candidate);
            }
            if ages && rank.0 != 0 {
                self.change_pair(reference, |_, meta| *meta = meta.with_uses(meta.uses().saturating_sub(1)));
            }
        }
        if sample.passed == passed {
            self.tidy_bucket(bucket, kind);
            sample.passed += 1;
        }
        None
    }

    /// Evicts an entry, if that is allowed, and returns the bytes that this has freed. `None` may leave a pin.
    fn evict(&mut self, reference: u32, reach: Reach) -> Option<usize> {
        let mut bytes = Vec::new();
        self.pin(reference);
        let eviction = self.eviction(reference, reach, &mut bytes)?;
        let entry = self.entry(reference);
        let size = self.size_of(reference);
        let global = self.area.global();
        let meta = entry.meta();
        let now_ms = self.now_ms();
        let (key, hash) = self.key_of(reference, &mut bytes);
        // Each is noted first, in case this process is killed.
        match meta.kind() {
            Kind::Limit => global.limit_evicted_ms.store(now_ms, Relaxed),
            Kind::Marker => self.area.annex().tallies.marker_flood_ms.store(now_ms, Relaxed),
            // A replayed delete has the stamp of its call, but other hosts can have missed it until its replay.
            Kind::Tombstone => global.forgotten_delete.raise(self.inner.stored_at(entry)),
            Kind::Evicted if meta.has(Meta::DIRTY) => global.unsent_eviction_ms.store(now_ms, Relaxed),
            _ => {}
        }
        if meta.is_counter() && self.inner.is_covered(key) {
            self.lose_owed(reference);
        }
        match eviction {
            Eviction::Delete(term) => self.delete_evicted(reference, key, hash, term).ok()?,
            Eviction::DropBytes => self.make_placeholder(reference, key, hash).ok()?,
            Eviction::Free => self.free_entry(reference),
            Eviction::DeleteDiverged => _ = LockedKey::new(self, key, hash).remove().ok()?,
            Eviction::DropCopy => {
                self.area.table().dropped_copy();
                self.drop_entry(reference);
            }
        }
        if matches!(eviction, Eviction::Delete(_) | Eviction::Free) || meta.is_pending() {
            self.inner.count_eviction(meta.kind());
        }
        let is_kept = !matches!(eviction, Eviction::Free | Eviction::DropCopy);
        Some(size.saturating_sub(if is_kept { self.size_of(reference) } else { 0 }))
    }

    /// The owner evicts a key by deleting it, so that no copy outlives it. The entry must be pinned.
    fn delete_evicted(&mut self, reference: u32, key: Key<'_>, hash: u64, term: Term) -> Result<(), Fail> {
        let mut item = self.load(reference);
        let content = item.end(self.inner.tombstone_expiry(self.now_ms()));
        item.kind = Kind::Evicted;
        item.term = term;
        item.stamp = self.inner.hlc();
        item.flags = Meta::DIRTY;
        self.save(key, hash, Some(reference), &item, content, None).map(drop)
    }
}

impl StoreCore {
    /// Evicts one entry of `kind`, or frees one of any kind that has expired. Returns the bytes that this has freed,
    /// which is 0 if the entry has become a tombstone of the same size. The caller holds no lock.
    pub(crate) fn evict_one(&self, kind: Kind, reach: Reach) -> Option<usize> {
        let spared = if reach == Reach::Expired { Spared::NONE } else { self.spared(kind) };
        let freed = self.evict_unspared(kind, reach, spared);
        if freed.is_some() || (kind, reach) != (Kind::Limit, Reach::Any) {
            return freed;
        }
        // The rule's windows may have ended since the census. If its counts cannot go, a new client must still count.
        self.outdate_census(kind);
        self.evict_unspared(kind, reach, self.spared(kind)).or_else(|| self.evict_unspared(kind, reach, Spared::NONE))
    }

    fn evict_unspared(&self, kind: Kind, reach: Reach, spared: Spared) -> Option<usize> {
        let area = &self.area;
        let mut sample = Sample { spared, ..Sample::default() };
        let tally = area.tally(kind);
        let hand = if reach == Reach::Expired { &tally.search_hand } else { &tally.hand };
        let buckets = area.buckets(Buckets::of(kind));
        let count = area.bucket_count() as u64;
        let start = hand.load(Relaxed) & (u64::MAX >> 1);
        let mut at = start;
        let mut held = None::<Locked<'_>>;
        while !sample.is_complete(kind) {
            let bucket = buckets.next((at % count) as usize).or_else(|| buckets.next(0))?;
            at += (bucket as u64).wrapping_sub(at) % count + 1;
            if at - start > count {
                break;
            }
            let shard = area.shard_of_bucket(bucket);
            if held.as_ref().is_none_or(|held| held.index != shard) {
                drop(held.take());
                held = self.lock_if(shard, sample.best.is_none()).ok();
            }
            let Some(locked) = &mut held else {
                at = at.next_multiple_of(area.bucket_mask + 1);
                continue;
            };
            let ages = kind.is_cached() && (at / count + bucket as u64).is_multiple_of(ROUNDS_PER_USE);
            if let freed @ Some(_) = locked.sample(bucket, kind, reach, ages, &mut sample) {
                hand.store(at - 1, Relaxed);
                return freed;
            }
        }
        hand.store(at, Relaxed);
        if sample.best.is_none()
            && (sample.last_resort.is_some() || sample.passed != 0 && sample.skipped == sample.passed)
        {
            self.outdate_census(kind);
            sample.best = sample.last_resort.filter(|_| reach == Reach::Any && kind.is_evictable());
        }
        let is_own_turn = reach == Reach::Any || kind.is_tombstone() || !sample.is_others_turn(self.owners());
        let best = sample.best.filter(|_| is_own_turn)?;
        let shard = area.shard_of_bucket(best.bucket);
        let held = held.filter(|held| held.index == shard);
        let mut locked = held.or_else(|| self.lock(shard).ok())?;
        let is_unchanged = |at: u32| at == best.reference && area.checked_entry(at).meta().has_revision_of(best.meta);
        if !locked.entries_of(best.bucket).any(is_unchanged) {
            // Another process has written or evicted it.
            return Some(0);
        }
        let session = (kind == Kind::Session || kind == Kind::NewSession)
            .then(|| KeyBuf::new(locked.key_of(best.reference, &mut Vec::new()).0));
        let freed = locked.evict(best.reference, reach);
        if let Some(session) = session.filter(|key| !locked.has_live(key.as_key())) {
            drop(locked);
            self.evict_user_of(session.as_key());
        }
        freed.or(Some(0))
    }

    /// Ends the key that names the user of an evicted session. It would stay until its expiry otherwise.
    fn evict_user_of(&self, session: Key<'_>) {
        let name = [&session.name[..session.name.len() - 1], SESSION_USER_END].concat();
        let key = Key { name: &name, ..session };
        let hash = self.area.hash(key);
        let Ok(mut locked) = self.lock(super::layout::shard_of(hash)) else { return };
        let Some(reference) = locked.find(key, hash) else { return };
        let item = locked.load(reference);
        // The mark of an ended session stays: a running request must not write the session back.
        if item.diverged.is_some() || !locked.load_bytes(reference, &item).starts_with(SESSION_USER_NAMED) {
            return;
        }
        if !self.options.clustered {
            locked.free_entry(reference);
        } else if let Some(term) = locked.own_term(key).filter(|term| item.term <= *term) {
            let _ = locked.delete_evicted(reference, key, hash, term);
        }
    }
}
