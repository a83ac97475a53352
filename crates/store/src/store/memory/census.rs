//! Decides which entries of a kind eviction spares, so that a few keys outlive a flood of others.
//!
//! A *census* reads a sample of the kind's keys. Its result serves all processes for their next evictions.

use std::sync::atomic::Ordering::Relaxed;

use super::buckets::Buckets;
use super::prefix::{Lifetime, Prefix, Sampled, flooding, narrow};
use super::shard::Locked;
use crate::kind::Kind;
use crate::record::{Key, KeyBuf};
use crate::segment::damage::guard;
use crate::store::{Store, StoreCore};

/// A census reads so many keys, in at most so many buckets.
const KEYS: usize = 256;
const BUCKETS_MAX: usize = 4_096;
/// Its result holds for so many milliseconds and evictions, and until one part in this many of the others is evicted.
const VALID_MS: u64 = 1_000;
const VALID_EVICTIONS: u64 = 2_048;
const VALID_PARTS: u64 = 16;
/// Spared values take at most one part in this many of the cache. Otherwise unread ones would lower its hit rate.
const SPARED_CACHE_PARTS: u64 = 4;
/// Counts of a single hit decide which rule gives way while they have more than one part in this many of the limits.
const ONE_HIT_PARTS: usize = 8;

/// The entries that eviction spares, as the word that all processes share.
#[derive(Clone, Copy, Default, PartialEq)]
pub(crate) struct Spared(u64);

impl Spared {
    pub const NONE: Self = Self(0);
    const ALL: Self = Self(1 << 63);
    /// Only the entries without a TTL.
    const ENDLESS: Self = Self(0b11 << 62);
    /// The low bits have a prefix that is not spared.
    const HAS_FLOOD: u64 = 1 << 61;

    fn without(self, flood: Prefix) -> Self {
        Self(self.0 | Self::HAS_FLOOD | flood.to_bits())
    }

    pub fn has<'k>(self, lifetime: Lifetime, key: impl FnOnce() -> Key<'k>) -> bool {
        let is_flood = || self.0 & Self::HAS_FLOOD != 0 && Prefix::from_bits(self.0).covers(key(), lifetime);
        match Self(self.0 & Self::ENDLESS.0) {
            Self::ALL => !is_flood(),
            Self::ENDLESS => lifetime == Lifetime::ENDLESS && !is_flood(),
            _ => false,
        }
    }
}

/// The rule that loses counts: the one with most counts of a single hit if those are many, and otherwise the largest.
fn rule_giving_way(sample: &[Sampled]) -> Option<Prefix> {
    let one_hit_bytes: usize = sample.iter().filter(|it| it.has_one_hit).map(|it| it.bytes).sum();
    let are_many = one_hit_bytes * ONE_HIT_PARTS > sample.iter().map(|it| it.bytes).sum();
    // Their age does not matter, so none counts as young.
    let deciding = sample.iter().filter(|it| it.has_one_hit || !are_many).map(|it| (it, 0));
    Some(narrow(deciding.collect())?.0)
}

impl Locked<'_> {
    pub(super) fn lifetime_of(&self, reference: u32) -> Lifetime {
        let entry = self.entry(reference);
        match entry.shape().expires_at() {
            0 => Lifetime::ENDLESS,
            // A copy lacks the window, but has its start and its end.
            expires_at if entry.meta().is_of(Kind::Limit) => {
                let age_ms = self.inner.time().ms_since(entry.incarnation().stamp);
                Lifetime::of_window(age_ms + expires_at.saturating_sub(self.now_ms()))
            }
            _ => Lifetime::ANY_TTL,
        }
    }

    fn sampled(&self, reference: u32) -> Sampled {
        let entry = self.entry(reference);
        // A counter shows its hits on every host. Only its writer knows those of another limit.
        let are_hits_known = entry.meta().is_counter() || entry.incarnation().origin == self.inner.origin();
        Sampled {
            key: KeyBuf::new(self.key_of(reference, &mut Vec::new()).0),
            lifetime: self.lifetime_of(reference),
            has_one_hit: entry.meta().is_of(Kind::Limit) && are_hits_known && self.uses_of(reference) == 0,
            bytes: self.size_of(reference),
            stamp: entry.incarnation().stamp,
        }
    }
}

