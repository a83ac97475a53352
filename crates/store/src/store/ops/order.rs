//! Keeps the calls of one host on a key in their order. See "Order" in `docs/design/calls.md`.
//!
//! The host's entry shows all its calls, also those without an answer. While the owner may lack any of them, the entry is
//! pending, and travels ahead of the next call.

use super::op::{Op, Outcome};
use super::session::is_version;
use crate::config::testing_number;
use crate::kind::Kind;
use crate::metrics::Lost;
use crate::record::{Diverged, Incarnation, Key, KeyState, Name, Series, Share, Stamp, State, Term, UNREAD};
use crate::segment::delays::PATIENCE_MAX_MS;
use crate::store::copies::merge::{ended, read};
use crate::store::memory::item::{Form, Item};
use crate::store::memory::layout::Meta;
use crate::store::{LockedKey, Store, TOMBSTONE_GRACE_SHORT_MS, WriteRole, is_remnant};

/// The counter in which an unresolved increment counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Expected(pub Option<Incarnation>);

impl Expected {
    /// Whichever the key has then, or a new one: the store was busy or full when the caller got its estimate.
    pub const ANY: Self = Self(None);
    /// None, because its counter has ended.
    pub const ENDED: Self = Self(Some(Incarnation { stamp: Stamp::NONE, origin: 0 }));
}

/// An empty share of the counter that the segment `origin` may have begun for the call with this stamp. Later writes
/// then end that counter too, or change only its expiry.
fn owners_counter(origin: u64, stamp: Stamp) -> Share {
    Share::new(Incarnation { stamp, origin }, Name::Plain(origin), UNREAD, 0)
}

impl Item {
    /// Notes that the last write of this counter or tombstone was made `at` that stamp, if an owner has given it a later one.
    /// Returns whether it has.
    pub fn note_written_at(&mut self, key: Key<'_>, at: Stamp) -> bool {
        let is_restamped = at != Stamp::NONE && at < self.stamp && !self.is_byte_value() && !key.is_session();
        if is_restamped {
            self.shares.list.retain(|it| !matches!(it.name, Name::Restamped(_)));
            self.add_share(Name::Restamped(at), self.stamp, 0);
        }
        is_restamped
    }

    /// The stamp of its last write, or else of its begin.
    pub fn written_at(&self) -> Stamp {
        let noted = |it: &Share| if let Name::Restamped(at) = it.name { Some(at) } else { None };
        self.shares.iter().filter(|it| it.read_at == self.stamp).find_map(noted).unwrap_or(self.stamp)
    }

    /// Whether this is a diverged write, and no other host has written the key between it and `earlier`.
    pub fn builds_on(&self, earlier: &Self) -> bool {
        let Some(write) = self.diverged else { return false };
        match earlier.diverged {
            // The other host has this write already.
            None if write.repeats(self.stamp) && earlier.stamp == self.stamp => false,
            Some(theirs) => {
                write.series.is_same(theirs.series) && (theirs.series.later, theirs.at) < (write.series.later, write.at)
            }
            None => {
                let written_at = earlier.written_at();
                [earlier.stamp, written_at].contains(&self.stamp)
                    || self.continues_series(write, earlier)
                    || self.has_replaced_text(write, earlier)
                    || written_at == earlier.incarnation.stamp && self.has_seen_begin(write, earlier)
                    || earlier.is_tombstone() && !is_version(self.incarnation) && self.begins_after(earlier)
            }
        }
    }

    /// Whether this `write` may follow `earlier` as a write of its own series.
    ///
    /// Another host's write can have such a stamp by chance. It is then concurrent, so a set or a delete may replace it.
    /// The value of an undo or of a new expiry is older than the series, so it replaces only such a value.
    fn continues_series(&self, write: Diverged, earlier: &Self) -> bool {
        let has_old_value = write.series.is_undo || !write.sets && self.is_byte_value();
        let is_known = earlier.incarnation.stamp < write.series.first || earlier.incarnation == self.incarnation;
        let is_old_value = !earlier.is_tombstone() && is_known;
        // An owner gives a session no stamp of a series.
        write.series.builds_on(earlier.written_at())
            && !is_version(self.incarnation)
            && (is_old_value || !has_old_value)
    }

