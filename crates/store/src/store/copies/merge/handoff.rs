//! Decides hinted handoff: what an owner does with the shares of another host.

use super::states::{ends_state, read, stamp_of_end};
use super::verdict::{Facts, join_into};
use crate::record::{Body, Shares, Stamp, State, Term};
use crate::store::memory::item::{Absence, Form, Item, expiry_after};
use crate::store::memory::layout::Meta;

/// What the owner knows beside the [`Facts`] of any merge.
pub(super) struct Ownership {
    pub term: Term,
    pub is_provisional: bool,
    pub absence: Absence,
}

pub(super) enum Handoff {
    /// Store this counter, which has the shares.
    Join(Item),
    /// The owner cannot take the shares now, and has no state that says why.
    Decline,
    /// The shares were sent before a delete.
    Early,
    /// Reply with this entry, which has ended their incarnation. Nothing changes.
    Ended(Item),
    /// Store the tombstone of this expired diverged write and reply with it, because the base may live on elsewhere.
    End(Item),
    /// Merge this tombstone and reply with it. Otherwise the owner would accept an older copy from another host as new.
    Swept(State),
}

/// Whether the owner must merge `state` as a copy first. Without a lease, or after a failover, it may have missed a
/// write. The sender would ignore its answer.
pub(super) fn has_missed(local: &Item, state: &State, is_lease_lost: bool) -> bool {
    let is_same = local.is_counter() && local.incarnation == state.incarnation;
    is_same && state.diverged.is_none() && local.stamp < state.stamp
        || is_lease_lost && (local.term, local.stamp) < (state.term, state.stamp)
}

impl Facts<'_> {
    pub fn merge_handoff(&self, owner: Ownership, local: Option<&Item>, state: &State) -> Handoff {
        let Ownership { term, is_provisional, .. } = owner;
        let theirs = read(state);
        let expired = local.is_some_and(|item| item.has_expired(self.now_ms));
        let ends = |item: &Item| match item.form {
            // The sweep must not decide the answer.
            _ if expired => ends_state(&Item { form: Form::Tombstone, ..item.clone() }, &theirs),
            Form::Counter => item.incarnation != state.incarnation && ends_state(item, &theirs),
            Form::Tombstone => ends_state(item, &theirs),
            Form::Bytes(_) | Form::Placeholder(_) => true,
        };
        let has_ended = local.is_some_and(ends) || state.ttl_ms == Some(0);
        // If this segment began the incarnation and has no entry, it has expired, or was deleted or evicted.
        let is_swept = local.is_none() && state.diverged.is_none() && state.incarnation.origin == self.origin;
        // A provisional owner has no term for a tombstone. The sender asks again.
        if !theirs.is_counter() || is_provisional && (is_swept || has_ended && expired) {
            return Handoff::Decline;
        }
        if is_swept {
            // The tombstone is no write, so it keeps the stamp on which the sender's next write builds.
            let body = Body::Tombstone(Shares::default());
            return Handoff::Swept(State { term, ttl_ms: None, kind: None, body, ..*state });
        }
        let sent_at = theirs.shares.of(state.incarnation).map(|share| share.read_at).max().unwrap_or(Stamp::NONE);
        let mut item = match local {
            _ if has_ended => return local.map_or(Handoff::Decline, |item| self.end(item.clone(), state, term)),
            Some(item) if item.is_counter() && !expired => item.clone(),
            // The sender may have ended the incarnation since. If not, it sends the share again, and knows of the
            // delete by then.
            Some(item) if item.is_tombstone() && sent_at < item.stamp => return Handoff::Early,
            // Other hosts would take a counter in the rank of this delete for its base.
            Some(item) if is_provisional && !expired && item.diverged.is_some() => return Handoff::Decline,
            // The diverged write must be replayed first. Shares alone would begin its incarnation without the integer
            // that it set. That would change the stamp, and the replay would fail.
            _ if state.diverged.is_some() => return Handoff::Decline,
            _ => self.begin(owner, local, &theirs, state.ttl_ms),
        };
        join_into(&mut item, theirs.shares.iter(), self.stamp_for);
        if local.is_none() && state.stamp <= state.incarnation.stamp {
            let begun_at = if theirs.has_begun_without_owner() { state.incarnation.stamp } else { theirs.written_at() };
            item.note_written_at(self.key, begun_at);
        }
        // A sender that is leaving relies on the answer, also on that of a provisional owner.
        let is_owed = is_provisional || theirs.shares.iter().any(|it| it.unconfirmed() != 0);
        item.flags |= Meta::DIRTY | if is_owed { Meta::PENDING } else { 0 };
        Handoff::Join(item)
    }

    /// The sender's counter without its shares, as it follows the dead entry `before`.
    fn begin(&self, owner: Ownership, before: Option<&Item>, theirs: &Item, ttl_ms: Option<u64>) -> Item {
        // The sender's next write builds on this stamp.
        let now = (self.stamp_for)(theirs.latest_stamp());
        let known = before.map_or((Term::NONE, Stamp::NONE), |item| (item.term, item.stamp));
        let (term, stamp) =
            if owner.is_provisional { known.max((theirs.term, theirs.stamp)) } else { (owner.term, now) };
        let mut shares =
            before.map_or_else(Shares::default, |it| owner.absence.end_markers(it, theirs.incarnation, now));
        // Another host may still have the counter that the sender has ended.
        shares.join_ends(&theirs.shares);
        Item { term, stamp, expires_at: expiry_after(self.now_ms, ttl_ms), shares, ..*theirs }
    }

    /// Tells the sender of `sent` that `item` has ended its incarnation.
    fn end(&self, item: Item, sent: &State, term: Term) -> Handoff {
        match item.diverged {
            _ if !item.has_expired(self.now_ms) => Handoff::Ended(item),
            Some(_) => {
                Handoff::End(Item { term: item.term.max(term), stamp: self.new_stamp(), diverged: None, ..item })
            }
            // In a higher term the tombstone would outrank this owner's later writes.
            None => {
                Handoff::Ended(Item { form: Form::Tombstone, term, stamp: stamp_of_end(Some(&item), sent), ..item })
            }
        }
    }
}