impl StoreCore {
    /// The entries of `kind` that the next eviction spares. The caller holds no lock.
    pub(super) fn spared(&self, kind: Kind) -> Spared {
        if !kind.is_cached() && !matches!(kind, Kind::Marker | Kind::Limit) {
            return Spared::NONE;
        }
        let tally = self.area.tally(kind);
        let now_ms = self.clock.now_ms();
        let is_used_up = tally.census_in.fetch_update(Relaxed, Relaxed, |left| left.checked_sub(1)).is_err();
        if is_used_up || now_ms >= tally.census_due_ms.load(Relaxed) {
            self.census(kind);
            tally.census_due_ms.store(now_ms + VALID_MS, Relaxed);
        }
        Spared(tally.spared.load(Relaxed))
    }

    /// The flood of the last census has no entry left.
    pub(super) fn outdate_census(&self, kind: Kind) {
        self.area.tally(kind).census_in.store(0, Relaxed);
    }

    #[cold]
    fn census(&self, kind: Kind) {
        let [entries, _] = self.usage_where(|other| other == kind);
        let sample = self.sample_keys(kind);
        let spared = self.spared_by(sample.clone(), kind, entries);
        let is_exposed = |it: &&Sampled| !spared.has(it.lifetime, || it.key.as_key());
        let exposed =
            entries.saturating_mul(sample.iter().filter(is_exposed).count() as u64) / sample.len().max(1) as u64;
        let tally = self.area.tally(kind);
        tally.spared.store(spared.0, Relaxed);
        tally.census_in.store(VALID_EVICTIONS.min(exposed / VALID_PARTS), Relaxed);
    }

    fn spared_by(&self, mut sample: Vec<Sampled>, kind: Kind, entries: u64) -> Spared {
        if kind == Kind::Limit {
            return rule_giving_way(&sample).map_or(Spared::NONE, |rule| Spared::ALL.without(rule));
        }
        if kind != Kind::Cache {
            return flooding(&sample).map_or(Spared::ALL, |(flood, _)| Spared::ALL.without(flood));
        }
        let sampled = sample.len().max(1) as u64;
        let bytes_max = self.bytes_of(kind).max(2 * self.reserve_of(kind)) / SPARED_CACHE_PARTS;
        sample.retain(|it| it.lifetime == Lifetime::ENDLESS);
        let are_few = |spared: &Spared| {
            let bytes: usize =
                sample.iter().filter(|it| spared.has(it.lifetime, || it.key.as_key())).map(|it| it.bytes).sum();
            (bytes as u64).saturating_mul(entries) / sampled <= bytes_max
        };
        if are_few(&Spared::ENDLESS) {
            return Spared::ENDLESS;
        }
        flooding(&sample).map(|(flood, _)| Spared::ENDLESS.without(flood)).filter(are_few).unwrap_or(Spared::NONE)
    }

    /// The keys of `kind` that its hand meets next.
    fn sample_keys(&self, kind: Kind) -> Vec<Sampled> {
        let area = &self.area;
        let buckets = area.buckets(Buckets::of(kind));
        let from = |first: usize| std::iter::successors(buckets.next(first), move |bucket| buckets.next(bucket + 1));
        let start = area.tally(kind).hand.load(Relaxed) as usize % area.bucket_count();
        let mut sample = Vec::new();
        for bucket in from(start).chain(from(0).take_while(|bucket| *bucket < start)).take(BUCKETS_MAX) {
            let Ok(locked) = self.lock_if(area.shard_of_bucket(bucket), false) else { continue };
            let of_kind = locked.entries_of(bucket).filter(|at| locked.entry(*at).meta().kind() == kind);
            sample.extend(of_kind.map(|at| locked.sampled(at)));
            if sample.len() >= KEYS {
                break;
            }
        }
        sample
    }
}

impl Store {
    /// The namespace and the pattern of the keys that flood `kind`. `None`: the kind has no keys.
    pub fn flood_of(&self, kind: Kind) -> Option<KeyBuf> {
        let kind = Kind::ALL.into_iter().filter(|it| it.shown() == kind).max_by_key(|it| self.inner.bytes_of(*it))?;
        let sample = guard(|| self.inner.sample_keys(kind)).ok()?;
        let (prefix, example) = flooding(&sample)?;
        Some(KeyBuf::new(Key { name: &prefix.pattern(example), ..example }))
    }
}
