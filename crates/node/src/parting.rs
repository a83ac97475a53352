//! Finds the keys that this side of a failover has ended, when the other side brings them back. See "After a failover" in
//! `docs/design/membership.md`.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use kv_store::record::{Incarnation, KeyState, Share, Stamp, State, Term};

use crate::slots::SlotSet;

/// What a host knows from the meeting of two sides until they have each other's keys.
pub struct Parting {
    /// Until this stamp the two were one.
    pub at: Stamp,
    /// This side has had every key that was written up to this stamp. `None`: it may never have had some.
    pub has_all_until: Option<Stamp>,
    /// If the link was back for a while, it has the writes that the other side's owners made then, with these stamps.
    pub in_batches: RangeInclusive<Stamp>,
    /// This host has all keys of these slots that live on this side.
    pub slots: SlotSet,
    /// It has them from a snapshot, and not as their owner. So a key that it has evicted lives on.
    pub is_of_snapshot: bool,
    /// The segments that this host has had since.
    pub origins: Vec<u64>,
    /// The other side has then counted only in detached shares.
    pub has_rival_failed_over: bool,
    /// The other side has failed over to higher terms than this, and this side has not.
    pub floor: Option<Term>,
    /// This host has the writes of its own side up to this stamp.
    pub followed: Stamp,
    /// By node id: the segments of the hosts that this one has met of the other side.
    pub rivals: BTreeMap<String, u64>,
    /// The segments that the other side had at the cut.
    pub absent_origins: Vec<u64>,
}

impl Parting {
    /// Whether that host is of the other side.
    pub fn has(&self, node_id: &str) -> bool {
        self.rivals.contains_key(node_id)
    }

    /// Whether this side has had that state, and the other has not written it since. If this host lacks the key, it has ended.
    /// A degraded expiry brings no key back, so it does not count as a write.
    pub fn is_untouched(&self, KeyState { key, state }: &KeyState) -> bool {
        let Some(until) = self.has_all_until else { return false };
        let is_later =
            |share: &Share| share.read_at > until && (share.name.is_detached() || !self.has_rival_failed_over);
        let has_begun_later = state.counted().is_some() && state.incarnation.stamp > until;
        let is_old = state.stamp <= until && !has_begun_later;
        self.slots.contains(key.slot())
            && (is_old || self.is_from_this_side(state, until))
            && state.diverged.is_none_or(|write| !write.sets)
            && !state.is_tombstone()
            && !state.body.shares().iter().any(is_later)
    }

    /// The other side may have got a later state in the last moment, or while the link was back for a while.
    fn is_from_this_side(&self, state: &State, until: Stamp) -> bool {
        let is_own = |origin: &u64| {
            state.term.is_claimed_by(*origin)
                || state.incarnation == Incarnation { stamp: state.stamp, origin: *origin }
        };
        // Below the floor, an owner of the other side has written after its last lease only as a part of this side.
        let was_in_a_batch = self.in_batches.contains(&state.stamp);
        let is_written_by = |origin: &u64| {
            state.term.is_claimed_by(*origin) && !state.term.is_raised() && !was_in_a_batch
                || state.incarnation.origin == *origin && state.incarnation.stamp > until
        };
        let is_below_floor = self.floor.is_some_and(|floor| state.term <= floor) && state.stamp <= self.followed;
        state.counted().is_none()
            && (self.origins.iter().any(is_own)
                || is_below_floor && !self.rivals.values().chain(&self.absent_origins).any(is_written_by))
    }
}
