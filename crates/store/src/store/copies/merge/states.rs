//! What a state says: its entry, its value, and which incarnations have ended.
//!
//! A share does not count if its incarnation is known to have ended:
//!
//! - The current incarnation has the same origin and is newer.
//! - A tombstone lists the incarnation.
//! - An end marker covers it. An owner leaves one when a new incarnation follows one of another origin. A merge accepts
//!   end markers only from the winning state.
//! - The owner that began it has written another incarnation since, in the same term.

use crate::kind::Kind;
use crate::record::{Body, Incarnation, Name, Share, Stamp, State, Term};
use crate::store::copies::reset::UNCONFIRMED;
use crate::store::memory::item::{Form, Item, clamped};
use crate::store::memory::layout::Meta;
use crate::store::ops::kinds::Write;

impl Item {
    /// Joins a confirmed reading of a share of its incarnation.
    pub fn add_share(&mut self, name: Name, read_at: Stamp, amount: i64) {
        let epoch = self.shares.epoch_of(self.incarnation);
        self.shares.join([&Share { epoch, ..Share::new(self.incarnation, name, read_at, amount) }]);
    }

    /// The higher of two states wins. Of the diverged writes over one base, that is the latest set or delete: as on one
    /// host, no new expiry undoes it.
    pub(crate) fn order(&self) -> (Term, Stamp, Option<(bool, Stamp)>) {
        let has_ended_base = self.is_tombstone() || self.incarnation.stamp > self.stamp;
        (self.term, self.stamp, self.diverged.map(|write| (write.sets || has_ended_base, write.at)))
    }
}

/// Whether `incarnation` has ended, as far as `item` knows.
pub(crate) fn ended(item: &Item, incarnation: Incarnation) -> bool {
    let ends = |deleted: Incarnation| deleted == incarnation || deleted.follows(incarnation);
    item.incarnation.follows(incarnation)
        || item.shares.mark_end_of(incarnation)
        || item.is_tombstone() && (ends(item.incarnation) || item.shares.iter().any(|it| ends(it.incarnation)))
}

/// Whether an owner began the incarnation of `earlier` and has ended it, because it wrote `later` in the same term. No
/// end marker says so if the owner had swept the entry in between.
pub(super) fn is_superseded(earlier: &Item, later: &Item) -> bool {
    // The lower half of a term names its owner. A degraded incarnation is newer than the stamp of its base.
    let Item { incarnation, term, stamp, diverged, .. } = *earlier;
    let is_owners =
        term.is_claimed_by(incarnation.origin) && incarnation.stamp <= stamp && !diverged.is_some_and(|it| it.sets);
    is_owners && term == later.term && stamp < later.stamp && incarnation != later.incarnation
}

/// Whether `item` knows that the incarnation of `other`, which is not its own, has ended.
pub(crate) fn ends_state(item: &Item, other: &Item) -> bool {
    ended(item, other.incarnation) || is_superseded(other, item)
}

/// The stamp of the tombstone with which an owner answers `sent`, if its own entry has `expired` or is gone.
///
/// The owner does not store that tombstone, and its next write may keep an old stamp. The present would outrank it.
pub(crate) fn stamp_of_end(expired: Option<&Item>, sent: &State) -> Stamp {
    // Release 0.4.0 ignores a tombstone with the stamp of its copy, and that copy may have no expiry.
    expired.map_or(sent.stamp.max(UNCONFIRMED).next(), |item| item.stamp.max(sent.stamp))
}

/// Converts a state to an item. The caller sets the expiry.
pub(crate) fn read(state: &State) -> Item {
    let form = match &state.body {
        Body::Counter(_) => Form::Counter,
        Body::Bytes(bytes) => Form::Bytes(bytes.len() as u32),
        Body::Tombstone(_) => Form::Tombstone,
        Body::Placeholder { len } => Form::Placeholder(*len),
    };
    // Every host that holds a diverged write replays it, because the host that made it may be gone.
    let flags = if state.diverged.is_some() { Meta::PENDING | Meta::DIRTY } else { 0 };
    let shares = state.body.shares().clone();
    let State { term, stamp, incarnation, diverged, .. } = *state;
    let kind = match &state.body {
        Body::Bytes(bytes) if state.kind.is_none() => Kind::of_write(Write::Set, None, bytes),
        body => state.kind.unwrap_or(body.usual_kind()),
    };
    Item { form, kind, uses: 0, flags, diverged, expires_at: 0, incarnation, stamp, term, shares }
}

/// The value as a script reads it; `None` for a tombstone and a placeholder.
pub fn text_of(state: &State) -> Option<bytes::Bytes> {
    match &state.body {
        Body::Bytes(bytes) => Some(bytes.clone()),
        _ => counter_value(state).map(|value| value.to_string().into()),
    }
}

/// The total of a counter's state; `None` for any other state.
pub fn counter_value(state: &State) -> Option<i64> {
    Some(clamped(state.counted()?.sum() + state.diverged.map_or(0, |write| i128::from(write.amount))))
}
