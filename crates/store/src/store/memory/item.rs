//! An entry as a plain value: the [`Item`]. `entry` loads and saves it.

use std::sync::atomic::Ordering;

use super::layout::{Meta, Shape};
use crate::kind::Kind;
use crate::metrics::Lost;
use crate::record::{Diverged, EndMarker, Incarnation, Key, Lane, Name, Row, Rows, Share, Shares, Stamp, Term, UNREAD};
use crate::segment::position::WakeState;
use crate::store::copies::reset::is_unheard;
use crate::store::{DOUBT_MS, StoreCore, TOMBSTONE_GRACE_MS, WriteRole};

/// Most rows per entry. A write with more is refused with MemoryFull.
pub(crate) const SHARES_MAX: usize = 1_000;

/// A rate limit that ends within so many milliseconds is not worth a fold.
const SHORT_LIMIT_MS: u64 = 3_600_000;

/// A counter may expire so many milliseconds earlier on another host.
const EXPIRIES_APART_MS: u64 = 1_000;

/// Whether the counter `key`, with this time to live, is ever folded.
#[inline]
pub(crate) fn is_lasting(is_limit: bool, ttl_ms: Option<u64>) -> bool {
    !is_limit || ttl_ms.is_none_or(|ttl_ms| ttl_ms > SHORT_LIMIT_MS)
}

/// What an entry holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Form {
    Counter,
    /// This many bytes.
    Bytes(u32),
    /// A placeholder: this many bytes, which other hosts keep.
    Placeholder(u32),
    Tombstone,
}

impl Form {
    /// The length of a byte value or placeholder.
    pub fn len(self) -> Option<u32> {
        match self {
            Self::Bytes(len) | Self::Placeholder(len) => Some(len),
            Self::Counter | Self::Tombstone => None,
        }
    }
}

/// An entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Item {
    pub form: Form,
    /// A save corrects it by the form and the key.
    pub kind: Kind,
    /// How often it was used lately, up to [`Meta::USES_MAX`].
    pub uses: u8,
    /// Any of DIRTY and PENDING.
    pub flags: u64,
    /// Set for a diverged write; `term` and `stamp` are then its base.
    pub diverged: Option<Diverged>,
    /// The expiry in coarse monotonic milliseconds; 0 for none. For a tombstone: the end of its longest grace period.
    pub expires_at: u64,
    pub incarnation: Incarnation,
    pub stamp: Stamp,
    pub term: Term,
    /// Only a share of `incarnation` can be open.
    pub shares: Shares,
}

/// How a save treats the entry's chain.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Content<'a> {
    /// Keep the stored shares and bytes. Only the amount of the open share may have changed.
    Keep,
    /// Write `Item::shares`.
    Shares,
    /// Write `Item::shares` and these bytes.
    Bytes(&'a [u8]),
    /// Free the chain with its shares. This needs no memory.
    Drop,
}

/// A total as scripts see it. Shares that were counted on different hosts may add up to more than an `i64` holds.
pub(crate) fn clamped(sum: i128) -> i64 {
    sum.clamp(i64::MIN.into(), i64::MAX.into()) as i64
}

/// Converts a TTL to an expiry in coarse monotonic milliseconds. No TTL gives 0, which means no expiry.
pub(crate) fn expiry_after(now_ms: u64, ttl_ms: Option<u64>) -> u64 {
    ttl_ms.map_or(0, |ttl| now_ms.saturating_add(ttl).min(Shape::EXPIRES_AT_MAX))
}

/// The rows at the start of a chain's bytes, at most `count`.
pub(crate) fn decode_rows(bytes: &[u8], count: usize) -> impl Iterator<Item = Row> {
    let rows = bytes.as_chunks::<{ Row::LEN }>().0.iter().take(count);
    rows.map(|row| Row::from_words(std::array::from_fn(|at| u64::from_le_bytes(row.as_chunks::<8>().0[at]))))
}

