//! The basic reads and changes of one key: increment, replace, remove, set the expiry. `op` builds on them.

use std::mem::MaybeUninit;
use std::ops::RangeInclusive;
use std::sync::atomic::Ordering;

use super::kinds::Write;
use super::lock_free::{Quick, count_use};
use super::session;
use crate::error::Refusal;
use crate::kind::Kind;
use crate::record::{Diverged, Incarnation, Key, Name, Share, Shares, Stamp, State, Term, canonical_integer};
use crate::segment::damage::guard;
use crate::store::memory::item::{Content, Form, Item};
use crate::store::memory::layout::{ENTRY_HEAD, Meta, shard_of};
use crate::store::memory::room::Room;
use crate::store::memory::shard::Locked;
use crate::store::{Counted, Fail, RequestId, Store, TOMBSTONE_GRACE_MS, Ttl, Value, WriteRole};

/// A reply has a placeholder for a longer value. The caller already has the bytes, or reads them when it needs them.
const STATE_BYTES_MAX: u32 = 4096;
/// Most attempts of one operation. It makes room between them.
const ATTEMPTS: usize = 12;
/// From this attempt on, a write uses scraps instead of evicting more.
const SCRAPS_FROM_ATTEMPT: usize = 2;
/// Writes alone raise the uses of an entry up to this. The higher ones are for reads, and for limits that are reached.
const WRITTEN_USES_MAX: u8 = 5;

/// One operation on one key, under the lock.
#[derive(Clone, Copy)]
pub(crate) struct Change<'a> {
    pub key: Key<'a>,
    pub hash: u64,
    pub role: WriteRole,
    pub request: Option<RequestId>,
    /// The stamp that the caller has given it, if any.
    pub stamp: Stamp,
    /// The kind of what it writes; `None`: as [`Kind::of_write`] says.
    pub kind: Option<Kind>,
    /// It restores the value from before a refused call.
    pub is_undo: bool,
}

impl<'a> Change<'a> {
    /// A change without a request, a stamp or a kind.
    pub fn new(key: Key<'a>, hash: u64, role: WriteRole) -> Self {
        Self { key, hash, role, request: None, stamp: Stamp::NONE, kind: None, is_undo: false }
    }
}

