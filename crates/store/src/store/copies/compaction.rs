//! Compaction: the owner adds the shares of departed segments to its own, so that a counter's entry stays small.
//!
//! The owner replaces such a share with a *compaction record*: the segment, its amount and its sequence. The new own
//! share and the record are written in one transaction and sent in one state, so every copy has both or neither.
//!
//! - A late copy of the share, up to that sequence, counts nothing.
//! - If the segment still lives and sends a later share, only the difference counts.
//! - If owners on both sides of a partition compact the same share, each leaves a record. The duplicate amount is
//!   subtracted. So records merge in any order, as shares do.
//!
//! A record is stored as a [`Share`]:
//!
//! - `origin`: the compacted segment.
//! - `incarnation.stamp.to_bits()`: a hash of the incarnation (upper 32 bits) and the time of compaction (seconds since 1970).
//! - `incarnation.origin`: the segment that absorbed the amount.
//! - `sequence`: the share's sequence with bit 62 set.

use crate::record::{COMPACTED, Incarnation, Key, Share, Stamp, Term};
use crate::store::memory::item::{Content, Form, Item, is_end_marker};
use crate::store::memory::layout::Meta;
use crate::store::memory::shard::Locked;
use crate::store::{Fail, Store};

/// How long a compaction record is kept, in seconds. By then every host has received it or has dropped its copies.
pub const COMPACTION_KEPT_S: u64 = 3_600;

/// The hash that identifies an incarnation in compaction records.
fn incarnation_hash(incarnation: Incarnation) -> u64 {
    let mut bytes = [0; 16];
    bytes[..8].copy_from_slice(&incarnation.stamp.to_bits().to_le_bytes());
    bytes[8..].copy_from_slice(&incarnation.origin.to_le_bytes());
    xxhash_rust::xxh3::xxh3_64(&bytes) >> 32
}

fn recorded_hash(compaction: &Share) -> u64 {
    compaction.incarnation.stamp.to_bits() >> 32
}

fn is_old(compaction: &Share, now_s: u64) -> bool {
    now_s.saturating_sub(compaction.incarnation.stamp.to_bits() & 0xffff_ffff) >= COMPACTION_KEPT_S
}

fn covers(compaction: &Share, share: &Share) -> bool {
    compaction.origin == share.origin
        && recorded_hash(compaction) == incarnation_hash(share.incarnation)
        && compaction.sequence & !COMPACTED >= share.sequence
}

impl Item {
    /// Merges a compaction record and returns whether it was new.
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
        !is_end_marker(share) && self.compactions.iter().any(|compaction| covers(compaction, share))
    }

    /// Whether the latest compaction record for `origin` in `incarnation` has exactly this amount.
    pub fn has_compacted(compactions: &[Share], origin: u64, incarnation: Incarnation, amount: i64) -> bool {
        let it = |compaction: &&Share| {
            compaction.is_compaction()
                && compaction.origin == origin
                && recorded_hash(compaction) == incarnation_hash(incarnation)
        };
        compactions
            .iter()
            .filter(it)
            .max_by_key(|compaction| compaction.sequence)
            .is_some_and(|compaction| compaction.amount == amount)
    }

    /// The compacted amount of `origin` in the current incarnation.
    pub fn compacted_amount(&self, origin: u64) -> Option<i64> {
        let live = incarnation_hash(self.incarnation);
        let mine = self
            .compactions
            .iter()
            .filter(|compaction| compaction.origin == origin && recorded_hash(compaction) == live);
        mine.max_by_key(|compaction| compaction.sequence).map(|compaction| compaction.amount)
    }

    /// Whether any compaction record has reached [`COMPACTION_KEPT_S`].
    pub fn has_old_compactions(&self, now_s: u64) -> bool {
        self.compactions.iter().any(|compaction| is_old(compaction, now_s))
    }

    /// Drops covered shares, records of incarnations that are gone, and old records that no longer affect the total.
    pub fn tidy_compactions(&mut self, me: u64, now_s: u64) {
        if self.compactions.is_empty() {
            return;
        }
        let mut hashes = vec![incarnation_hash(self.incarnation)];
        hashes.extend(
            self.shares.iter().filter(|share| !is_end_marker(share)).map(|share| incarnation_hash(share.incarnation)),
        );
        self.compactions.retain(|compaction| hashes.contains(&recorded_hash(compaction)));
        let compactions = std::mem::take(&mut self.compactions);
        self.shares
            .retain(|share| is_end_marker(share) || !compactions.iter().any(|compaction| covers(compaction, share)));
        let counts_on = |compaction: &Share| {
            let inline = compaction.origin == me
                && self.has(Meta::OWN)
                && recorded_hash(compaction) == incarnation_hash(self.incarnation);
            inline
                || self.shares.iter().any(|s| {
                    !is_end_marker(s)
                        && s.origin == compaction.origin
                        && incarnation_hash(s.incarnation) == recorded_hash(compaction)
                })
        };
        let alone = |compaction: &Share| {
            compactions
                .iter()
                .filter(|f| f.origin == compaction.origin && recorded_hash(f) == recorded_hash(compaction))
                .count()
                == 1
        };
        self.compactions = compactions
            .iter()
            .copied()
            .filter(|compaction| !is_old(compaction, now_s) || counts_on(compaction) || !alone(compaction))
            .collect();
    }

    /// The correction that compaction records add to the sum of the shares. For each compacted segment it subtracts all
    /// absorbed amounts. Unless that segment has a share again, it adds the latest amount back.
    pub fn compaction_net(&self, me: u64) -> i128 {
        let mut net = 0;
        for (index, first) in self.compactions.iter().enumerate() {
            let same = |compaction: &&Share| {
                compaction.origin == first.origin && recorded_hash(compaction) == recorded_hash(first)
            };
            if self.compactions[..index].iter().any(|compaction| same(&compaction)) {
                continue;
            }
            let group = || self.compactions.iter().filter(same);
            net -= group().map(|compaction| i128::from(compaction.amount)).sum::<i128>();
            let inline =
                first.origin == me && self.has(Meta::OWN) && recorded_hash(first) == incarnation_hash(self.incarnation);
            let share = |s: &&Share| {
                !is_end_marker(s) && s.origin == first.origin && incarnation_hash(s.incarnation) == recorded_hash(first)
            };
            if !inline && !self.shares.iter().any(|s| share(&s)) {
                net += group()
                    .max_by_key(|compaction| compaction.sequence)
                    .map_or(0, |compaction| i128::from(compaction.amount));
            }
        }
        net
    }
}

