//! The records of a fold. Each is a [`Share`] with the bit [`COMPACTED`], which release 0.3.0 takes for a compaction
//! record. It passes an epoch on unchanged, and drops a floor.
//!
//! | | `origin` | `incarnation.stamp`, in halves | `incarnation.origin` | `sequence` | `amount` |
//! |---|---|---|---|---|---|
//! | compaction record | of the share | hash of the incarnation; seconds since 1970 | the absorber | of the share | of the share |
//! | epoch | [`EPOCH`] | that hash; all ones | [`EPOCH`] | the [`Epoch`] | 0 |
//! | floor | of the share | that hash, inverted; 0 | [`FLOOR`] | 0 | the part that other hosts may have |

use std::collections::BTreeSet;

use xxhash_rust::xxh3::xxh3_64;

use crate::record::{COMPACTED, Incarnation, Share, Stamp};
use crate::store::memory::item::{Item, is_end_marker};
use crate::store::memory::layout::Meta;

/// How long release 0.3.0 keeps a compaction record, in seconds.
pub const COMPACTION_KEPT_S: u64 = 3_600;

/// These origins are even, so no segment has them.
const EPOCH: u64 = 2;
const FLOOR: u64 = 4;

/// The bits of the parts of an [`Epoch`]. Together they fit below [`COMPACTED`].
const COUNT_BITS: u32 = 30;
const ABSORBERS_BITS: u32 = 20;
const CHECKSUM_BITS: u32 = 12;

/// From the top: the number of an incarnation's folds, a hash of the absorbers in the last one, and a checksum of the
/// records that it has removed. Amounts of different epochs do not compare.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Epoch(pub(crate) u64);

impl Epoch {
    /// There was no fold.
    pub const FIRST: Self = Self(0);

    /// The epoch of `incarnation` among `records`.
    pub fn of(records: &[Share], incarnation: Incarnation) -> Self {
        let record = records.iter().find(|record| is_epoch(record) && is_about(record, incarnation));
        record.map_or(Self::FIRST, |record| Self(record.sequence & !COMPACTED))
    }

    /// The epoch that begins when the compaction records among `records` are removed. `None`: there are none.
    pub fn after(records: &[Share], incarnation: Incarnation) -> Option<Self> {
        let checksum = checksum_of(records, incarnation)?;
        let absorbers: BTreeSet<u64> = compactions_of(records, incarnation).map(|it| it.incarnation.origin).collect();
        let absorbers = absorbers.into_iter().fold(0, |hash, origin| hash ^ hash_of([origin]));
        Some(Self::new(Self::of(records, incarnation).count() + 1, absorbers, checksum))
    }

    /// Takes the low bits of each part.
    fn new(count: u64, absorbers: u64, checksum: u64) -> Self {
        let upper = low_bits(count, COUNT_BITS) << ABSORBERS_BITS | low_bits(absorbers, ABSORBERS_BITS);
        Self(upper << CHECKSUM_BITS | low_bits(checksum, CHECKSUM_BITS))
    }

    fn count(self) -> u64 {
        self.0 >> (ABSORBERS_BITS + CHECKSUM_BITS)
    }

    /// The number to store beside a share of `origin`. It is small if `origin` was the only absorber.
    pub(crate) fn encode(self, origin: u64) -> u64 {
        if self == Self::FIRST {
            return 0;
        }
        let others = low_bits(self.0 >> CHECKSUM_BITS ^ hash_of([origin]), ABSORBERS_BITS);
        (others << COUNT_BITS | self.count()) << CHECKSUM_BITS | low_bits(self.0, CHECKSUM_BITS)
    }

    /// The inverse of [`Self::encode`].
    pub(crate) fn decode(number: u64, origin: u64) -> Self {
        if number == 0 {
            return Self::FIRST;
        }
        Self::new(number >> CHECKSUM_BITS, number >> (COUNT_BITS + CHECKSUM_BITS) ^ hash_of([origin]), number)
    }

    /// Its record. The first epoch has none.
    pub(crate) fn record(self, incarnation: Incarnation) -> Option<Share> {
        (self != Self::FIRST).then(|| Share {
            origin: EPOCH,
            incarnation: label(incarnation_hash(incarnation), u32::MAX, EPOCH),
            sequence: COMPACTED | (self.0 % COMPACTED),
            amount: 0,
        })
    }
}