/// The open share of the segment `me` that an entry need not store, without its amount.
pub(super) fn implied_share(incarnation: Incarnation, me: u64) -> Share {
    Share { is_open: true, ..Share::new(incarnation, Name::Plain(me), Stamp::NONE, 0) }
}

/// The diverged write and the shares of an entry with these `rows`, in the segment `me`. `own`: the open share's amount.
pub(crate) fn read_rows(mut rows: Rows, incarnation: Incarnation, me: u64, own: Option<i64>) -> (Diverged, Shares) {
    let is_open = |row: &Row| row.to_share().is_some_and(|share| share.is_open);
    if own.is_some() && !rows.iter().any(is_open) {
        // An increment without free memory has gone on from this reading.
        rows.retain(|row| row.to_share().is_none_or(|it| (it.incarnation, it.name) != (incarnation, Name::Plain(me))));
        rows.push(Row::of_share(&implied_share(incarnation, me)));
    }
    let mut shares = Shares::from_own_rows(&rows, incarnation);
    shares.list.retain_mut(|share| !share.is_open || own.inspect(|own| share.amount = *own).is_some());
    (rows.iter().find_map(|row| row.to_write()).unwrap_or_default(), shares)
}

impl Item {
    pub fn is_counter(&self) -> bool {
        self.form == Form::Counter
    }

    pub fn is_tombstone(&self) -> bool {
        self.form == Form::Tombstone
    }

    pub fn is_placeholder(&self) -> bool {
        matches!(self.form, Form::Placeholder(_))
    }

    /// Whether it is a byte value or a placeholder.
    pub fn is_byte_value(&self) -> bool {
        self.form.len().is_some()
    }

    pub fn is_pending(&self) -> bool {
        self.flags & Meta::PENDING != 0
    }

    /// Has the node deliver it to the owner, until that acknowledges it.
    pub fn mark_pending(&mut self) {
        self.flags |= Meta::PENDING | Meta::DIRTY;
    }

    pub fn is_live(&self, now_ms: u64) -> bool {
        !self.is_tombstone() && (self.expires_at == 0 || now_ms < self.expires_at)
    }

    /// The stamp of the delete, if this is a tombstone.
    pub fn deleted_at(&self) -> Option<Stamp> {
        self.is_tombstone().then(|| self.diverged.map_or(self.stamp, |diverged| diverged.at))
    }

    /// Whether this is a counter or value whose expiry has passed.
    pub fn has_expired(&self, now_ms: u64) -> bool {
        !self.is_tombstone() && !self.is_live(now_ms)
    }

