//! Drops the copies of a host that was isolated or stopped, because their keys may have been deleted since.

use super::merge::read;
use super::survey::EqualCells;
use crate::error::Refusal;
use crate::metrics::Lost;
use crate::record::{Diverged, Incarnation, KeyBuf, KeyState, Name, Share, Stamp, State, Term, UNREAD};
use crate::store::memory::item::{Item, is_lasting};
use crate::store::memory::layout::Meta;
use crate::store::memory::room::Room;
use crate::store::ops::session::{is_same_lineage, is_version, is_written_by};
use crate::store::{Fail, LockedKey, Store, StoreCore};

/// The stamp, in term 0, of a kept share whose incarnation an owner knew. That owner may have ended it since.
pub(super) const UNCONFIRMED: Stamp = Stamp::from_bits(1);

/// Whether a state is a *remnant*: what a host has kept of a counter that an owner knew, and no owner has sent since.
pub fn is_remnant(term: Term, stamp: Stamp) -> bool {
    (term, stamp) == (Term::NONE, UNCONFIRMED)
}

/// Whether `stamp` is after `heard_at`, when a quorum last heard this host. Before the first quorum it is not.
pub(crate) fn is_unheard(stamp: Stamp, heard_at: Stamp) -> bool {
    heard_at != Stamp::NONE && stamp > heard_at
}

/// Marks the diverged write of a host that may have missed deletes since `followed_at`. No quorum can have deleted a
/// counter or a session that has begun without an owner since.
pub fn note_gap(state: &mut State, followed_at: Stamp) {
    let is_detached = state.counted().is_some_and(|shares| shares.iter().all(Share::is_without_owner));
    let has_begun_alone =
        is_detached && is_unheard(state.incarnation.stamp, followed_at) || read(state).is_login_after(followed_at);
    state.diverged.iter_mut().for_each(|write| write.series.follows_gap |= !has_begun_alone);
}

impl Item {
    pub(crate) fn is_remnant(&self) -> bool {
        is_remnant(self.term, self.stamp) && self.diverged.is_none()
    }

    /// Whether this is a diverged write that a delete of its base voids: a new expiry, or a change of a session.
    fn continues_base(&self) -> bool {
        !self.is_tombstone() && self.diverged.is_some_and(|write| !write.sets || is_version(self.incarnation))
    }

    /// Whether this is a session that has begun without an owner, after the last lease of its host.
    fn is_login_after(&self, leased_at: Stamp) -> bool {
        is_version(self.incarnation) && self.first_write_without_base().is_some_and(|first| first > leased_at)
    }

    /// Whether the cluster may have deleted this key while its host was away: it is a remnant, or continues its base after a gap.
    pub(super) fn may_be_deleted(&self) -> bool {
        let follows_gap = self.diverged.is_some_and(|write| write.series.follows_gap);
        self.is_remnant() || follows_gap && self.continues_base() && !self.has_begun_without_owner()
    }

    /// Whether this has the incarnation that `write` continues, or any version of its session.
    pub(super) fn knows(&self, write: &Self) -> bool {
        self.has_incarnation(write.incarnation)
            || is_version(write.incarnation) && is_same_lineage(self.incarnation, write.incarnation)
    }

    /// Whether this shows that what the diverged `write` continues has outlived the gap before it.
    pub(super) fn closes_gap_of(&self, write: &Self) -> bool {
        write.diverged.is_some_and(|it| it.series.follows_gap)
            && !self.is_tombstone()
            && !self.may_be_deleted()
            && self.knows(write)
    }
}

impl StoreCore {
    /// Whether this is a remnant that the cluster may never have had. Its detached shares then count anyway.
    pub(crate) fn is_in_doubt(&self, item: &Item) -> bool {
        item.is_remnant() && self.has_begun_unheard(item)
    }

    /// Whether the incarnation has begun since a quorum last heard this host.
    pub(super) fn has_begun_unheard(&self, item: &Item) -> bool {
        is_unheard(item.incarnation.stamp, self.area.annex().heard_at.get())
    }
}

/// The undelivered shares and diverged writes that a segment has from a snapshot.
#[derive(Default)]
pub struct Inherited {
    /// The origins of these shares.
    pub origins: Vec<u64>,
    /// They are too old to deliver: an owner may have applied them and forgotten it.
    pub expired: bool,
    /// Diverged writes before this stamp come from the snapshot.
    pub loaded_at: Stamp,
    /// After this stamp no quorum is known to have heard the host.
    pub heard_at: Stamp,
    /// After this stamp the host had no lease of the cluster.
    pub leased_at: Stamp,
    /// Since then the host's side and the cluster have both gone on, after a failover.
    pub parted_at: Option<Stamp>,
    /// The host's clock has stood still in a pause.
    pub has_lost_time: bool,
    /// A write of this host after this stamp has reached no other. The host was a quorum by itself.
    pub alone_after: Option<Stamp>,
    /// The entries of these cells stay, because a member has just shown the same.
    pub equal: Option<EqualCells>,
}