impl Locked<'_> {
    /// Pins and loads the key's entry, then reads the time.
    pub fn open(&mut self, change: &Change<'_>) -> (Option<(u32, Item)>, u64) {
        let found = self.find(change.key, change.hash).map(|reference| {
            self.pin(reference);
            (reference, self.load(reference))
        });
        (found, self.inner.clock.now_ms())
    }

    pub fn put_item(
        &mut self,
        change: &Change<'_>,
        at: Option<u32>,
        item: &Item,
        content: Content<'_>,
    ) -> Result<u32, Fail> {
        self.save(change.key, change.hash, at, item, content, change.request)
    }

    /// An entry that begins a new incarnation after `old`.
    pub fn new_incarnation(&self, change: &Change<'_>, old: Option<&Item>, form: Form, expires_at: u64) -> Item {
        let (stamp, origin) = (self.stamp_for(change.key, change.stamp, old), self.inner.origin());
        let is_replaceable = |old: &Item| old.diverged.is_none() || !self.inner.is_lease_status_lost();
        let (term, own_stamp, diverged) = match change.role {
            WriteRole::Owner { term } if old.is_none_or(|old| old.term <= term && is_replaceable(old)) => {
                (term, stamp, None)
            }
            // The write is degraded, or this owner was replaced after it read the table.
            WriteRole::Owner { .. } | WriteRole::Degraded => {
                let at = |old: &Item| old.diverged.map(|_| self.write_over(change, Some(old), stamp).setting(0));
                old.map_or((Term::NONE, Stamp::NONE, None), |old| (old.term, old.stamp, at(old)))
            }
        };
        // The incarnations of one origin have rising stamps.
        let may_follow = |old: &Item| old.incarnation.origin != origin || old.incarnation.stamp < stamp;
        let is_later = change.stamp == Stamp::NONE || change.role != WriteRole::Degraded && old.is_none_or(may_follow);
        let incarnation = Incarnation { stamp: if is_later { stamp } else { self.inner.hlc() }, origin };
        let shares = match old {
            Some(old) if self.inner.options.clustered => self.inner.end_markers(old, incarnation, stamp),
            _ => Shares::default(),
        };
        let flags = Meta::DIRTY | if diverged.is_some() { Meta::PENDING } else { 0 };
        Item {
            form,
            kind: change.kind.unwrap_or(Kind::Counter),
            uses: 0,
            flags,
            diverged,
            expires_at,
            incarnation,
            stamp: own_stamp,
            term,
            shares,
        }
    }

    /// Reports what a degraded host could not deliver of the counter `old`, which has expired and begun again.
    pub fn report_expired(&self, change: &Change<'_>, old: Option<&Item>) {
        // No other host expects the counts of a provisional owner.
        let is_owed = change.role == WriteRole::Degraded && !self.inner.is_provisional(change.key);
        old.filter(|old| is_owed && old.has_expired(self.inner.clock.now_ms()))
            .inspect(|old| self.inner.report_losses(old, None));
    }

    pub fn restamp(&self, change: &Change<'_>, item: &mut Item) {
        let stamp = self.stamp_for(change.key, change.stamp, Some(item));
        match change.role {
            WriteRole::Owner { term } if item.term <= term => {
                (item.term, item.stamp) = (term, stamp);
                item.converge();
                item.flags |= Meta::DIRTY;
            }
            // The write is degraded, or this owner was replaced after it read the table.
            WriteRole::Owner { .. } | WriteRole::Degraded => item.diverge(self.write_over(change, Some(item), stamp)),
        }
    }

    /// Applies or refuses each delta separately and passes its result to `each`. Errors (nothing changed): the value is
    /// not an integer, or memory is full.
    pub fn increment(
        &mut self,
        change: &Change<'_>,
        deltas: &[i64],
        ttl_ms: Option<u64>,
        mut each: impl FnMut(Result<i64, Refusal>),
    ) -> Result<(Counted, Option<u32>), Fail> {
        let (found, now_ms) = self.open(change);
        let live = found.as_ref().is_some_and(|(_, item)| item.is_live(now_ms));
        let at = found.as_ref().map(|(reference, _)| *reference);
        let (mut item, old) = match found.map(|(_, item)| item) {
            Some(item) if live => (item, None),
            old => (
                self.new_incarnation(change, old.as_ref(), Form::Counter, self.inner.expiry_after(now_ms, ttl_ms)),
                old,
            ),
        };
        if item.form != Form::Counter {
            return Err(Fail::Refused(Refusal::NotAnInteger));
        }
        self.may_count_as_limit = !live && ttl_ms.is_some() && change.kind.is_none();
        if self.may_count_as_limit && self.counts_as_limit {
            item.kind = Kind::Limit;
        }
        let (before, open) = (item.sum(), item.shares.open_share().map(|share| share.name));
        let own = self.inner.own_share(change.key, &mut item, change.role);
        let (foreign, is_opened) = (before - i128::from(own.amount), open != Some(own.name));
        let mut any = false;
        for by in deltas {
            let sum = own.amount.checked_add(*by);
            let total = sum.and_then(|own| i64::try_from(foreign + i128::from(own)).ok());
            if let (Some(sum), Some(_)) = (sum, total) {
                own.amount = sum;
                any = true;
            }
            each(total.ok_or(Refusal::Overflow));
        }
        let (value, ttl_ms) = (item.total(), item.ttl_ms(now_ms));
        let is_limit = item.kind == Kind::Limit;
        let counted = Counted { value, incarnation: item.incarnation, created: !live, is_limit, ttl_ms };
        if !any {
            self.unpin();
            return Ok((counted, at.filter(|_| live)));
        }
        item.flags |= Meta::DIRTY;
        item.uses |= u8::from(live);
        item.kind = self.kind_after_count(at.filter(|_| live), item.kind);
        // A pending share stays pending, because the slot may have moved since this thread chose its role.
        if self.inner.makes_pending(change.role) {
            item.flags |= Meta::PENDING;
            // An owner without a lease may lack an older counter, whose expiry must win. The term comes with the lease.
            item.term = if at.is_some() { item.term } else { Term::NONE };
        }
        let reference = match at.filter(|_| live) {
            None => self.put_item(change, at, &item, Content::Shares)?,
            Some(at) if is_opened => self.put_first_count(change, at, item, before)?,
            Some(_) => self.put_item(change, at, &item, Content::Keep)?,
        };
        self.report_expired(change, old.as_ref());
        Ok((counted, Some(reference)))
    }

    /// Saves an increment that has opened a share in a counter with the sum `before`. A live counter always counts: without
    /// memory, the amount goes into the share that is open, or into a plain one.
    fn put_first_count(&mut self, change: &Change<'_>, reference: u32, item: Item, before: i128) -> Result<u32, Fail> {
        let put = self.put_item(change, Some(reference), &item, Content::Shares);
        let is_full = match put {
            Err(Fail::Need(_)) => self.takes_scraps,
            _ => put == Err(Fail::Refused(Refusal::MemoryFull)),
        };
        if !is_full {
            return put;
        }
        self.pin(reference);
        let mut stored = self.load(reference);
        // Lock-free increments may have run since the failed attempt.
        if stored.sum() != before {
            return put;
        }
        let own = stored.shares.open(item.incarnation, self.inner.origin(), None, || self.inner.hlc());
        own.amount = (i128::from(own.amount) + item.sum() - before).try_into().map_err(|_| Refusal::Overflow)?;
        self.put_item(change, Some(reference), &Item { shares: stored.shares, ..item }, Content::Keep)
    }

    /// Adds `by` if the result is within `bounds`. Returns that result, and the entry. It is a write of the owner, so no
    /// earlier diverged write replaces it. Errors (nothing changed): those of `increment`, and overflow of the share.
    pub fn increment_within(
        &mut self,
        change: &Change<'_>,
        by: i64,
        bounds: &RangeInclusive<i64>,
        ttl_ms: Option<u64>,
    ) -> Result<(Option<i64>, Option<u32>), Fail> {
        let (found, now_ms) = self.open(change);
        let live = found.as_ref().filter(|(_, item)| item.is_live(now_ms));
        let old = found.as_ref().map(|(_, item)| item);
        let begin = || self.new_incarnation(change, old, Form::Counter, self.inner.expiry_after(now_ms, ttl_ms));
        let mut item = live.map_or_else(begin, |(_, item)| item.clone());
        if item.form != Form::Counter {
            return Err(Refusal::NotAnInteger.into());
        }
        let Some(value) = item.total().checked_add(by).filter(|sum| bounds.contains(sum)) else {
            self.unpin();
            return Ok((None, live.map(|(reference, _)| *reference)));
        };
        // Only an undo is degraded, and its share reaches the owner as any other does.
        if change.role != WriteRole::Degraded {
            self.restamp(change, &mut item);
        }
        let own = self.inner.own_share(change.key, &mut item, change.role);
        own.amount = own.amount.checked_add(by).ok_or(Refusal::Overflow)?;
        item.flags |= Meta::DIRTY | if self.inner.makes_pending(change.role) { Meta::PENDING } else { 0 };
        item.kind = self.kind_after_count(live.map(|(reference, _)| *reference), item.kind);
        Ok((Some(value), Some(self.put_item(change, found.map(|(reference, _)| reference), &item, Content::Shares)?)))
    }

    /// One increment. Errors (nothing changed): those of `increment`, and overflow.
    fn increment_by(&mut self, change: &Change<'_>, by: i64, ttl_ms: Option<u64>) -> Result<Counted, Fail> {
        let mut result = Ok(0);
        let (counted, _) = self.increment(change, &[by], ttl_ms, |each| result = each)?;
        result?;
        Ok(counted)
    }

    pub fn replace(&mut self, change: &Change<'_>, value: &[u8], ttl_ms: Option<u64>) -> Result<u32, Fail> {
        let (found, now_ms) = self.open(change);
        let expires_at = self.inner.expiry_after(now_ms, ttl_ms);
        self.replace_at(change, Write::Set, found, value, expires_at)
    }

    /// Replaces the entry that [`Self::open`] found. `expires_at` is in coarse monotonic milliseconds.
    pub fn replace_at(
        &mut self,
        change: &Change<'_>,
        write: Write,
        found: Option<(u32, Item)>,
        value: &[u8],
        expires_at: u64,
    ) -> Result<u32, Fail> {
        let incarnation = self.next_version(change.key, found.as_ref(), value);
        let live = found.as_ref().filter(|(_, old)| old.is_live(self.inner.clock.now_ms()));
        let kind = match live {
            Some((_, old)) if change.key.is_session() => session::kind_after_use(old),
            _ => change.kind.unwrap_or_else(|| self.kind_of_write(write, live, value)),
        };
        self.replace_in(&Change { kind: Some(kind), ..*change }, found, value, expires_at, incarnation)
    }

    /// Like [`Self::replace_at`], in the given incarnation; `None` begins a new one.
    pub fn replace_in(
        &mut self,
        change: &Change<'_>,
        found: Option<(u32, Item)>,
        value: &[u8],
        expires_at: u64,
        incarnation: Option<Incarnation>,
    ) -> Result<u32, Fail> {
        if value.len() > self.inner.options.value_max as usize {
            return Err(Fail::Refused(Refusal::ValueTooLarge));
        }
        let integer = canonical_integer(value);
        let form = integer.map_or(Form::Bytes(value.len() as u32), |_| Form::Counter);
        let mut item = self.new_incarnation(change, found.as_ref().map(|(_, item)| item), form, expires_at);
        let old = found.as_ref().map(|(_, old)| old).filter(|old| old.is_live(self.inner.clock.now_ms()));
        item.kind = match old {
            Some(old) if old.kind == Kind::Session => Kind::Session,
            _ => change.kind.unwrap_or_else(|| Kind::of_write(Write::Update, old.map(|old| old.kind), value)),
        };
        item.uses = old.map_or(0, |old| old.uses.max((old.uses + 1).min(WRITTEN_USES_MAX)));
        let is_owners = change.role == WriteRole::Owner { term: item.term } && item.diverged.is_none();
        if is_owners {
            // See `State::is_first_marker`.
            if item.kind.shown() == Kind::Marker && (found.is_some() || self.inner.may_have_ended_lately(change.hash)) {
                item.stamp = self.inner.hlc();
            }
        } else {
            let old = found.as_ref().map(|(_, old)| old);
            let at = match change.stamp {
                Stamp::NONE => item.incarnation.stamp,
                named => self.stamp_for(change.key, named, old),
            };
            let mut write = self.write_over(change, old, at).setting(integer.unwrap_or(0));
            write.series.is_undo = change.is_undo;
            item.diverge(write);
        }
        if let Some(incarnation) = incarnation {
            if session::is_version(incarnation) {
                item.shares = Shares::default();
            } else if let Some((_, old)) = found.as_ref().filter(|_| self.inner.options.clustered) {
                item.shares = self.inner.end_markers(old, incarnation, item.incarnation.stamp);
            }
            item.incarnation = incarnation;
        }
        match (integer.filter(|_| is_owners), incarnation.filter(|it| !session::is_version(*it))) {
            // Other hosts make the same write.
            (Some(integer), Some(it)) => item.shares.join([&Share::new(it, Name::Initial, item.stamp, integer)]),
            (Some(integer), None) => {
                let own = self.inner.own_share(change.key, &mut item, change.role);
                // A report of lost increments must not have the integer on which they were counted.
                (own.amount, own.confirmed) = (integer, if self.inner.options.clustered { integer } else { 0 });
            }
            (None, _) => {}
        }
        let content = if integer.is_some() { Content::Shares } else { Content::Bytes(value) };
        let (at, old) = found.unzip();
        let reference = self.put_item(change, at, &item, content)?;
        self.report_expired(change, old.as_ref());
        Ok(reference)
    }

    /// [`Self::remove`] for a script's delete. While the sides of a failover merge, the caller may have a key that its owner
    /// has yet to pull.
    pub fn delete(&mut self, change: &Change<'_>) -> Result<(bool, Option<u32>), Fail> {
        if self.area.segment().annex().is_merging_sides() && self.find(change.key, change.hash).is_none() {
            return Ok((false, self.end_missing(change)?));
        }
        self.remove(change)
    }

    /// Deletes the key. Returns whether it existed, and the tombstone that was written, if any.
    pub fn remove(&mut self, change: &Change<'_>) -> Result<(bool, Option<u32>), Fail> {
        let (found, now_ms) = self.open(change);
        let Some((reference, mut item)) = found else { return Ok((false, self.end_evicted(change, now_ms)?)) };
        if !item.is_live(now_ms) {
            let owns = matches!(change.role, WriteRole::Owner { term } if item.term <= term);
            let is_write = if owns { item.diverged.is_none() } else { change.stamp != Stamp::NONE };
            if item.form != Form::Tombstone || !is_write || !self.inner.options.clustered {
                self.unpin();
                return Ok((false, None));
            }
            // The key is already deleted. A new stamp makes earlier diverged writes that are still in transit lose.
            (item.kind, item.expires_at) = (Kind::Tombstone, self.inner.tombstone_expiry(now_ms));
            self.restamp(change, &mut item);
            let content = if owns { Content::Keep } else { Content::Shares };
            return Ok((false, Some(self.put_item(change, Some(reference), &item, content)?)));
        }
        if !self.inner.options.clustered {
            self.free_entry(reference);
            return Ok((true, None));
        }
        let was_counter = item.form == Form::Counter;
        if change.key.is_session() && !was_counter {
            item.incarnation = session::deleted(item.incarnation);
        }
        let content = item.end(self.inner.tombstone_expiry(now_ms));
        if change.role != WriteRole::Degraded {
            // The owner's own share needs no hinted handoff. After a degraded delete the share stays pending, because
            // the delete may still lose to the owner's state.
            item.flags &= !Meta::PENDING;
        }
        self.restamp(change, &mut item);
        if item.diverged.is_none() {
            return Ok((true, Some(self.put_item(change, Some(reference), &item, content)?)));
        }
        match self.put_item(change, Some(reference), &item, Content::Shares) {
            // There is no memory for the time of the delete, so it ranks as the oldest write over its base.
            Err(Fail::Need(_)) => {
                self.pin(reference);
                if was_counter {
                    // Lock-free increments may have run since the failed attempt.
                    item.shares = self.load(reference).shares;
                }
                item.diverge(Diverged::new(Stamp::NONE, 0, false));
                Ok((true, Some(self.put_item(change, Some(reference), &item, content)?)))
            }
            put => put.map(|reference| (true, Some(reference))),
        }
    }

    /// Writes a tombstone for a key without an entry, if other hosts may have missed its eviction and still have it.
    fn end_evicted(&mut self, change: &Change<'_>, now_ms: u64) -> Result<Option<u32>, Fail> {
        let unsent_ms = self.area.global().unsent_eviction_ms.load(Ordering::Relaxed);
        if unsent_ms == 0 || now_ms.saturating_sub(unsent_ms) > TOMBSTONE_GRACE_MS {
            return Ok(None);
        }
        self.end_missing(change)
    }

    /// As the owner, writes a tombstone for a key without an entry.
    fn end_missing(&mut self, change: &Change<'_>) -> Result<Option<u32>, Fail> {
        if change.role == WriteRole::Degraded {
            return Ok(None);
        }
        let expires_at = self.inner.tombstone_expiry(self.inner.clock.now_ms());
        let item = self.new_incarnation(change, None, Form::Tombstone, expires_at);
        self.put_item(change, None, &item, Content::Shares).map(Some)
    }

    pub fn set_expiry(&mut self, change: &Change<'_>, ttl_ms: Option<u64>) -> Result<(bool, Option<u32>), Fail> {
        let (found, now_ms) = self.open(change);
        let Some((reference, mut item)) = found.filter(|(_, item)| item.is_live(now_ms)) else {
            self.unpin();
            return Ok((false, None));
        };
        item.expires_at = self.inner.expiry_after(now_ms, ttl_ms);
        // A request opens a session by renewing its expiry.
        item.kind = session::kind_after_use(&item);
        let before = item.diverged;
        self.restamp(change, &mut item);
        let mut bytes = Vec::new();
        let content =
            if item.diverged == before { Content::Keep } else { self.content_of(reference, &item, &mut bytes) };
        Ok((true, Some(self.put_item(change, Some(reference), &item, content)?)))
    }

    /// The entry's state at `now_ms` for a reply; `None`: expired. A long value becomes a placeholder.
    pub fn answer_state(&self, reference: u32, now_ms: u64) -> Option<State> {
        let item = self.load(reference);
        let whole = item.form.len().is_none_or(|len| len <= STATE_BYTES_MAX);
        self.state_with(reference, &item, now_ms, whole)
    }

    /// Reads under the lock.
    fn value(&self, key: Key<'_>, hash: u64) -> Option<Value<'static>> {
        let reference = self.find(key, hash)?;
        let item = self.load(reference);
        if !item.is_live(self.inner.clock.now_ms()) {
            return None;
        }
        let entry = self.area.checked_entry(reference);
        count_use(entry, entry.halves().0, entry.meta());
        if item.form == Form::Counter {
            return Some(Value::Int(item.total()));
        }
        if let Form::Placeholder(len) = item.form {
            return Some(Value::Placeholder(len));
        }
        Some(Value::Bytes(self.load_bytes(reference, &item).into()))
    }
}