    /// Makes this a tombstone until `expires_at`. This needs no memory: a counter keeps its chain, a value drops it.
    pub fn end(&mut self, expires_at: u64) -> Content<'static> {
        let content = if self.is_byte_value() {
            self.shares = Shares::default();
            Content::Drop
        } else {
            Content::Keep
        };
        self.diverged.iter_mut().for_each(|write| write.series.is_undo = false);
        (self.form, self.kind, self.expires_at) = (Form::Tombstone, Kind::Tombstone, expires_at);
        content
    }

    /// The remaining milliseconds; `None`: no expiry.
    pub fn ttl_ms(&self, now_ms: u64) -> Option<u64> {
        (self.expires_at != 0).then(|| self.expires_at.saturating_sub(now_ms))
    }

    /// The sum of the shares, and of an integer that was set without an owner.
    pub fn sum(&self) -> i128 {
        self.shares.sum() + self.diverged.map_or(0, |write| i128::from(write.amount))
    }

    /// The value of a counter.
    pub fn total(&self) -> i64 {
        clamped(self.sum())
    }

    /// Whether `incarnation` is the current one, or that of a share.
    pub fn has_incarnation(&self, incarnation: Incarnation) -> bool {
        self.incarnation == incarnation || self.shares.of(incarnation).next().is_some()
    }

    /// Its stamp, or that of its incarnation if it has begun without an owner.
    pub fn latest_stamp(&self) -> Stamp {
        self.stamp.max(self.incarnation.stamp)
    }

    /// Whether this is a counter that has no stamp of an owner yet.
    pub fn has_begun_without_owner(&self) -> bool {
        self.is_counter() && self.stamp < self.incarnation.stamp
    }

    /// Gives a diverged write the stamp that its owner has chosen. That of its series can be earlier than its counter, which
    /// would then look as if it [had no stamp of an owner](Self::has_begun_without_owner).
    pub fn take_owners_stamp(&mut self, stamp: Stamp) {
        self.stamp = if self.is_counter() { stamp.max(self.incarnation.stamp) } else { stamp };
    }

    /// Whether the node tracks how much of this counter a quorum has. Others end before a fold gives up a host.
    pub fn is_tracked(&self, key: Key<'_>, now_ms: u64) -> bool {
        self.is_counter() && !key.is_limit() && self.ttl_ms(now_ms).is_none_or(|ms| ms > TOMBSTONE_GRACE_MS)
    }

    /// The open share of a tracked counter.
    pub fn tracked_share(&self, key: Key<'_>, now_ms: u64) -> Option<Share> {
        self.shares.open_share().copied().filter(|_| self.is_tracked(key, now_ms))
    }

    /// Marks this as a diverged write. The current (term, stamp) is its base.
    pub fn diverge(&mut self, diverged: Diverged) {
        self.diverged = Some(diverged);
        self.mark_pending();
    }

    /// Turns a diverged write into the owner's write. An integer that it set becomes a share, the same on any owner.
    pub fn converge(&mut self) {
        if let Some(Diverged { amount, at, .. }) = self.diverged.take().filter(|write| write.amount != 0) {
            self.shares.join([&Share::new(self.incarnation, Name::Initial, at, amount)]);
            // An owner that has not answered may have set the same integer.
            if let Some(index) = self.shares.iter().position(|it| it.read_at == UNREAD) {
                let incarnation = self.shares.list.remove(index).incarnation;
                self.shares.add_end(self.end_of(incarnation, at));
            }
        }
    }

    /// The rows that the segment `me` stores.
    pub fn rows(&self, key: Key<'_>, me: u64) -> Rows {
        let is_implied = |it: &Share| it.is_open && it.name == Name::Plain(me) && (key.is_limit() || it.confirmed == 0);
        let mut rows = self.shares.to_rows();
        if let Some(implied) = self.shares.iter().find(|it| is_implied(it)).map(Row::of_share) {
            rows.retain(|row| *row != implied);
        }
        rows.extend(self.diverged.filter(|it| it.at != Stamp::NONE).map(Row::of_write));
        rows
    }

    /// The marker that ends one of this entry's incarnations.
    pub fn end_of(&self, incarnation: Incarnation, at: Stamp) -> EndMarker {
        let waits_for_absent = self.shares.of(incarnation).any(|it| it.name.is_detached() || it.name == Name::Initial)
            || self.incarnation == incarnation && self.diverged.is_some_and(|write| write.amount != 0);
        EndMarker { incarnation, at, waits_for_absent }
    }
}

fn is_old(end: &EndMarker, now: Stamp) -> bool {
    now.ms_since(end.at) >= TOMBSTONE_GRACE_MS
}

/// The stamps of the segment's annex that say which end markers an absent host still needs.
#[derive(Clone, Copy, Default)]
pub(crate) struct Absence {
    failed_over_at: Stamp,
    ends_kept_from: Stamp,
    heard_at: Stamp,
    horizon: Stamp,
}

impl Absence {
    /// The end markers of `item`, and those that end its incarnations `at` that stamp.
    fn all_ends(&self, item: &Item, at: Stamp) -> impl Iterator<Item = EndMarker> {
        let incarnations = item.shares.iter().map(|share| share.incarnation).chain([item.incarnation]);
        let ends = incarnations.map(move |incarnation| {
            let mut end = item.end_of(incarnation, at);
            // After a failover every new counter is detached, and all their ends would fill the memory.
            end.waits_for_absent &= self.failed_over_at == Stamp::NONE || incarnation.stamp <= self.failed_over_at;
            end
        });
        item.shares.ends.iter().copied().chain(ends)
    }

