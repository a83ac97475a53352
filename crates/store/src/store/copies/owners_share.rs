//! The short way of the most frequent merge: only the owner has counted.

use std::sync::atomic::Ordering::Relaxed;

use super::merge::TRANSIT_TOLERANCE_MS;
use crate::kind::Kind;
use crate::record::State;
use crate::segment::position::WakeState;
use crate::store::memory::inline::Inline;
use crate::store::memory::layout::{Meta, Shape};
use crate::store::{Applied, LockedKey};

impl LockedKey<'_, '_> {
    /// Stores the owner's `state` in the entry, if both differ only in the time and the amount of their
    /// only share. The result is that of the full merge. `None`: that one is needed.
    pub(super) fn follow_owners_share(&mut self, state: &State) -> Option<Applied> {
        let reference = self.at?;
        let entry = self.entry()?;
        let [share] = state.counted().filter(|shares| shares.ends.is_empty())?.list[..] else { return None };
        let shape = entry.shape();
        let (flags, kind) = (Meta::LIVE | Meta::COUNTER | Meta::SHARES, entry.meta().kind());
        let is_plain_entry = entry.meta().0 & (flags | Meta::OWN | Meta::PENDING | Meta::DIRTY) == flags
            && shape.has(Shape::FIRST_SHARE)
            && entry.chain() == 0;
        let is_same_write = entry.incarnation() == state.incarnation
            && (entry.term(), entry.stamp()) == (state.term, state.stamp)
            && state.diverged.is_none()
            && state.kind.unwrap_or(Kind::Counter) == kind;
        let keeps_expiry = state.ttl_ms.map_or(shape.expires_at() == 0, |ttl_ms| {
            let left_ms = shape.expires_at().saturating_sub(self.now_ms());
            ttl_ms != 0 && (1..=ttl_ms.saturating_add(TRANSIT_TOLERANCE_MS)).contains(&left_ms)
        });
        if !(is_plain_entry && is_same_write && keeps_expiry)
            || self.segment.annex().position.wake() == WakeState::Merging
        {
            return None;
        }
        let stored = entry.inline_share(self.inner.origin(), &[])?;
        let is_later = stored.is_same(&share) && stored.epoch == share.epoch && stored.read_at < share.read_at;
        let (inline, room) = (Inline::of(&share, &[]).filter(|_| is_later)?, entry.room(shape));
        if stored.amount == share.amount {
            // Only one word changes, which needs no journal. No script can see it.
            self.shard.change_pair(reference, |value, _| *value = inline.value);
            room[0].store(inline.words[0], Relaxed);
            return Some(Applied::Stale);
        }
        let uses = self.shard.pin(reference).1.uses().max(u8::from(kind == Kind::Limit));
        room.into_iter().zip(inline.words).for_each(|(cell, word)| self.shard.put(cell, word));
        let meta = Meta::new(flags, kind, uses, self.hash, self.shard.next_revision());
        self.shard.put_pair(reference, inline.value, meta);
        self.shard.finish();
        self.shard.wake_later(self.key, self.hash);
        Some(Applied::Stored)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::clock::Clock;
    use crate::record::{Key, KeyBuf, KeyState, Restraint, Term};
    use crate::segment::Segment;
    use crate::segment::table::Owner;
    use crate::store::memory::room::Room;
    use crate::store::{Op, Store, StoreOptions, WriteRole};

    #[test]
    fn the_short_merge_gives_the_state_of_the_full_one() {
        let (clock, hand) = Clock::manual(1_000);
        let [owner, short, full, guest] = [1, 2, 2, 4].map(|identity| {
            let segment = Segment::create_as(2 << 20, &[identity; 32]).unwrap();
            Store::open(segment, clock.clone(), StoreOptions { clustered: true, value_max: 1 << 20 })
        });
        let (mut sent, mut shortened) = (Vec::<KeyState>::new(), 0);
        owner.segment().table().set_self_index(Some(0));
        let mut folds = 0;
        for step in 0..20_000_u64 {
            // A key that begins again after a guest's count has an end marker, and so no short merge.
            let name = (step / 40).to_string();
            let key = Key { namespace: b"", name: name.as_bytes() };
            sent.retain(|copy| copy.key.as_key() == key);
            let [kind, by, ttl, wait, late, ..] = xxhash_rust::xxh3::xxh3_64(&step.to_le_bytes()).to_le_bytes();
            let (term, ttl_ms) = (Term::with_count(1 + step / 500), (ttl > 80).then_some(8 * u64::from(ttl)));
            owner.segment().table().set_owner(key.slot(), Owner::Member(0), term);
            let op = match kind {
                0..8 => Op::Del,
                8..16 => Op::Expire { ttl_ms },
                _ => Op::Incr { deltas: vec![i64::from(by % 7) - 2], ttl_ms, kind: None },
            };
            owner.execute(key, &op, WriteRole::Owner { term });
            if let Some(state) = owner.state(key).unwrap().filter(|_| kind > 240) {
                guest.apply_copy(&KeyState { key: KeyBuf::new(key), state }, true);
                guest.incr(key, 1, None, WriteRole::Degraded).unwrap();
                let state = guest.state(key).unwrap().unwrap();
                owner.merge_handoff(&KeyState { key: KeyBuf::new(key), state }, term);
                owner.adopt_as_owner(key, term, true);
                hand.fetch_add(1_000, Relaxed);
                let fold = owner.begin_fold(KeyBuf::new(key), Restraint::NONE);
                folds += u32::from(fold.is_some_and(|it| guest.seal(&it).is_ok() && owner.end_fold(&it, &[])));
            }
            sent.extend(owner.state(key).unwrap().map(|state| KeyState { key: KeyBuf::new(key), state }));
            hand.fetch_add(u64::from(wait % 90), Relaxed);
            // Some copies are lost, and some come late.
            let Some(copy) = sent.iter().rev().nth(usize::from(late % 16).saturating_sub(12)) else { continue };
            for (store, may_shorten) in [(&short, true), (&full, false)] {
                let merged = store.run_on(key, Room::Own, |locked| {
                    if may_shorten && locked.follow_owners_share(&copy.state).is_some() {
                        return Ok(1);
                    }
                    locked.merge_fully(&copy.state, true, false).map(|_| 0)
                });
                shortened += merged.ok().unwrap();
            }
            assert_eq!(short.state(key), full.state(key), "step {step}");
        }
        assert!(folds > 300, "only {folds} folds");
        assert!(shortened > 5_000, "only {shortened} short merges");
    }
}
