//! Folding: shares of segments that are gone for good become part of the owner's, so that an entry stays small.
//!
//! The owner adds the amount of a share to its own and leaves a *fold* in its place: how much it took over from whom, up
//! to which sequence. Both are written in one transaction and travel in one state, so no copy has one without the
//! other. A late copy of the share up to that sequence is covered by the fold and counts nothing; a later one (the
//! segment is not gone after all) counts what it has beyond it. Two owners that have folded the same share on two sides
//! of a split leave a fold each, and what was taken over twice is taken off. So folds join like shares do.
//!
//! A fold is a share by form: origin is the segment folded; the incarnation's stamp holds a hash of the incarnation's (32 bits) and
//! when it was folded (seconds since 1970), the incarnation's origin is the segment folded into; the sequence has bit 62 set.

use super::item::{Content, Item, Kind, is_end_marker};
use super::layout::Meta;
use super::shard::Locked;
use super::{Fail, Store};
use crate::record::{COMPACTED, Incarnation, Key, Share};

/// How long a fold is kept, in seconds: copies of what it covers are on no host by then that has not started clean.
pub const COMPACTION_KEPT_S: u64 = 3_600;

/// Stands for an incarnation in its folds.
fn life(incarnation: Incarnation) -> u64 {
    let mut bytes = [0; 16];
    bytes[..8].copy_from_slice(&incarnation.stamp.to_le_bytes());
    bytes[8..].copy_from_slice(&incarnation.origin.to_le_bytes());
    xxhash_rust::xxh3::xxh3_64(&bytes) >> 32
}

fn life_of(compaction: &Share) -> u64 {
    compaction.incarnation.stamp >> 32
}

fn is_old(compaction: &Share, now_s: u64) -> bool {
    now_s.saturating_sub(compaction.incarnation.stamp & 0xffff_ffff) >= COMPACTION_KEPT_S
}

fn covers(compaction: &Share, share: &Share) -> bool {
    compaction.origin == share.origin
        && life_of(compaction) == life(share.incarnation)
        && compaction.sequence & !COMPACTED >= share.sequence
}

impl Item {
    /// Joins a fold; whether it was new.
    pub fn join_compaction(&mut self, compaction: Share) -> bool {
        let same = |have: &&mut Share| {
            have.origin == compaction.origin
                && have.incarnation.origin == compaction.incarnation.origin
                && life_of(have) == life_of(&compaction)
        };
        match self.compactions.iter_mut().find(same) {
            Some(have) if have.sequence < compaction.sequence => *have = compaction,
            Some(_) => return false,
            None => self.compactions.push(compaction),
        }
        true
    }

    /// Whether a share is part of another by now.
    pub fn is_compacted(&self, share: &Share) -> bool {
        !is_end_marker(share) && self.compactions.iter().any(|compaction| covers(compaction, share))
    }

    /// Whether this much of `origin` in `incarnation` is part of another's share.
    pub fn has_compacted(compactions: &[Share], origin: u64, incarnation: Incarnation, amount: i64) -> bool {
        let it = |compaction: &&Share| {
            compaction.is_compaction() && compaction.origin == origin && life_of(compaction) == life(incarnation)
        };
        compactions
            .iter()
            .filter(it)
            .max_by_key(|compaction| compaction.sequence)
            .is_some_and(|compaction| compaction.amount == amount)
    }

    /// What `origin` had counted in the live incarnation when it was folded.
    pub fn compacted_amount(&self, origin: u64) -> Option<i64> {
        let live = life(self.incarnation);
        let mine =
            self.compactions.iter().filter(|compaction| compaction.origin == origin && life_of(compaction) == live);
        mine.max_by_key(|compaction| compaction.sequence).map(|compaction| compaction.amount)
    }

    /// Whether there are folds that may be dropped.
    pub fn has_old_compactions(&self, now_s: u64) -> bool {
        self.compactions.iter().any(|compaction| is_old(compaction, now_s))
    }