    /// The end markers of the incarnation `next`, which replaces `old`. It ends those of its own origin by itself.
    pub(crate) fn end_markers(&self, old: &Item, next: Incarnation, now: Stamp) -> Shares {
        // The horizon is that of another host or of a snapshot. The owner's own can be lost in a stop.
        let stays =
            |end: &EndMarker| !is_old(end, now) || self.horizon.ms_since(end.at) < DOUBT_MS || self.is_awaiting(end);
        let is_needed = |end: &EndMarker| {
            end.incarnation.origin != next.origin || end.waits_for_absent && next.follows(end.incarnation)
        };
        let mut shares = Shares::default();
        self.all_ends(old, now).filter(is_needed).filter(stays).for_each(|end| shares.add_end(end));
        shares
    }

    fn is_awaiting(&self, end: &EndMarker) -> bool {
        let from = self.ends_kept_from;
        // The other side of a failover may still count in a counter that a quorum has had.
        let is_this_sides = self.failed_over_at == Stamp::NONE || is_unheard(end.incarnation.stamp, self.heard_at);
        end.waits_for_absent && is_this_sides && from != Stamp::NONE && end.at >= from
    }
}

impl StoreCore {
    pub(crate) fn absence(&self) -> Absence {
        let annex = self.area.annex();
        Absence {
            failed_over_at: annex.failed_over_at.get(),
            heard_at: annex.heard_at.get(),
            ends_kept_from: annex.ends_kept_from.get(),
            horizon: annex.horizon.get(),
        }
    }

    /// See [`Absence::end_markers`]. An old one counts as a swept tombstone, and so raises this host's horizon.
    pub(crate) fn end_markers(&self, old: &Item, next: Incarnation, now: Stamp) -> Shares {
        // Stamps go on during a stop. The hosts that resume with this one have missed nothing.
        let may_sweep = || !self.is_lease_status_lost() && self.tombstones_frozen_until_ms() == 0;
        let aged = old.shares.ends.iter().filter(|end| is_old(end, now) && may_sweep());
        aged.for_each(|end| self.area.annex().swept_delete.raise(end.at));
        self.absence().end_markers(old, next, now)
    }

    /// Whether an absent host may bring back what this tombstone has ended.
    pub(crate) fn waits_for_absent(&self, tombstone: impl FnOnce() -> Item) -> bool {
        let absence = self.absence();
        let item = (absence.ends_kept_from != Stamp::NONE).then(tombstone);
        item.is_some_and(|item| absence.all_ends(&item, item.stamp).any(|end| absence.is_awaiting(&end)))
    }

    pub(crate) fn hlc(&self) -> Stamp {
        self.area.segment().hlc(&self.clock)
    }

    pub(crate) fn time(&self) -> Stamp {
        self.area.segment().time(&self.clock)
    }

    pub(crate) fn origin(&self) -> u64 {
        self.area.segment().origin()
    }

    /// Without a cluster, masks out the flags that only a cluster needs.
    pub(crate) fn flags(&self, flags: u64) -> u64 {
        if self.options.clustered { flags } else { flags & Meta::OWN }
    }

    /// The expiry of a tombstone that is made now. The sweep may free it earlier.
    pub(crate) fn tombstone_expiry(&self, now_ms: u64) -> u64 {
        expiry_after(now_ms, Some(TOMBSTONE_GRACE_MS))
    }

    /// Whether even an owner's increments are pending, see [`crate::segment::table::Table::is_lease_status_held`].
    #[inline]
    pub(crate) fn is_lease_status_lost(&self) -> bool {
        !self.area.table().is_lease_status_held()
    }

    /// Whether this host has no lease, and last took the key's slot without a quorum.
    #[inline]
    pub(crate) fn is_provisional(&self, key: Key<'_>) -> bool {
        self.is_lease_status_lost() && self.options.clustered && self.area.annex().provisional.contains(key.slot())
    }