    /// Whether this is a diverged write without a base, and nothing in it is as old as `other`. A new expiry is as old as
    /// its counter.
    pub fn begins_after(&self, other: &Self) -> bool {
        self.first_write_without_base().is_some_and(|first| other.stamp < first)
    }

    /// When this diverged write has begun its key. `None`: it has a base.
    pub fn first_write_without_base(&self) -> Option<Stamp> {
        let write = self.diverged.filter(|_| self.stamp == Stamp::NONE)?;
        let first = if write.series.is_empty() { write.at } else { write.series.first };
        Some(if self.is_counter() { first.min(self.incarnation.stamp) } else { first })
    }

    /// Whether this `write` has set or deleted `text`, which its series had set. Text has no share for a
    /// [note](Self::note_written_at), but it keeps its incarnation under a new stamp.
    fn has_replaced_text(&self, write: Diverged, text: &Self) -> bool {
        // An expiry leaves such a tombstone too, and another host may have extended the text since.
        let is_deleted = self.is_tombstone() && self.incarnation == text.incarnation && write.at > text.stamp;
        let is_ended = is_deleted || self.incarnation.follows(text.incarnation);
        let is_of_series = write.series.later != 0 && write.series.first <= text.incarnation.stamp;
        text.is_byte_value() && !is_version(text.incarnation) && is_of_series && is_ended
    }

    /// Whether this `write` knew `counter` before an owner gave it the stamp of its incarnation. It may have expired since.
    fn has_seen_begin(&self, write: Diverged, counter: &Self) -> bool {
        (self.stamp..write.series.first).contains(&counter.incarnation.stamp)
            && (self.has_incarnation(counter.incarnation) || ended(self, counter.incarnation))
    }

    /// The first and the last stamp that an owner may give this counter, if it has begun without one: that of its
    /// incarnation, or of any worker's unanswered increment.
    fn possible_stamps(&self) -> Option<[Stamp; 2]> {
        let begun = self.incarnation.stamp;
        let unanswered = self.shares.iter().filter(|it| it.read_at == UNREAD).map(|it| it.incarnation.stamp);
        let concurrent = unanswered.filter(|it| *it > self.stamp && begun.ms_since(*it) <= PATIENCE_MAX_MS);
        (self.diverged.is_none() && self.is_pending() && begun > self.stamp)
            .then(|| concurrent.fold([begun; 2], |[first, last], stamp| [first.min(stamp), last.max(stamp)]))
    }

    /// Makes `base` the base of this diverged write. If that has begun its counter, only the expiry is left to replay.
    pub fn rebase(&mut self, base: &Self, now: Stamp) {
        let has_begun = self.is_counter() && base.is_same_counter(self);
        let is_known = has_begun || self.incarnation == base.incarnation || ended(self, base.incarnation);
        let Some(write) = self.diverged.as_mut().filter(|_| self.stamp != base.stamp) else { return };
        // An earlier write of the series may arrive late. Only a takeover moves the base back.
        self.stamp = if base.term > self.term { base.stamp } else { self.stamp.max(base.stamp) };
        self.term = self.term.max(base.term);
        if has_begun && base.diverged.is_none() {
            (write.sets, write.amount) = (false, 0);
        }
        if (write.sets || self.form == Form::Tombstone) && base.is_counter() && !is_known {
            self.shares.add_end(base.end_of(base.incarnation, now));
        }
        if write.series.last() <= base.written_at() {
            write.series = Series::at(now);
        }
    }

    /// Whether this is a counter that adds up with `other`.
    pub fn is_same_counter(&self, other: &Self) -> bool {
        self.is_counter() && other.has_incarnation(self.incarnation)
    }