impl LockedKey<'_, '_> {
    /// Whether this host has made the last write as the owner.
    fn is_own_write(&self, item: &Item) -> bool {
        item.term.is_claimed_by(self.inner.origin()) && !item.term.is_raised() && item.diverged.is_none()
    }

    /// Whether this is a counter that no owner with the cluster's lease has begun.
    fn has_begun_alone(&self, item: &Item, inherited: &Inherited) -> bool {
        let Incarnation { stamp: begun, origin } = item.incarnation;
        let had_no_owner = item.term == Term::NONE || begun > item.stamp;
        let is_detached = item.shares.of(item.incarnation).all(Share::is_without_owner);
        // Short limits, and the snapshots of earlier releases, have plain shares without a lease too.
        let has_lanes =
            is_lasting(self.key.is_limit(), item.ttl_ms(self.now_ms())) && !inherited.origins.contains(&origin);
        let had_lease = has_lanes && item.shares.of(item.incarnation).any(Share::is_first);
        item.is_counter()
            && (had_no_owner && item.is_pending()
                || (had_no_owner || is_detached) && begun > inherited.heard_at
                || inherited.alone_after.is_some_and(|after| begun > after && self.is_own_write(item))
                || !had_lease && is_unheard(begun, inherited.heard_at) && begun > inherited.leased_at)
    }

    /// Saves the pinned diverged write with this value of `Series::follows_gap`.
    pub(super) fn save_gap(&mut self, mut item: Item, follows_gap: bool) -> Result<(), Fail> {
        item.diverged.iter_mut().for_each(|write| write.series.follows_gap = follows_gap);
        item.mark_pending();
        self.write(&item)
    }

    /// Keeps only diverged writes and unacknowledged own shares.
    fn forget_copy(&mut self, inherited: &Inherited) -> Result<(), Fail> {
        if self.at.zip(inherited.equal.as_ref()).is_some_and(|(at, equal)| self.shard.is_equal(self.key, at, equal)) {
            return Ok(());
        }
        let Some(mut item) = self.pinned_item() else { return Ok(()) };
        let me = self.inner.origin();
        let is_alone = |stamp: Stamp| inherited.alone_after.is_some_and(|after| stamp > after);
        let is_value = !item.is_tombstone();
        let sets = is_value && is_alone(item.incarnation.stamp);
        // The set of another host has waited during the pause, and that host has delivered it since.
        let is_replayed = inherited.has_lost_time
            && is_value
            && item.diverged.map_or(sets, |write| write.sets)
            && !is_written_by(item.incarnation, me);
        if self.is_own_write(&item) && !item.is_counter() && is_alone(item.stamp) && !is_replayed {
            item.diverged = Some(Diverged { sets, ..Diverged::repeating(item.stamp) });
            return self.save_gap(item, is_value && !sets);
        }
        // A counter has begun apart if only this side of a failover has had it.
        // A batch may have joined the other side's counter to it.
        let is_apart = |share: &Share| inherited.parted_at.is_some_and(|parted_at| share.incarnation.stamp > parted_at);
        let has_begun_apart = item.is_counter() && item.shares.iter().any(is_apart);
        let has_begun_alone = has_begun_apart || self.has_begun_alone(&item, inherited);
        // The other hosts undo a call by themselves, or have never had it. They may have ended the restored value.
        let of_call = item.diverged.filter(|write| !write.series.is_undo && !is_replayed);
        if let Some(write) = of_call.filter(|it| !inherited.expired || it.at > inherited.loaded_at) {
            // A key that the owner lacks may have been deleted.
            let is_new = has_begun_alone || item.is_login_after(inherited.leased_at);
            if item.continues_base() && !write.series.follows_gap && !is_new {
                self.save_gap(item, true)?;
            }
            return Ok(());
        }
        // A walk that is repeated meets its own result.
        let is_known = !has_begun_alone || item.is_remnant();
        let may_be_new = !is_known || self.inner.has_begun_unheard(&item);
        let may_be_unsent = |it: &&Share| it.is_open || it.name.is_of(me) && self.inner.has_begun_unheard(&item);
        let has_unsent =
            !self.key.is_limit() && item.shares.iter().filter(may_be_unsent).any(|it| it.unconfirmed() != 0);
        let is_owed = has_unsent || item.is_pending();
        // A short limit has no detached lane, so any of its shares may be undelivered.
        let may_be_owed = is_owed || self.key.is_limit();
        // An absorbed share and the share that has absorbed it stay or go together.
        let is_absorbing = item.shares.iter().any(|share| matches!(share.name, Name::Absorbed { .. }));
        // The other hosts send their shares again. But one that was cut off too may have left its own with this host.
        let stays = |share: &Share| match share.name {
            _ if has_begun_apart => true,
            name if name.is_of(me) && share.read_at != UNREAD => is_owed || name.is_detached() || !is_absorbing,
            // Its handoff may have waited during the pause, while another owner has counted it and ended the counter.
            // A pending one may be what a neighbour has left here before.
            _ if inherited.has_lost_time && may_be_new && (item.expires_at != 0 || !item.is_pending()) => false,
            // Only a counter that the cluster still has can tell whether it has a share.
            _ if inherited.expired && !(is_known && share.incarnation == item.incarnation) => false,
            name if name.is_detached() => is_owed || share.incarnation == item.incarnation,
            // No owner has had a counter without a term.
            _ if is_absorbing || is_owed && item.term == Term::NONE => is_owed,
            _ if is_unheard(share.read_at, inherited.heard_at)
                && (is_known || may_be_owed || item.term == Term::NONE) =>
            {
                true
            }
            name => may_be_owed && inherited.origins.iter().any(|origin| name.is_of(*origin)),
        };
        let shares = item.shares.filtered(stays);
        let shares = if is_owed { shares } else { shares.to_send(|| self.inner.hlc()) };
        let mut kept = Item {
            shares,
            term: Term::NONE,
            // A neighbour's diverged write may build on the stamp.
            stamp: if is_known { UNCONFIRMED } else { item.stamp },
            flags: Meta::PENDING | Meta::DIRTY,
            diverged: None,
            ..item
        };
        if !item.is_counter() || kept.shares.list.is_empty() {
            self.free();
        } else {
            // The stamp alone would look later than the writer's next calls.
            kept.note_written_at(self.key, item.written_at());
            self.write(&kept)?;
        }
        let dropped = item.shares.iter().filter(|it| is_owed && item.is_counter() && !stays(it));
        dropped.for_each(|share| self.segment.metrics().lose(Lost::Absent, share.unconfirmed()));
        Ok(())
    }
}