    /// Whether an increment in `role` makes the own share pending.
    #[inline]
    pub(crate) fn makes_pending(&self, role: WriteRole) -> bool {
        role == WriteRole::Degraded || self.options.clustered && self.is_lease_status_lost()
    }

    /// The lane of an increment in `role`.
    #[inline]
    pub(crate) fn lane(&self, role: WriteRole) -> Lane {
        let may_have_rival = || self.area.annex().has_failed_over() || self.area.table().may_be_replaced();
        let is_detached = self.options.clustered && (self.makes_pending(role) || may_have_rival());
        if is_detached { Lane::Detached } else { Lane::Owner }
    }

    /// The share of the counter `item` in which an increment in `role` counts.
    pub(crate) fn own_share<'a>(&self, key: Key<'_>, item: &'a mut Item, role: WriteRole) -> &'a mut Share {
        // A stuck node cannot say that its lease is lost. The first share must tell whether the counter began under one.
        let has_lapsed = || self.options.clustered && self.area.table().has_lease_lapsed(self.clock.now_ms());
        let lane = if item.shares.list.is_empty() && has_lapsed() { Lane::Detached } else { self.lane(role) };
        if lane == Lane::Owner && item.shares.list.first().is_some_and(|share| share.is_open) {
            return &mut item.shares.list[0];
        }
        let is_first = lane == Lane::Owner && item.incarnation.origin == self.origin() && item.shares.list.is_empty();
        let is_named =
            self.options.clustered && !is_first && is_lasting(key.is_limit(), item.ttl_ms(self.clock.now_ms()));
        item.shares.open(item.incarnation, self.origin(), is_named.then(|| (lane, self.first_opening())), || self.hlc())
    }

    /// No new share has an earlier round.
    pub(crate) fn first_opening(&self) -> Stamp {
        /// As long as the cluster puts off folds for an absent member.
        const LEAD_MS: u64 = 600_000;
        let annex = self.area.annex();
        let after_resumption = annex.lineage.get().resumption.first_opening();
        // The cluster may not miss a host that has stopped, and may go on folding. But release 0.4.0 would fold a share of a
        // future round without covering it.
        let leads = annex.position.wake() == WakeState::Waiting && annex.is_unmixed.load(Ordering::Relaxed) != 0;
        if leads { after_resumption.max(self.time().plus_ms(LEAD_MS)) } else { after_resumption }
    }

    /// Counts the unconfirmed amounts of `before` as lost that the entry `after` it lacks.
    pub(crate) fn report_losses(&self, before: &Item, after: Option<&Item>) {
        let after = after.filter(|it| it.is_counter()).map(|it| &it.shares);
        let is_gone = |share: &&Share| share.unconfirmed() != 0 && after.is_none_or(|it| it.find(share).is_none());
        for share in before.shares.iter().filter(is_gone) {
            let reason = match () {
                () if after.is_some_and(|it| !it.lacks(share)) || self.is_in_doubt(before) => Lost::Absent,
                () if !before.is_counter() || !before.is_pending() => continue,
                () if before.has_expired(self.clock.now_ms() + EXPIRIES_APART_MS) => Lost::WindowEnded,
                () => Lost::Deleted,
            };
            self.area.segment().metrics().lose(reason, share.unconfirmed());
        }
    }

    /// Counts a rate limit's window as degraded. Called for an incarnation's first change without an owner.
    pub(crate) fn count_degraded(&self, key: Key<'_>) {
        if key.is_limit() {
            self.area.segment().metrics().degraded_windows.fetch_add(1, Ordering::Relaxed);
        }
    }

    pub(crate) fn count_pending(&self, before: bool, after: bool) {
        let pending = &self.area.global().pending;
        if after && !before {
            pending.fetch_add(1, Ordering::Relaxed);
        } else if before && !after {
            let _ = pending.fetch_update(Ordering::Relaxed, Ordering::Relaxed, |count| count.checked_sub(1));
        }
    }
}
