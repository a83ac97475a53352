//! The short way of the most frequent merge: only the owner has counted, and its amount has changed.

use std::sync::atomic::Ordering::Relaxed;

use super::merge::TRANSIT_TOLERANCE_MS;
use crate::kind::Kind;
use crate::record::{Body, KeyState};
use crate::segment::position::WakeState;
use crate::store::memory::item::is_end_marker;
use crate::store::memory::layout::{Meta, STAMP, Shape};
use crate::store::memory::shard::Locked;

impl Locked<'_> {
    /// Stores the owner's `copy` in the entry at `reference`, if both differ only in a newer amount of their only
    /// share. Returns whether it did. The result is that of the full merge.
    pub(super) fn follow_owners_share(&mut self, copy: &KeyState, hash: u64, reference: u32) -> bool {
        let (state, entry) = (&copy.state, self.area.checked_entry(reference));
        let Body::Counter(shares) = &state.body else { return false };
        let ([share], shape) = (&shares[..], entry.shape()) else { return false };
        let is_plain_share = (share.origin, share.incarnation) == (state.incarnation.origin, state.incarnation)
            && share.origin != self.inner.origin()
            && !is_end_marker(share)
            && !share.is_compaction();
        let (flags, kind) = (Meta::LIVE | Meta::COUNTER | Meta::SHARES, entry.meta().kind());
        let is_plain_entry = entry.meta().0 & (flags | Meta::OWN | Meta::PENDING | Meta::DIRTY) == flags
            && shape.has(Shape::FIRST_SHARE)
            && entry.chain() == 0;
        let is_same_write = entry.incarnation() == state.incarnation
            && [STAMP, STAMP + 1].map(|at| entry.words[at].load(Relaxed)) == [state.stamp, state.term]
            && state.diverged.is_none()
            && state.kind.unwrap_or(Kind::Counter) == kind;
        let keeps_expiry = state.ttl_ms.map_or(shape.expires_at() == 0, |ttl_ms| {
            let left_ms = shape.expires_at().saturating_sub(self.inner.clock.now_ms());
            ttl_ms != 0 && (1..=ttl_ms.saturating_add(TRANSIT_TOLERANCE_MS)).contains(&left_ms)
        });
        let [sequence, amount] = entry.room(shape);
        let is_news = sequence.load(Relaxed) < share.sequence && amount.load(Relaxed) != share.amount as u64;
        if !(is_plain_share && is_plain_entry && is_same_write && keeps_expiry && is_news)
            || self.area.segment().annex().position.wake() == WakeState::Merging
        {
            return false;
        }
        let (own, meta) = self.pin(reference);
        let uses = meta.uses().max(u8::from(kind == Kind::Limit));
        self.put(sequence, share.sequence);
        self.put(amount, share.amount as u64);
        self.put_pair(reference, own, Meta::new(flags, kind, uses, hash, self.next_revision()));
        self.finish();
        self.wake_later(copy.key.as_key(), hash);
        true
    }
}