    /// Drops what folds cover, folds of incarnations that are gone, and old ones.
    pub fn tidy_compactions(&mut self, me: u64, now_s: u64) {
        if self.compactions.is_empty() {
            return;
        }
        let mut lives = vec![life(self.incarnation)];
        lives.extend(self.shares.iter().filter(|share| !is_end_marker(share)).map(|share| life(share.incarnation)));
        self.compactions.retain(|compaction| lives.contains(&life_of(compaction)));
        let compactions = std::mem::take(&mut self.compactions);
        self.shares
            .retain(|share| is_end_marker(share) || !compactions.iter().any(|compaction| covers(compaction, share)));
        let counts_on = |compaction: &Share| {
            let inline =
                compaction.origin == me && self.has(Meta::OWN) && life_of(compaction) == life(self.incarnation);
            inline
                || self.shares.iter().any(|s| {
                    !is_end_marker(s) && s.origin == compaction.origin && life(s.incarnation) == life_of(compaction)
                })
        };
        let alone = |compaction: &Share| {
            compactions.iter().filter(|f| f.origin == compaction.origin && life_of(f) == life_of(compaction)).count()
                == 1
        };
        self.compactions = compactions
            .iter()
            .copied()
            .filter(|compaction| !is_old(compaction, now_s) || counts_on(compaction) || !alone(compaction))
            .collect();
    }

    /// What folds add to the sum of the shares: the latest amount of each segment folded, unless a share has it, less
    /// what others' shares have taken over of it.
    pub fn compaction_net(&self, me: u64) -> i128 {
        let mut net = 0;
        for (index, first) in self.compactions.iter().enumerate() {
            let same = |compaction: &&Share| compaction.origin == first.origin && life_of(compaction) == life_of(first);
            if self.compactions[..index].iter().any(|compaction| same(&compaction)) {
                continue;
            }
            let group = || self.compactions.iter().filter(same);
            net -= group().map(|compaction| i128::from(compaction.amount)).sum::<i128>();
            let inline = first.origin == me && self.has(Meta::OWN) && life_of(first) == life(self.incarnation);
            let share =
                |s: &&Share| !is_end_marker(s) && s.origin == first.origin && life(s.incarnation) == life_of(first);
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
    /// Folds the shares of the live incarnation that `gone` segments have counted; whether anything has changed.
    fn compact(&mut self, key: Key<'_>, hash: u64, term: u64, gone: &dyn Fn(u64) -> bool) -> Result<bool, Fail> {
        let Some(reference) = self.find(key, hash) else { return Ok(false) };
        self.claim(reference);
        let before = self.load(reference);
        let mut item = before.clone();
        let (me, now) = (self.inner.origin(), self.inner.hlc());
        let live = item.is_live(self.inner.clock.now_ms());
        if !live || item.kind != Kind::Counter || item.diverged.is_some() || item.term > term {
            self.unclaim();
            return Ok(false);
        }
        let now_s = (now >> 16) / 1_000;
        item.tidy_compactions(me, now_s);
        let due = |share: &&Share| {
            !is_end_marker(share)
                && share.incarnation == item.incarnation
                && share.origin != me
                && share.origin != 0
                && gone(share.origin)
        };
        for share in item.shares.iter().filter(due).copied().collect::<Vec<Share>>() {
            item.take_over(share, me, now_s);
        }
        if item == before {
            self.unclaim();
            return Ok(false);
        }
        item.tidy_compactions(me, now_s);
        item.flags |= Meta::DIRTY;
        self.save(key, hash, Some(reference), &item, Content::Shares, None)?;
        Ok(true)
    }
}

impl Item {
    /// Makes `share` part of the own share, unless the sum does not fit or another owner has taken over some of it.
    fn take_over(&mut self, share: Share, me: u64, now_s: u64) {
        let stamp = life(self.incarnation) << 32 | now_s & 0xffff_ffff;
        let incarnation = Incarnation { stamp, origin: me };
        let group = |compaction: &&Share| compaction.origin == share.origin && life_of(compaction) == stamp >> 32;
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
    /// This segment owns the key's slot since `term`: makes the shares of segments that are `gone` part of its own.
    /// Whether any was.
    pub fn compact(&self, key: Key<'_>, term: u64, gone: &dyn Fn(u64) -> bool) -> bool {
        let hash = self.inner.area.hash(key);
        self.attempt(hash, |locked| locked.compact(key, hash, term, gone)).unwrap_or(false)
    }
}
