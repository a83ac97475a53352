//! Merges a snapshot into a cluster that has resumed from older ones. See `docs/design/snapshots.md`.
//!
//! Terms cannot order the writes of the two sides, so stamps do. An entry of the snapshot has term 0 until it meets the
//! cluster's copy. What it has beyond that copy becomes a diverged write or a pending share, and hinted handoff
//! delivers it.

use std::sync::atomic::Ordering::Relaxed;

use super::merge::item_of;
use crate::error::Refusal;
use crate::kind::Kind;
use crate::record::{Diverged, Epoch, KeyState, Name, Share, Stamp, State, Term};
use crate::segment::lineage::Fork;
use crate::segment::position::WakeState;
use crate::store::memory::item::{Content, Form, Item, clamped};
use crate::store::memory::room::Room;
use crate::store::ops::session::{deleted, is_version};
use crate::store::{Fail, LockedKey, Store};

/// How long release 0.3.0 keeps the row of an absorbed share, in milliseconds.
pub const ABSORPTION_KEPT_MS: u64 = 3_600_000;

fn is_unmerged(item: &Item) -> bool {
    item.term == Term::NONE && item.diverged.is_none()
}

/// When the content of a state was written. A replay keeps the incarnation, but that of a session is no stamp.
fn written_at(state: &State) -> Stamp {
    if state.is_tombstone() || is_version(state.incarnation) { state.stamp } else { state.incarnation.stamp }
}

impl LockedKey<'_, '_> {
    /// Merges the cluster's `state` with `local`, the pinned entry, if that is of the snapshot. `false`: the usual merge
    /// applies.
    pub(super) fn merge_fork(&mut self, local: Option<&Item>, state: &State) -> Result<bool, Fail> {
        let annex = self.segment.annex();
        if annex.position.wake() != WakeState::Merging || state.term == Term::NONE || !local.is_none_or(is_unmerged) {
            return Ok(false);
        }
        if state.diverged.is_some() {
            // Its owner sends the result of the replay.
            return Ok(true);
        }
        let fork = annex.lineage.fork();
        let local = local.filter(|item| !item.has_expired(self.now_ms()));
        // This host may have begun a counter while it waited.
        let saved = local.filter(|item| !item.is_counter() || item.incarnation.origin != self.inner.origin());
        let is_old = written_at(state) < fork.resumed_at;
        let is_newer = saved.map_or(state.stamp.max(written_at(state)) < fork.deletes_before, |item| {
            let is_delete = item.is_tombstone();
            let differs = is_delete || item.incarnation != state.incarnation || item.stamp > state.stamp;
            // A visitor that has logged out stays logged out, also if the other side has seen the session since.
            differs
                && item.stamp > fork.since
                && (is_old && item.stamp > written_at(state) || is_delete && self.key.is_session())
        });
        let has_ended = is_newer && saved.is_none_or(Item::is_tombstone);
        if let Some(shares) = state.counted() {
            let is_counted = local.is_some_and(Item::is_counter)
                || shares.iter().any(|share| share.read_at >= fork.resumed_at && share.amount != 0);
            if is_counted {
                let item = self.merge_counts(&fork, local, saved, state, is_newer, has_ended);
                return self.write(&item).map(|()| true);
            }
        }
        match saved {
            _ if has_ended && !state.is_tombstone() => self.save_delete_of(state)?,
            Some(item) if is_newer && matches!(item.form, Form::Counter | Form::Bytes(_)) => {
                self.save_over(item.clone(), state.term, state.stamp)?;
            }
            _ => return Ok(false),
        }
        Ok(true)
    }

    fn save_delete_of(&mut self, state: &State) -> Result<(), Fail> {
        let now_ms = self.now_ms();
        let mut item = item_of(state, now_ms, true);
        item.end(self.inner.tombstone_expiry(now_ms));
        if is_version(item.incarnation) {
            item.incarnation = deleted(item.incarnation);
        }
        self.save_over(item, state.term, state.stamp)
    }

    /// Saves `item` as a diverged write over the state with this `term` and `stamp`.
    fn save_over(&mut self, mut item: Item, term: Term, stamp: Stamp) -> Result<(), Fail> {
        item.diverge(Diverged::new(item.stamp.max(stamp.next()), 0, !item.is_tombstone()));
        self.write(&Item { term, stamp, ..item })
    }