    /// The write that `newer` lacks, although it has a higher term: an owner made it just before it was cut off.
    ///
    /// A later owner may have written `newer` before a second takeover, with a clock that is behind. So locks and markers stay.
    pub fn missed_by(&self, key: Key<'_>, newer: &Self) -> Option<Diverged> {
        let is_plain = |it: &Self| !matches!(it.kind.shown(), Kind::Lock | Kind::Marker) && !is_version(it.incarnation);
        let is_same = self.incarnation == newer.incarnation;
        let is_missed = self.term < newer.term
            && self.written_at() > newer.stamp
            && newer.term.is_raised()
            && newer.diverged.is_none()
            && (is_same || ended(self, newer.incarnation))
            && !key.is_session()
            && is_plain(self)
            && is_plain(newer)
            && self.kind != Kind::Evicted
            && !self.is_placeholder();
        let write = self.diverged.unwrap_or(Diverged::repeating(self.stamp));
        is_missed.then_some(Diverged { sets: write.sets || !is_same && !self.is_tombstone(), ..write })
    }
}

impl LockedKey<'_, '_> {
    /// The stamp of a write over `old`: the `wanted` one, if that is above every state that the key has had.
    ///
    /// Without `old` it must also be above the tombstones that this host has freed. A diverged write has only the stamp
    /// of its base, which says nothing about those, so an owner that takes one over passes no `old` either.
    pub fn stamp_for(&self, wanted: Stamp, old: Option<&Item>) -> Stamp {
        if wanted == Stamp::NONE || self.key.is_session() {
            return self.inner.hlc();
        }
        self.segment.hlc_observe(wanted, &self.inner.clock);
        let now = self.inner.hlc();
        let age_ms = now.ms_since(wanted);
        // The tombstone may have ended before this host joined. One that joins during an absence makes its own.
        let may_have_ended = || {
            wanted < self.segment.annex().horizon.get()
                || self.segment.annex().ends_kept_from.get() != Stamp::NONE
                || self.inner.may_have_ended_within(self.hash, age_ms + 1)
        };
        // A key without an entry may have had a tombstone until now, which other hosts still keep. That is older than this.
        let tombstone_age_min_ms = || testing_number("EPHPM_KV_TEST_GRACE_MS").unwrap_or(TOMBSTONE_GRACE_SHORT_MS) / 2;
        let is_outranked = match old {
            Some(old) => old.stamp >= wanted,
            None if wanted <= self.inner.area.global().forgotten_delete.get() => true,
            None => age_ms >= tombstone_age_min_ms() && may_have_ended(),
        };
        if is_outranked { now } else { wanted.min(now) }
    }

    /// Gives the change its caller's `stamp`, or a new one if it needs that over a diverged entry. A diverged entry has
    /// only the stamp of its base, and may have reached this owner after the sweep of a later tombstone.
    pub fn name_stamp(&mut self, stamp: Stamp) {
        let is_ordering = self.role != WriteRole::Degraded && !self.inner.is_lease_status_lost();
        let is_pending = self.entry().is_some_and(|entry| entry.meta().is_pending());
        let is_diverged = || is_pending && self.item().is_some_and(|item| item.diverged.is_some());
        let may_be_outranked = stamp != Stamp::NONE && is_ordering && is_diverged();
        self.named_stamp = if may_be_outranked { self.stamp_for(stamp, None) } else { stamp };
    }

    /// The stamp of the key's last write, if that was made before `named` and outranks it only by its new stamp.
    pub fn outranking_stamp(&self, named: Stamp) -> Option<Stamp> {
        let stamp = self.entry()?.stamp();
        (named != Stamp::NONE && stamp >= named && self.item()?.written_at() < named).then_some(stamp)
    }

    /// Lets the later writes of a series recognise this one, if it has got another stamp than the `named` one.
    pub fn note_restamp(&mut self, named: Stamp) {
        if let Some(mut item) = self.pinned_item()
            && item.note_written_at(self.key, named)
        {
            // The write stays if there is no memory for the note.
            let _ = self.write(&item);
        }
    }

    /// A diverged write over `old`, which is made `at` that time and changes only the expiry.
    pub fn write_over(&self, old: Option<&Item>, at: Stamp) -> Diverged {
        let before = old.and_then(|old| old.diverged).unwrap_or_default();
        let begun = |[first, last]: [Stamp; 2]| Series::at(first).including(last, 2 * PATIENCE_MAX_MS);
        let series = old.and_then(Item::possible_stamps).map_or(before.series, begun);
        let series = series.next(at).including(self.named_stamp, PATIENCE_MAX_MS);
        Diverged { at: if self.named_stamp == Stamp::NONE { at } else { self.inner.hlc() }, series, ..before }
    }