impl Store {
    /// Whether [`note_gap`] would void this diverged write here: it continues a key that this host no longer has.
    pub fn depends_on_gap(&self, copy: &KeyState, followed_at: Stamp) -> bool {
        let mut marked = copy.state.clone();
        note_gap(&mut marked, followed_at);
        let marked = read(&marked);
        marked.may_be_deleted()
            && !read(&copy.state).may_be_deleted()
            && !self.head_of(copy.key.as_key()).is_some_and(|it| read(&it).closes_gap_of(&marked))
    }

    /// Drops entries, starting at the cursor `from` (first 0). Diverged writes stay. A counter keeps only the shares
    /// that the cluster may lack. The work per call is bounded. Returns the next cursor; `None`: done. Errors (the
    /// call can be repeated): Busy, Damaged.
    pub fn forget_copies(&self, from: u64, inherited: &Inherited) -> Result<Option<u64>, Refusal> {
        self.walk(from, |locked| locked.forget_copy(inherited))
    }

    /// Some of the keys that [`Store::end_unconfirmed`] would drop, or with `is_merging` that [`Store::end_merge`] would
    /// decide. Cursors and errors are those of [`Store::scan_up_to`].
    pub fn unconfirmed_keys(&self, cursor: u64, is_merging: bool) -> Result<(Vec<KeyBuf>, Option<u64>), Refusal> {
        let (copies, next) = self.scan_up_to(cursor, 256 * 1024, &|_| Some(0))?;
        let unconfirmed = copies
            .into_iter()
            .filter(|copy| is_merging && copy.state.term == Term::NONE || read(&copy.state).may_be_deleted());
        Ok((unconfirmed.map(|copy| copy.key).collect(), next))
    }

    /// Drops the kept shares, new expiries and changes of sessions that no other copy has confirmed since, and counts
    /// the shares as lost. Call it after a pull from every owner. Cursors and errors are those of
    /// [`Store::forget_copies`].
    pub fn end_unconfirmed(&self, from: u64) -> Result<Option<u64>, Refusal> {
        self.walk(from, |locked| {
            let Some(item) = locked.pinned_item().filter(Item::may_be_deleted) else { return Ok(()) };
            let outlives = |it: &Share| it.name.is_detached() && self.inner.is_in_doubt(&item);
            let kept = Item { shares: item.shares.filtered(outlives), stamp: Stamp::NONE, ..item };
            if kept.shares.list.is_empty() {
                locked.free();
            } else {
                locked.write(&kept)?;
            }
            self.inner.report_losses(&item, Some(&kept));
            Ok(())
        })
    }

    /// Runs `step` on the next keys, tombstones included, each under a lock of its own. A key may be gone by then.
    pub(super) fn walk(
        &self,
        from: u64,
        step: impl Fn(&mut LockedKey<'_, '_>) -> Result<(), Fail>,
    ) -> Result<Option<u64>, Refusal> {
        let (keys, next) = self.keys_in(from, &|_| true)?;
        for key in keys {
            match self.run_on(key.as_key(), Room::Own, &step) {
                // In a full memory the entry stays as it is.
                Err(Refusal::MemoryFull) => {}
                walked => walked?,
            }
        }
        Ok(next)
    }
}