impl Locked<'_> {
    /// Compacts the shares of `gone` segments in the current incarnation. Returns whether the entry changed.
    fn compact(&mut self, key: Key<'_>, hash: u64, term: Term, gone: &dyn Fn(u64) -> bool) -> Result<bool, Fail> {
        let Some(reference) = self.find(key, hash) else { return Ok(false) };
        self.pin(reference);
        let before = self.load(reference);
        let mut item = before.clone();
        let (me, now) = (self.inner.origin(), self.inner.hlc());
        let live = item.is_live(self.inner.clock.now_ms());
        if !live || item.form != Form::Counter || item.diverged.is_some() || item.term > term {
            self.unpin();
            return Ok(false);
        }
        let now_s = now.wall_ms() / 1_000;
        item.tidy_compactions(me, now_s);
        let due = |share: &&Share| {
            !is_end_marker(share)
                && share.incarnation == item.incarnation
                && share.origin != me
                && share.origin != 0
                && gone(share.origin)
        };
        for share in item.shares.iter().filter(due).copied().collect::<Vec<Share>>() {
            item.absorb(share, me, now_s);
        }
        if item == before {
            self.unpin();
            return Ok(false);
        }
        item.tidy_compactions(me, now_s);
        item.flags |= Meta::DIRTY;
        self.save(key, hash, Some(reference), &item, Content::Shares, None)?;
        Ok(true)
    }
}

impl Item {
    /// Adds `share` to the own share, unless the sum overflows or another owner has already compacted some of it.
    fn absorb(&mut self, share: Share, me: u64, now_s: u64) {
        let hash = incarnation_hash(self.incarnation);
        let packed = hash << 32 | now_s & 0xffff_ffff;
        let incarnation = Incarnation { stamp: Stamp::from_bits(packed), origin: me };
        let group = |compaction: &&Share| compaction.origin == share.origin && recorded_hash(compaction) == hash;
        if self.compactions.iter().filter(group).any(|compaction| compaction.incarnation.origin != me) {
            return;
        }
        let taken = self.compactions.iter().find(group).map_or(0, |compaction| compaction.amount);
        let own = share.amount.checked_sub(taken).and_then(|more| self.own.checked_add(more));
        if let Some(own) = own {
            (self.own, self.flags) = (own, self.flags | Meta::OWN);
            let sequence = COMPACTED | share.sequence;
            self.join_compaction(Share { origin: share.origin, incarnation, sequence, amount: share.amount });
        }
    }
}

impl Store {
    /// As the key's owner in `term`, compacts the shares of `gone` segments. Returns whether the entry changed.
    pub fn compact(&self, key: Key<'_>, term: Term, gone: &dyn Fn(u64) -> bool) -> bool {
        let hash = self.inner.area.hash(key);
        self.attempt(hash, |locked| locked.compact(key, hash, term, gone)).unwrap_or(false)
    }
}