    /// Whether the key's entry has the `expected` counter.
    fn has_expected(&mut self, expected: Expected) -> bool {
        let loaded = self.open();
        expected.0.is_none_or(|expected| loaded.live().is_some_and(|item| item.has_incarnation(expected)))
    }
}

impl Store {
    /// Whether the entry of `key` must reach the owner before this host's next call.
    #[inline]
    pub fn goes_ahead(&self, key: Key<'_>) -> bool {
        self.is_pending(key) || self.has_changed_apart(key)
    }

    /// Whether a former owner has counted or deleted `key` while it may have been apart from the present one.
    fn has_changed_apart(&self, key: Key<'_>) -> bool {
        let (table, since) = (self.table(), self.annex().apart_since.get());
        since != Stamp::NONE
            // Otherwise the copy may have missed its delete.
            && table.copies_all()
            && !table.is_isolated()
            && !key.is_session()
            && self.head_of(key).is_some_and(|state| {
                let changed_at = state.body.shares().iter().map(|it| it.read_at).fold(state.stamp, Stamp::max);
                state.term < table.term(key.slot()) && state.byte_len().is_none() && changed_at > since
            })
    }

    /// The stamp of the next write of `key`, if that continues a series of diverged writes.
    pub fn next_in_series(&self, key: Key<'_>) -> Option<Stamp> {
        let write = self.is_pending(key).then(|| self.head_of(key))??.diverged?;
        (!write.series.is_empty()).then(|| write.series.last().next())
    }

    /// Merges the state with which an owner has answered a call. If that owner `is_cut_off`, the next one may lack it.
    pub fn keep_answer(&self, copy: &KeyState, is_cut_off: bool) {
        self.apply_copy(self.over_own_tombstone(copy).as_ref().unwrap_or(copy), true);
        if is_cut_off {
            self.take_on(copy);
        }
    }

    /// Merges the state of a leaving host that has found no owner for it. This host delivers it.
    pub fn inherit(&self, copy: &KeyState) {
        self.apply_copy(copy, is_remnant(copy.state.term, copy.state.stamp));
        self.take_on(copy);
    }

    /// Makes the entry pending if `copy` is a counter, whoever has counted in it.
    fn take_on(&self, copy: &KeyState) {
        if copy.state.counted().is_some() {
            // In a busy shard, only the sender delivers the counter.
            let _ = self.edit_shares(copy.key.as_key(), |item| {
                if item.is_counter() && !item.is_pending() {
                    item.mark_pending();
                }
            });
        }
    }

    /// An owner without a lease gives a new counter no term, so any tombstone would outrank it. This gives it the order of
    /// an earlier tombstone, as if this host had begun it.
    fn over_own_tombstone(&self, copy: &KeyState) -> Option<KeyState> {
        copy.state.counted().filter(|_| copy.state.term == Term::NONE)?;
        let own = self.head_of(copy.key.as_key())?;
        let is_earlier = own.is_tombstone() && own.diverged.is_none() && own.stamp < copy.state.incarnation.stamp;
        let state = State { term: own.term, stamp: own.stamp, ..copy.state.clone() };
        (is_earlier && !ended(&read(&own), state.incarnation)).then(|| KeyState { key: copy.key.clone(), state })
    }

    /// Whether this host has deleted or set `key` since `made_at`.
    pub fn was_ended_since(&self, key: Key<'_>, made_at: Stamp) -> bool {
        self.head_of(key).is_some_and(|state| {
            if state.is_tombstone() {
                state.diverged.map_or(state.stamp, |write| write.at) > made_at
            } else {
                state.is_diverged_set() && state.incarnation.stamp > made_at
            }
        })
    }