fn low_bits(word: u64, bits: u32) -> u64 {
    word % (1 << bits)
}

/// The checksum of the compaction records of `incarnation`. `None`: there are none.
pub(crate) fn checksum_of(records: &[Share], incarnation: Incarnation) -> Option<u64> {
    let hash = |it: &Share| hash_of([it.origin, it.incarnation.origin, it.sequence, it.amount as u64]);
    compactions_of(records, incarnation).map(hash).reduce(u64::wrapping_add)
}

fn hash_of<const N: usize>(words: [u64; N]) -> u64 {
    xxh3_64(words.map(u64::to_le_bytes).as_flattened())
}

fn incarnation_hash(incarnation: Incarnation) -> u32 {
    (hash_of([incarnation.stamp.to_bits(), incarnation.origin]) >> 32) as u32
}

/// The field `incarnation` of a record.
fn label(hash: u32, seconds: u32, origin: u64) -> Incarnation {
    Incarnation { stamp: Stamp::from_bits(u64::from(hash) << 32 | u64::from(seconds)), origin }
}

fn recorded_hash(record: &Share) -> u32 {
    let hash = (record.incarnation.stamp.to_bits() >> 32) as u32;
    if is_floor(record) { !hash } else { hash }
}

pub(crate) fn is_about(record: &Share, incarnation: Incarnation) -> bool {
    recorded_hash(record) == incarnation_hash(incarnation)
}

fn is_epoch(record: &Share) -> bool {
    record.is_compaction() && record.incarnation.origin == EPOCH
}

pub(crate) fn is_floor(record: &Share) -> bool {
    record.is_compaction() && record.incarnation.origin == FLOOR
}

/// Whether it is a compaction record proper: an owner has added this amount to its own share.
pub(crate) fn is_absorbed(record: &Share) -> bool {
    record.is_compaction() && !is_epoch(record) && !is_floor(record)
}

/// Whether it is a real share of `incarnation`.
pub(crate) fn counts_in(share: &Share, incarnation: Incarnation) -> bool {
    share.incarnation == incarnation && !is_end_marker(share) && !share.is_compaction()
}

/// The compaction records of `incarnation` among `records`. The `incarnation.origin` of each has absorbed its amount.
pub fn compactions_of(records: &[Share], incarnation: Incarnation) -> impl Iterator<Item = &Share> {
    records.iter().filter(move |record| is_absorbed(record) && is_about(record, incarnation))
}

/// The latest share of `origin` that `records` have, by itself or in a compaction record.
pub fn latest_share(records: &[Share], origin: u64, incarnation: Incarnation) -> Option<Share> {
    let restore = |record: &Share| Share { incarnation, sequence: record.sequence & !COMPACTED, ..*record };
    let absorbed = compactions_of(records, incarnation).map(restore);
    let plain = records.iter().filter(|share| counts_in(share, incarnation)).copied();
    absorbed.chain(plain).filter(|share| share.origin == origin).max_by_key(|share| share.sequence)
}

pub(super) fn compaction_record(share: &Share, absorber: u64, now: Stamp) -> Share {
    let incarnation = label(incarnation_hash(share.incarnation), (now.wall_ms() / 1_000) as u32, absorber);
    Share { incarnation, sequence: COMPACTED | share.sequence, ..*share }
}

pub(crate) fn floor_record(origin: u64, incarnation: Incarnation, amount: i64) -> Share {
    Share { origin, incarnation: label(!incarnation_hash(incarnation), 0, FLOOR), sequence: COMPACTED, amount }
}

/// The place among `records` of the floor of this share.
pub(crate) fn floor_at(records: &[Share], origin: u64, incarnation: Incarnation) -> Option<usize> {
    records.iter().position(|record| is_floor(record) && record.origin == origin && is_about(record, incarnation))
}

fn is_record_of(record: &Share, share: &Share) -> bool {
    record.origin == share.origin && is_absorbed(record) && !is_end_marker(share) && is_about(record, share.incarnation)
}