impl Store {
    /// Runs `attempt` under the lock of the key's shard. On [`Fail::Need`] it makes room and retries.
    pub(crate) fn attempt<R>(
        &self,
        hash: u64,
        attempt: impl FnMut(&mut Locked<'_>) -> Result<R, Fail>,
    ) -> Result<R, Fail> {
        self.attempt_for(hash, Room::Own, attempt)
    }

    /// Like [`Self::attempt`]; `room` says what it may do for memory.
    pub(crate) fn attempt_for<R>(
        &self,
        hash: u64,
        room: Room,
        attempt: impl FnMut(&mut Locked<'_>) -> Result<R, Fail>,
    ) -> Result<R, Fail> {
        guard(|| self.repeat(hash, room, attempt))?
    }

    fn repeat<R>(
        &self,
        hash: u64,
        room: Room,
        mut attempt: impl FnMut(&mut Locked<'_>) -> Result<R, Fail>,
    ) -> Result<R, Fail> {
        let (mut tried, mut takes_scraps) = (0, room == Room::Free);
        let mut counts_as_limit = false;
        loop {
            let mut locked = self.inner.lock(shard_of(hash))?;
            (locked.room, locked.takes_scraps) = (room, takes_scraps);
            locked.counts_as_limit = counts_as_limit;
            let result = attempt(&mut locked);
            let Locked { allocated, has_grown_markers, may_count_as_limit, .. } = locked;
            drop(locked);
            let Err(Fail::Need(need)) = result else {
                if has_grown_markers {
                    self.inner.trim_markers(allocated.max(ENTRY_HEAD));
                }
                if allocated != 0 && room == Room::Own && self.inner.options.clustered {
                    self.inner.restore_slack(allocated);
                    self.inner.note_unsent(allocated);
                }
                return result;
            };
            tried += 1;
            // Scraps join to larger blocks when their neighbours are freed. So a write leaves a few, and evicts instead.
            let may_evict = takes_scraps || need.is_capped || room == Room::Own && self.inner.slack_used() != 0;
            // Other writers may take what it frees, so it frees more each time.
            let bytes = need.bytes + (tried - 1) * (tried - 1) * 128;
            let has_room =
                may_evict && room != Room::Free && tried < ATTEMPTS && self.inner.make_room(need, bytes, room);
            if !has_room && takes_scraps && may_count_as_limit && need.kind == Kind::Counter {
                self.inner.count_counter_as_limit();
                counts_as_limit = true;
                takes_scraps = false;
                tried = 0;
                continue;
            }
            if !has_room && takes_scraps {
                // A load reports what it has left out by itself.
                if room != Room::Free {
                    self.inner.count_refusal(need.kind);
                }
                return Err(Fail::Refused(Refusal::MemoryFull));
            }
            takes_scraps |= !has_room || tried >= SCRAPS_FROM_ATTEMPT;
        }
    }

    pub(crate) fn run<R>(
        &self,
        hash: u64,
        attempt: impl FnMut(&mut Locked<'_>) -> Result<R, Fail>,
    ) -> Result<R, Refusal> {
        self.attempt(hash, attempt).map_err(Fail::into_refusal)
    }

    /// A provisional owner writes as a host without an owner. Its term could outrank the authority's writes.
    #[inline(always)]
    pub(crate) fn change<'a>(&self, key: Key<'a>, role: WriteRole) -> Change<'a> {
        let role = if self.inner.is_provisional(key) { WriteRole::Degraded } else { role };
        Change::new(key, self.inner.area.hash(key), role)
    }

    /// Adds `by`. A missing or expired key becomes a counter of `by` with the TTL (milliseconds, above 0); a live one
    /// keeps its expiry. Errors (nothing changed): NotAnInteger, Overflow, MemoryFull, Busy.
    pub fn incr(&self, key: Key<'_>, by: i64, ttl_ms: Option<u64>, role: WriteRole) -> Result<Counted, Refusal> {
        self.try_incr(key, by, role).map_or_else(|| self.incr_locked(key, by, ttl_ms, role), Ok)
    }

    /// The part of [`Self::incr`] that needs no lock. `None`: nothing changed, and [`Self::incr_locked`] must decide.
    #[inline(always)]
    pub fn try_incr(&self, key: Key<'_>, by: i64, role: WriteRole) -> Option<Counted> {
        self.inner.try_increment(key, self.inner.area.hash(key), role, |_, value, _| {
            Some((value.checked_add(by)?, Meta::USE))
        })
    }

    /// Like [`Self::incr`], under the shard's lock.
    pub fn incr_locked(&self, key: Key<'_>, by: i64, ttl_ms: Option<u64>, role: WriteRole) -> Result<Counted, Refusal> {
        let change = self.change(key, role);
        self.run(change.hash, |locked| locked.increment_by(&change, by, ttl_ms))
    }

    /// Like [`Self::incr`]. A counter that it creates gets `kind`.
    pub fn incr_as(
        &self,
        kind: Option<Kind>,
        key: Key<'_>,
        by: i64,
        ttl_ms: Option<u64>,
        role: WriteRole,
    ) -> Result<Counted, Refusal> {
        if let Some(counted) = self.try_incr(key, by, role) {
            return Ok(counted);
        }
        let change = Change { kind, ..self.change(key, role) };
        self.run(change.hash, |locked| locked.increment_by(&change, by, ttl_ms))
    }

    /// Replaces the value; a canonical integer becomes a counter. Always begins a new incarnation. Errors (nothing
    /// changed): ValueTooLarge, MemoryFull, Busy.
    pub fn set(&self, key: Key<'_>, value: &[u8], ttl_ms: Option<u64>, role: WriteRole) -> Result<(), Refusal> {
        self.set_as(None, key, value, ttl_ms, role)
    }

    /// Like [`Self::set`]. The value gets `kind`.
    pub fn set_as(
        &self,
        kind: Option<Kind>,
        key: Key<'_>,
        value: &[u8],
        ttl_ms: Option<u64>,
        role: WriteRole,
    ) -> Result<(), Refusal> {
        let change = Change { kind, ..self.change(key, role) };
        self.run(change.hash, |locked| locked.replace(&change, value, ttl_ms).map(|_| ()))
    }

    /// Deletes the key and returns whether it existed. Errors: Busy.
    pub fn del(&self, key: Key<'_>, role: WriteRole) -> Result<bool, Refusal> {
        let change = self.change(key, role);
        self.run(change.hash, |locked| locked.delete(&change).map(|(was_there, _)| was_there))
    }

    /// Sets the time to live (milliseconds, above 0), or removes it. Returns whether the key existed. Errors: Busy.
    pub fn expire(&self, key: Key<'_>, ttl_ms: Option<u64>, role: WriteRole) -> Result<bool, Refusal> {
        let change = self.change(key, role);
        self.run(change.hash, |locked| locked.set_expiry(&change, ttl_ms).map(|(was_there, _)| was_there))
    }

    /// Reads the local copy and calls `f` with it, no lock held; `None`: absent or expired. Errors: Busy.
    pub fn read<R>(&self, key: Key<'_>, f: impl FnOnce(Value<'_>) -> R) -> Result<Option<R>, Refusal> {
        let hash = self.inner.area.hash(key);
        let mut short = [const { MaybeUninit::uninit() }; _];
        match self.inner.peek_value(key, hash, &mut short) {
            Quick::Found(value) => return Ok(Some(f(value))),
            Quick::Absent => return Ok(None),
            Quick::Unsure => {}
        }
        Ok(self.read_locked(key, hash)?.map(f))
    }

    #[inline(never)]
    fn read_locked(&self, key: Key<'_>, hash: u64) -> Result<Option<Value<'static>>, Refusal> {
        guard(|| Ok(self.inner.lock(shard_of(hash))?.value(key, hash)))?
    }

    /// The local copy's time to live. Errors: Busy.
    pub fn ttl(&self, key: Key<'_>) -> Result<Ttl, Refusal> {
        let hash = self.inner.area.hash(key);
        if let Quick::Found(ttl) = self.inner.peek_ttl(key, hash) {
            return Ok(ttl);
        }
        guard(|| {
            let locked = self.inner.lock(shard_of(hash))?;
            let Some(reference) = locked.find(key, hash) else { return Ok(Ttl::NoKey) };
            let item = locked.load(reference);
            let now_ms = self.inner.clock.now_ms();
            Ok(match item.expires_at {
                _ if !item.is_live(now_ms) => Ttl::NoKey,
                0 => Ttl::NoExpiry,
                expires_at => Ttl::Ms(expires_at - now_ms),
            })
        })?
    }

    /// The complete state of a key, which may be a tombstone. The open share is read now. `None`: the key is
    /// unknown, or has expired and leaves no tombstone. Errors: Busy, Damaged.
    pub fn state(&self, key: Key<'_>) -> Result<Option<State>, Refusal> {
        self.state_up_to(key, u32::MAX)
    }

    /// Like [`Self::state`], but a value of more than `whole_max` bytes becomes a placeholder.
    pub fn state_up_to(&self, key: Key<'_>, whole_max: u32) -> Result<Option<State>, Refusal> {
        let hash = self.inner.area.hash(key);
        let mut locked = self.inner.lock(shard_of(hash))?;
        let (mut found, mut now_ms) = (locked.find(key, hash), self.inner.clock.now_ms());
        // A drain or a pull that misses the counter must find its ledger.
        if found.is_some_and(|reference| locked.is_owed(reference)) {
            drop(locked);
            self.settle(key, hash)?;
            locked = self.inner.lock(shard_of(hash))?;
            (found, now_ms) = (locked.find(key, hash), self.inner.clock.now_ms());
        }
        let Some(reference) = found else { return Ok(None) };
        let mut item = locked.load(reference);
        if item.has_expired(now_ms) && locked.needs_tombstone(reference) && !locked.is_owed(reference) {
            // A takeover must learn of this end before the sweep has come by.
            item.end(0);
        }
        let whole = item.form.len().is_none_or(|len| len <= whole_max);
        Ok(locked.state_with(reference, &item, now_ms, whole))
    }
}