    /// Applies an operation that is safe to repeat without an owner, although one may have applied it with `stamp`.
    pub fn execute_unanswered(&self, key: Key<'_>, op: &Op, stamp: Stamp) -> Outcome {
        let executed = self.change(key, WriteRole::Degraded, None, |locked| {
            locked.named_stamp = stamp;
            locked.execute(op)
        });
        if let (Op::Set { .. }, Ok(_), Some(origin)) = (op, &executed, self.callee_of(key, stamp)) {
            // These shares tie the two counters together. Without them, later increments may miss both.
            let _ = self.edit_shares(key, |item| {
                item.shares.join([&owners_counter(origin, stamp)]);
                self.inner.own_share(key, item, WriteRole::Degraded);
            });
        }
        executed.unwrap_or_else(Outcome::Refused)
    }

    /// The origin of the other segment that has got the call with this stamp, if any.
    fn callee_of(&self, key: Key<'_>, stamp: Stamp) -> Option<u64> {
        let table = self.table();
        let origin = table.member(table.owner(key.slot()).index()?).origin();
        (stamp != Stamp::NONE && ![0, self.origin()].contains(&origin)).then_some(origin)
    }

    /// Begins an empty counter unless the key exists, so that later calls find it. The increment with this stamp, which was
    /// made at `made_at`, is on its way to the owner.
    pub fn expect_counter(
        &self,
        key: Key<'_>,
        ttl_ms: Option<u64>,
        kind: Option<Kind>,
        stamp: Stamp,
        made_at: Stamp,
    ) -> Expected {
        let owner = self.callee_of(key, stamp);
        let begun = self.change(key, WriteRole::Degraded, kind, |locked| {
            locked.named_stamp = stamp;
            let loaded = locked.open();
            if let Some(old) = loaded.live() {
                // A call that began after this entry has sent it ahead, so only a concurrent one can begin another counter.
                let is_concurrent = |_: &u64| stamp.ms_since(old.incarnation.stamp) <= PATIENCE_MAX_MS;
                let mut item = old.clone();
                item.shares.join(&owner.filter(is_concurrent).map(|origin| owners_counter(origin, stamp)));
                if let Some([first, last]) = item.possible_stamps().filter(|it| Some(*it) != old.possible_stamps()) {
                    let needed = [first, old.incarnation.stamp, last];
                    item.shares.list.retain(|it| it.read_at != UNREAD || needed.contains(&it.incarnation.stamp));
                    locked.write(&item)?;
                }
                return Ok(old.incarnation);
            }
            let old = loaded.item.as_ref();
            let mut item = locked.new_incarnation(old, Form::Counter, loaded.expiry_after(ttl_ms));
            if made_at != Stamp::NONE && old.is_none_or(|old| old.latest_stamp() < made_at) {
                item.incarnation.stamp = made_at;
            }
            item.flags |= Meta::PENDING;
            self.inner.own_share(key, &mut item, locked.role);
            item.shares.list.extend(owner.map(|origin| owners_counter(origin, stamp)));
            locked.write(&item)?;
            locked.report_expired(old);
            Ok(item.incarnation)
        });
        Expected(begun.ok())
    }

    /// Whether the `expected` counter has ended on this host. In a busy shard it has not.
    pub fn lacks_expected(&self, key: Key<'_>, expected: Expected) -> bool {
        self.change(key, WriteRole::Degraded, None, |locked| Ok(locked.has_expected(expected))) == Ok(false)
    }

    /// Why an amount has lost its counter. `is_over`: the TTL of its call has passed.
    pub fn cause_of_end(&self, key: Key<'_>, is_over: bool) -> Lost {
        if is_over || self.state_up_to(key, 0) == Ok(None) { Lost::WindowEnded } else { Lost::Deleted }
    }

    /// Runs `op` without an owner. `None`: the `expected` counter has ended, and nothing has changed.
    pub fn count_late(&self, key: Key<'_>, op: &Op, expected: Expected) -> Option<Outcome> {
        let counted = self.change(key, WriteRole::Degraded, None, |locked| {
            locked.has_expected(expected).then(|| locked.execute(op)).transpose()
        });
        counted.unwrap_or_else(|refusal| Some(Outcome::Refused(refusal)))
    }
}
