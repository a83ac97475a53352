//! Preserves two things that a merge by (term, stamp) would lose: the newer version of a session, and bytes that lose
//! to their own placeholder when either state is diverged. `docs/design/store.md` has the decision table.

use super::merge::read;
use crate::record::{Body, Diverged, Key, State};
use crate::store::LockedKey;
use crate::store::memory::item::{Form, Item};
use crate::store::ops::session;

impl LockedKey<'_, '_> {
    /// See [`rescue`]. `item` is the entry.
    pub fn rescue(&self, item: &Item, theirs: &State, overrules: bool) -> Option<State> {
        // If neither state is diverged, `merge` completes the placeholder itself.
        let is_diverged = item.diverged.or(theirs.diverged).is_some();
        if item.is_counter() || !(is_diverged || self.key.is_session()) {
            return None;
        }
        let ours = self.shard.state_with(self.at?, item, self.now_ms(), false)?;
        let mut kept = rescue(self.key, (&ours, item.form), theirs, overrules)?;
        if kept.is_placeholder() {
            kept.body = Body::Bytes(self.bytes_of(item).into());
        }
        Some(kept)
    }
}

/// The state to merge instead of `theirs`, if the losing state has something that must stay. A newer session becomes a
/// diverged write with the winner as its base, so that it is replayed. With `overrules`, `theirs` is the winner
/// regardless of the order.
///
/// `ours` need not have the bytes of the local entry, which has this `form`. A placeholder in the result stands for them.
pub(super) fn rescue(key: Key<'_>, (ours, form): (&State, Form), theirs: &State, overrules: bool) -> Option<State> {
    let order = read(theirs).order().cmp(&read(ours).order());
    // A diverged write wins over its own base, in any term.
    let is_base = ours.diverged.is_some() && theirs.diverged.is_none() && theirs.stamp == ours.stamp;
    // Two hosts can give their writes the same time. In such a tie `merge` lets an owner's state replace the entry.
    let ties = order.is_eq() && key.is_session() && session::is_newer(ours, theirs);
    let replaces = overrules || ties || !is_base && order.is_gt();
    let local = (ours, matches!(form, Form::Placeholder(_)));
    let remote = (theirs, theirs.is_placeholder());
    let ((winner, winner_is_placeholder), (loser, loser_is_placeholder)) =
        if replaces { (remote, local) } else { (local, remote) };
    let is_newer = key.is_session() && session::is_newer(loser, winner);
    let completes =
        ours.diverged.or(theirs.diverged).is_some() && winner_is_placeholder && winner.has_same_bytes(loser);
    if loser_is_placeholder || !(is_newer || completes) {
        return None;
    }
    let changed_at = |state: &State| state.diverged.unwrap_or_default().at;
    let at = changed_at(winner).max(changed_at(loser)).next();
    Some(if is_newer {
        let mut write = Diverged::new(at, 0, true);
        write.series.follows_gap = read(winner).may_be_deleted() && read(loser).may_be_deleted();
        State { term: winner.term, stamp: winner.stamp, diverged: Some(write), ..loser.clone() }
    } else {
        State {
            body: loser.body.clone(),
            diverged: winner.diverged.map(|change| Diverged { at, ..change }),
            ..winner.clone()
        }
    })
}