    /// The cluster's counter with the total of the snapshot, plus what the cluster and this host have counted since.
    /// `saved` is `local` if the snapshot had it.
    fn merge_counts(
        &self,
        fork: &Fork,
        local: Option<&Item>,
        saved: Option<&Item>,
        state: &State,
        is_newer: bool,
        has_ended: bool,
    ) -> Item {
        let name = Name::from_word((fork.resumed_at.to_bits() | 2) & !1);
        let is_early = |share: &&Share| !share.is_open && share.read_at < fork.resumed_at && share.name != name;
        let early = |item: &Item| item.shares.iter().filter(is_early).map(|it| i128::from(it.amount)).sum::<i128>();
        let theirs = item_of(state, self.now_ms(), true);
        let mut item = theirs.clone();
        // The total before the resumption, if the joined shares do not tell it.
        let mut total = has_ended.then_some(0);
        if let Some(saved) = saved.filter(|saved| saved.is_counter()) {
            let is_set = saved.kind == Kind::Integer || theirs.kind == Kind::Integer;
            let both_began = match state.incarnation.stamp < fork.resumed_at {
                true => fork.has_parted && state.incarnation.stamp.min(saved.incarnation.stamp) > fork.since,
                false => saved.incarnation.stamp > fork.adds_after,
            };
            let is_degraded = saved.incarnation.stamp > fork.until.max(saved.stamp);
            let adds_up = saved.incarnation == state.incarnation || is_degraded || both_began && !is_set;
            if adds_up || is_newer {
                self.join_into(&mut item, saved.shares.iter());
                // Release 0.3.0 has absorbed shares without a trace, so those that only the cluster has may be in another.
                let is_unfolded = !fork.has_parted && item.shares.iter().all(|it| it.epoch == Epoch::FIRST);
                let may_overlap = is_unfolded && fork.until.ms_since(fork.since) >= ABSORPTION_KEPT_MS;
                total = (!adds_up || may_overlap).then(|| early(saved));
            }
            if is_newer && state.stamp < fork.resumed_at {
                item.expires_at = saved.expires_at;
                item.diverge(Diverged::new(saved.stamp, 0, false));
            }
        }
        // The correction of the latest snapshot wins, even if it is 0.
        let read_at = Stamp::from_bits(self.segment.annex().position.cluster_time.load(Relaxed));
        let amount = total.map_or(0, |total| clamped(total - early(&item)));
        if amount != 0 || item.shares != theirs.shares {
            item.add_share(name, read_at, amount);
        }
        let counted = local.filter(|local| local.is_counter()).into_iter().flat_map(|it| it.shares.iter());
        self.join_into(&mut item, counted.filter(|share| share.name.is_of(self.inner.origin())));
        if item != theirs {
            item.mark_pending();
        }
        item
    }
}

impl Store {
    /// Prepares the entries of a snapshot for a [`Fork`]: they get term 0. Cursors and errors are those of
    /// [`Store::forget_copies`].
    pub fn begin_merge(&self, from: u64) -> Result<Option<u64>, Refusal> {
        self.walk(from, |locked| {
            let Some(item) = locked.pinned_item() else { return Ok(()) };
            let term = if item.diverged.is_some() { item.term } else { Term::NONE };
            locked.write_with(&Item { term, ..item }, Content::Keep)
        })
    }

    /// Decides the entries of the snapshot that have met no copy since. If both sides once had a key, the cluster has
    /// deleted it. Cursors and errors are the same.
    pub fn end_merge(&self, from: u64) -> Result<Option<u64>, Refusal> {
        self.walk(from, |locked| {
            let Some(mut item) = locked.pinned_item().filter(is_unmerged) else { return Ok(()) };
            let written_at = if item.is_counter() { item.latest_stamp() } else { item.stamp };
            if written_at <= self.annex().lineage.fork().adds_after || item.is_placeholder() {
                locked.free();
                self.inner.report_losses(&item, None);
                return Ok(());
            }
            if !item.is_counter() {
                return locked.save_over(item, Term::NONE, Stamp::NONE);
            }
            item.stamp = Stamp::NONE;
            item.mark_pending();
            locked.write(&item)
        })
    }

    /// Lets this host's state win over `copy`, which the other side of a failover has not written. A missing key becomes
    /// a diverged delete. Errors: Busy, MemoryFull, Damaged.
    pub fn outrank_untouched(&self, copy: &KeyState) -> Result<(), Refusal> {
        let State { term, stamp, diverged, .. } = copy.state;
        self.run_on(copy.key.as_key(), Room::Own, |locked| {
            let Some(item) = locked.pinned_item() else { return locked.save_delete_of(&copy.state) };
            // Only a takeover has given the copy its higher term.
            let is_outranked = item.term < term && item.stamp > stamp && item.diverged.or(diverged).is_none();
            if !is_outranked || item.is_placeholder() {
                return Ok(());
            }
            locked.save_over(item, term, stamp)
        })
    }
}
