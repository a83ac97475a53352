//! Finds the keys that this side of a failover has ended, when the other side brings them back. See "After a failover" in
//! `docs/design/membership.md`.

use kv_store::placement;
use kv_store::record::{Incarnation, KeyState, Share, Stamp};

use crate::slots::SlotSet;

/// What a host knows from the meeting of two sides until they have each other's keys.
pub struct Parting {
    /// Until this stamp the two were one.
    pub at: Stamp,
    /// This side has had every key that was written up to this stamp. `None`: it may never have had some.
    pub has_all_until: Option<Stamp>,
    /// The slots that this host has owned when they met. It has all their keys that live on this side.
    pub slots: SlotSet,
    /// This host's segment.
    pub origin: u64,
    /// The other side has then counted only in detached shares.
    pub has_rival_failed_over: bool,
}

impl Parting {
    /// Whether this side has had that state, and the other has not written it since. If this host lacks the key, it has ended.
    pub fn is_untouched(&self, KeyState { key, state }: &KeyState) -> bool {
        let Some(until) = self.has_all_until else { return false };
        let is_later =
            |share: &Share| share.read_at > until && (share.name.is_detached() || !self.has_rival_failed_over);
        let has_begun_later = state.counted().is_some() && state.incarnation.stamp > until;
        let is_old = state.stamp <= until && !has_begun_later;
        // The other side may have got this host's write in the last moment, or while the link was back for a while.
        let is_own_set = state.incarnation == Incarnation { stamp: state.stamp, origin: self.origin };
        let is_own = (is_own_set || state.term.is_claimed_by(self.origin)) && state.counted().is_none();
        self.slots.contains(placement::slot(key.as_key().name))
            && (is_old || is_own)
            && state.diverged.is_none()
            && !state.is_tombstone()
            && !state.body.shares().iter().any(is_later)
    }
}