fn covers(record: &Share, share: &Share) -> bool {
    is_record_of(record, share) && record.sequence & !COMPACTED >= share.sequence
}

impl Item {
    /// The epoch of the current incarnation.
    pub fn epoch(&self) -> Epoch {
        Epoch::of(&self.compactions, self.incarnation)
    }

    /// The current incarnation, and those of the shares.
    pub fn incarnations(&self) -> impl Iterator<Item = Incarnation> {
        let counted = self.shares.iter().filter(|share| !is_end_marker(share));
        counted.map(|share| share.incarnation).chain([self.incarnation])
    }

    /// Merges a record and returns whether it was new.
    pub fn join_compaction(&mut self, compaction: Share) -> bool {
        let same = |have: &&mut Share| {
            have.origin == compaction.origin
                && have.incarnation.origin == compaction.incarnation.origin
                && recorded_hash(have) == recorded_hash(&compaction)
        };
        match self.compactions.iter_mut().find(same) {
            Some(have) if have.sequence < compaction.sequence => *have = compaction,
            Some(_) => return false,
            None => self.compactions.push(compaction),
        }
        true
    }

    /// Whether a compaction record covers the share.
    pub fn is_compacted(&self, share: &Share) -> bool {
        self.compactions.iter().any(|record| covers(record, share))
    }

    /// Whether the latest compaction record for `origin` in `incarnation` has exactly this amount.
    pub fn has_compacted(records: &[Share], origin: u64, incarnation: Incarnation, amount: i64) -> bool {
        let of_origin = compactions_of(records, incarnation).filter(|record| record.origin == origin);
        of_origin.max_by_key(|record| record.sequence).is_some_and(|record| record.amount == amount)
    }

    /// The compacted amount of `origin` in the current incarnation.
    pub fn compacted_amount(&self, origin: u64) -> Option<i64> {
        latest_share(&self.compactions, origin, self.incarnation).map(|share| share.amount)
    }

    /// Drops covered shares, and the records of incarnations that are gone.
    pub fn tidy_compactions(&mut self) {
        if self.compactions.is_empty() {
            return;
        }
        let hashes: Vec<u32> = self.incarnations().map(incarnation_hash).collect();
        self.compactions.retain(|record| hashes.contains(&recorded_hash(record)));
        self.shares.retain(|share| !self.compactions.iter().any(|record| covers(record, share)));
    }

    /// The correction that compaction records add to the sum of the shares. For each compacted segment it subtracts all
    /// absorbed amounts. Unless that segment has a share again, it adds the latest amount back.
    pub fn compaction_net(&self, me: u64) -> i128 {
        let mut records: Vec<&Share> = self.compactions.iter().filter(|record| is_absorbed(record)).collect();
        records.sort_unstable_by_key(|record| std::cmp::Reverse(record.sequence));
        let mut seen = BTreeSet::new();
        let mut net = 0;
        for record in records {
            let is_latest = seen.insert((record.origin, recorded_hash(record)));
            let is_own = record.origin == me && self.has(Meta::OWN) && is_about(record, self.incarnation);
            if !is_latest || is_own || self.shares.iter().any(|share| is_record_of(record, share)) {
                net -= i128::from(record.amount);
            }
        }
        net
    }

    /// Notes the floor of the own share before a pending increment. Returns whether it had none.
    pub fn note_floor(&mut self, me: u64) -> bool {
        let is_new = floor_at(&self.compactions, me, self.incarnation).is_none();
        if is_new {
            self.compactions.push(floor_record(me, self.incarnation, self.own));
        }
        is_new
    }

    /// Moves the floors of `incarnation` to the amounts that another host has. Returns whether any has changed.
    pub fn move_floors(&mut self, incarnation: Incarnation, theirs: &[Share]) -> bool {
        let mut has_changed = false;
        for floor in self.compactions.iter_mut().filter(|it| is_floor(it) && is_about(it, incarnation)) {
            let amount = latest_share(theirs, floor.origin, incarnation).map_or(0, |share| share.amount);
            has_changed |= std::mem::replace(&mut floor.amount, amount) != amount;
        }
        has_changed
    }
}
