//! The basic reads and changes of one key: increment, replace, append, swap, remove, set the expiry. `op` builds on
//! them.

use std::mem::MaybeUninit;
use std::ops::RangeInclusive;

use super::kinds::Write;
use super::lock_free::count_use;
use super::session;
use crate::error::Refusal;
use crate::kind::Kind;
use crate::record::{Diverged, Incarnation, Key, Name, Share, Shares, Stamp, State, Term, canonical_integer};
use crate::segment::damage::guard;
use crate::store::memory::item::{Content, Form, Item, expiry_after};
use crate::store::memory::layout::{Meta, shard_of};
use crate::store::memory::room::Room;
use crate::store::{Counted, Fail, KEEP_TTL, Loaded, LockedKey, Store, TOMBSTONE_GRACE_MS, Ttl, Value, WriteRole};

/// Writes alone raise the uses of an entry up to this. The higher ones are for reads, and for limits that are reached.
const WRITTEN_USES_MAX: u8 = 5;
/// A write has reached all hosts after so many milliseconds. A host that lags more gets degraded answers.
const ARRIVED_AFTER_MS: u64 = 15_000;

impl LockedKey<'_, '_> {
    /// An entry that begins a new incarnation after `old`.
    pub fn new_incarnation(&self, old: Option<&Item>, form: Form, expires_at: u64) -> Item {
        let stamp = self.stamp_for(self.named_stamp, old);
        let origin = self.inner.origin();
        let is_replaceable = |old: &Item| old.diverged.is_none() || !self.inner.is_lease_status_lost();
        let (term, own_stamp, diverged) = match self.role {
            WriteRole::Owner { term } if old.is_none_or(|old| old.term <= term && is_replaceable(old)) => {
                (term, stamp, None)
            }
            // The write is degraded, or this owner was replaced after it read the table.
            _ => {
                let at = |old: &Item| old.diverged.map(|_| self.write_over(Some(old), stamp).setting(0));
                old.map_or((Term::NONE, Stamp::NONE, None), |old| (old.term, old.stamp, at(old)))
            }
        };
        // The incarnations of one origin have rising stamps.
        let may_follow = |old: &Item| old.incarnation.origin != origin || old.incarnation.stamp < stamp;
        let is_later =
            self.named_stamp == Stamp::NONE || self.role != WriteRole::Degraded && old.is_none_or(may_follow);
        let incarnation = Incarnation { stamp: if is_later { stamp } else { self.inner.hlc() }, origin };
        let shares = match old {
            Some(old) if self.inner.options.clustered => self.inner.end_markers(old, incarnation, stamp),
            _ => Shares::default(),
        };
        let flags = Meta::DIRTY | if diverged.is_some() { Meta::PENDING } else { 0 };
        Item {
            form,
            kind: self.new_kind.unwrap_or(Kind::Counter),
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
    pub fn report_expired(&self, old: Option<&Item>) {
        // No other host expects the counts of a provisional owner.
        let is_owed = self.role == WriteRole::Degraded && !self.inner.is_provisional(self.key);
        old.filter(|old| is_owed && old.has_expired(self.now_ms())).inspect(|old| self.inner.report_losses(old, None));
    }

    pub fn restamp(&self, item: &mut Item) {
        let stamp = self.stamp_for(self.named_stamp, Some(item));
        match self.role {
            WriteRole::Owner { term } if item.term <= term => {
                (item.term, item.stamp) = (term, stamp);
                item.converge();
                item.flags |= Meta::DIRTY;
            }
            // The write is degraded, or this owner was replaced after it read the table.
            _ => item.diverge(self.write_over(Some(item), stamp)),
        }
    }

    /// Takes the live counter out of `loaded`, or begins one with the TTL in milliseconds. Errors: NotAnInteger.
    fn take_counter(&self, loaded: &mut Loaded, ttl_ms: Option<u64>) -> Result<Item, Refusal> {
        let live = loaded.item.take_if(|item| item.is_live(loaded.now_ms));
        let item = live
            .unwrap_or_else(|| self.new_incarnation(loaded.item.as_ref(), Form::Counter, loaded.expiry_after(ttl_ms)));
        if item.is_counter() { Ok(item) } else { Err(Refusal::NotAnInteger) }
    }

    /// Applies or refuses each delta separately and passes its result to `each`. Errors (nothing changed): the value is
    /// not an integer, or memory is full.
    pub fn increment(
        &mut self,
        deltas: &[i64],
        ttl_ms: Option<u64>,
        mut each: impl FnMut(Result<i64, Refusal>),
    ) -> Result<Counted, Fail> {
        let mut loaded = self.open();
        let live = loaded.live().is_some();
        let mut item = self.take_counter(&mut loaded, ttl_ms)?;
        self.shard.may_count_as_limit = !live && ttl_ms.is_some() && self.new_kind.is_none();
        if self.shard.may_count_as_limit && self.shard.counts_as_limit {
            item.kind = Kind::Limit;
        }
        let (before, open) = (item.sum(), item.shares.open_share().map(|share| share.name));
        let own = self.inner.own_share(self.key, &mut item, self.role);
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
        let counted = Counted {
            value: item.total(),
            incarnation: item.incarnation,
            created: !live,
            is_limit: item.kind == Kind::Limit,
            ttl_ms: item.ttl_ms(loaded.now_ms),
        };
        if !any {
            self.explains_refusal = live;
            return Ok(counted);
        }
        item.flags |= Meta::DIRTY;
        if live {
            item.uses |= 1;
            item.kind = self.kind_after_count(item.kind);
        }
        // A pending share stays pending, because the slot may have moved since this thread chose its role.
        if self.inner.makes_pending(self.role) {
            item.flags |= Meta::PENDING;
            // An owner without a lease may lack an older counter, whose expiry must win. The term comes with the lease.
            item.term = if self.at.is_some() { item.term } else { Term::NONE };
        }
        if !live {
            self.write(&item)?;
        } else if is_opened {
            self.write_first_count(item, before)?;
        } else {
            self.write_with(&item, Content::Keep)?;
        }
        self.report_expired(loaded.item.as_ref());
        Ok(counted)
    }

    /// Saves an increment that has opened a share in a counter with the sum `before`. A live counter always counts: without
    /// memory, the amount goes into the share that is open, or into a plain one.
    fn write_first_count(&mut self, item: Item, before: i128) -> Result<(), Fail> {
        let written = self.write(&item);
        let is_full = match written {
            Err(Fail::Need(_)) => self.shard.takes_scraps,
            _ => written == Err(Refusal::MemoryFull.into()),
        };
        if !is_full {
            return written;
        }
        // Lock-free increments may have run since the failed attempt.
        let Some(mut stored) = self.pinned_item().filter(|stored| stored.sum() == before) else { return written };
        let own = stored.shares.open(item.incarnation, self.inner.origin(), None, || self.inner.hlc());
        own.amount = (i128::from(own.amount) + item.sum() - before).try_into().map_err(|_| Refusal::Overflow)?;
        self.write_with(&Item { shares: stored.shares, ..item }, Content::Keep)
    }

    /// Adds `by` if the result is within `bounds`, and returns that result. It is a write of the owner, so no earlier
    /// diverged write replaces it. Errors (nothing changed): those of `increment`, and overflow of the share.
    pub fn increment_within(
        &mut self,
        by: i64,
        bounds: &RangeInclusive<i64>,
        ttl_ms: Option<u64>,
    ) -> Result<Option<i64>, Fail> {
        let mut loaded = self.open();
        let is_live = loaded.live().is_some();
        let mut item = self.take_counter(&mut loaded, ttl_ms)?;
        let Some(value) = item.total().checked_add(by).filter(|sum| bounds.contains(sum)) else {
            self.explains_refusal = is_live;
            return Ok(None);
        };
        // Only an undo is degraded, and its share reaches the owner as any other does.
        if self.role != WriteRole::Degraded {
            self.restamp(&mut item);
        }
        let own = self.inner.own_share(self.key, &mut item, self.role);
        own.amount = own.amount.checked_add(by).ok_or(Refusal::Overflow)?;
        item.flags |= Meta::DIRTY | if self.inner.makes_pending(self.role) { Meta::PENDING } else { 0 };
        if is_live {
            item.kind = self.kind_after_count(item.kind);
        }
        self.write(&item)?;
        Ok(Some(value))
    }

    pub fn replace(&mut self, value: &[u8], ttl_ms: Option<u64>) -> Result<(), Fail> {
        let loaded = self.open();
        self.replace_at(Write::Set, &loaded, value, loaded.expiry_after(ttl_ms))
    }

    /// Replaces the entry that [`Self::open`] has `loaded`. `expires_at` is in coarse monotonic milliseconds.
    pub fn replace_at(&mut self, write: Write, loaded: &Loaded, value: &[u8], expires_at: u64) -> Result<(), Fail> {
        let incarnation = self.next_version(loaded, value);
        self.new_kind = Some(match loaded.live() {
            Some(old) if self.key.is_session() => session::kind_after_use(old),
            live => self.new_kind.unwrap_or_else(|| self.kind_of_write(write, live, value)),
        });
        self.replace_in(loaded, value, expires_at, incarnation)
    }

    /// Errors: ValueTooLarge.
    pub fn check_len(&self, value: &[u8]) -> Result<(), Refusal> {
        if value.len() > self.inner.options.value_max as usize { Err(Refusal::ValueTooLarge) } else { Ok(()) }
    }

    /// Like [`Self::replace_at`], in the given incarnation; `None` begins a new one.
    pub fn replace_in(
        &mut self,
        loaded: &Loaded,
        value: &[u8],
        expires_at: u64,
        incarnation: Option<Incarnation>,
    ) -> Result<(), Fail> {
        self.check_len(value)?;
        let integer = canonical_integer(value);
        let form = integer.map_or(Form::Bytes(value.len() as u32), |_| Form::Counter);
        let old = loaded.item.as_ref();
        let mut item = self.new_incarnation(old, form, expires_at);
        item.kind = match loaded.live().map(|live| live.kind) {
            Some(Kind::Session) => Kind::Session,
            live => self.new_kind.unwrap_or_else(|| Kind::of_write(Write::Update, live, value)),
        };
        item.uses = loaded.live().map_or(0, |live| live.uses.max((live.uses + 1).min(WRITTEN_USES_MAX)));
        let is_owners = self.role == WriteRole::Owner { term: item.term } && item.diverged.is_none();
        if is_owners {
            // The writes of an earlier holder may still be under way. See `State::is_first_marker`.
            if item.kind.shown() == Kind::Marker
                && (old.is_some() || self.inner.may_have_ended_within(self.hash, ARRIVED_AFTER_MS))
            {
                item.stamp = self.inner.hlc();
            }
        } else {
            let at = match self.named_stamp {
                Stamp::NONE => item.incarnation.stamp,
                named => self.stamp_for(named, old),
            };
            let mut write = self.write_over(old, at).setting(integer.unwrap_or(0));
            write.series.is_undo = self.is_undo;
            item.diverge(write);
        }
        if let Some(incarnation) = incarnation {
            if session::is_version(incarnation) {
                item.shares = Shares::default();
            } else if let Some(old) = old.filter(|_| self.inner.options.clustered) {
                item.shares = self.inner.end_markers(old, incarnation, item.incarnation.stamp);
            }
            item.incarnation = incarnation;
        }
        match (integer.filter(|_| is_owners), incarnation.filter(|it| !session::is_version(*it))) {
            // Other hosts make the same write.
            (Some(integer), Some(it)) => item.shares.join([&Share::new(it, Name::Initial, item.stamp, integer)]),
            (Some(integer), None) => {
                let own = self.inner.own_share(self.key, &mut item, self.role);
                // A report of lost increments must not have the integer on which they were counted.
                (own.amount, own.confirmed) = (integer, if self.inner.options.clustered { integer } else { 0 });
            }
            (None, _) => {}
        }
        self.write_with(&item, if integer.is_some() { Content::Shares } else { Content::Bytes(value) })?;
        self.report_expired(old);
        Ok(())
    }

    /// [`Self::remove`] for a script's delete. The owner may have yet to get the key: from the other side of a failover,
    /// or from the hosts that its takeover has not heard.
    pub fn delete(&mut self) -> Result<bool, Fail> {
        let annex = self.segment.annex();
        let is_unwitnessed = || annex.unwitnessed.may_lack(self.key.slot(), None, self.now_ms());
        if self.at.is_none() && (annex.is_merging_sides() || is_unwitnessed()) {
            self.end_missing()?;
            return Ok(false);
        }
        self.remove()
    }

    /// Deletes the key, and returns whether it existed.
    pub fn remove(&mut self) -> Result<bool, Fail> {
        let Loaded { item, now_ms } = self.open();
        let Some(mut item) = item else {
            // Other hosts may have missed the eviction of the key, and still have it. The end of the grace period counts.
            if self.inner.is_within(&self.inner.area.global().unsent_eviction_ms, TOMBSTONE_GRACE_MS + 1) {
                self.end_missing()?;
            }
            return Ok(false);
        };
        if !item.is_live(now_ms) {
            let owns = matches!(self.role, WriteRole::Owner { term } if item.term <= term);
            let is_write = if owns { item.diverged.is_none() } else { self.named_stamp != Stamp::NONE };
            if item.is_tombstone() && is_write && self.inner.options.clustered {
                // The key is already deleted. A new stamp makes earlier diverged writes that are still in transit lose.
                item.kind = Kind::Tombstone;
                item.expires_at = self.inner.tombstone_expiry(now_ms);
                self.restamp(&mut item);
                self.write_with(&item, if owns { Content::Keep } else { Content::Shares })?;
            }
            return Ok(false);
        }
        if !self.inner.options.clustered {
            self.free();
            return Ok(true);
        }
        let was_counter = item.is_counter();
        if self.key.is_session() && !was_counter {
            item.incarnation = session::deleted(item.incarnation);
        }
        let content = item.end(self.inner.tombstone_expiry(now_ms));
        if self.role != WriteRole::Degraded {
            // The owner's own share needs no hinted handoff. After a degraded delete the share stays pending, because
            // the delete may still lose to the owner's state.
            item.flags &= !Meta::PENDING;
        }
        self.restamp(&mut item);
        if item.diverged.is_some() {
            match self.write(&item) {
                // There is no memory for the time of the delete, so it ranks as the oldest write over its base.
                Err(Fail::Need(_)) => item.diverge(Diverged::default()),
                written => return written.map(|()| true),
            }
            // Lock-free increments may have run since the failed attempt.
            if let Some(stored) = self.pinned_item().filter(|_| was_counter) {
                item.shares = stored.shares;
            }
        }
        self.write_with(&item, content)?;
        Ok(true)
    }

    /// As the owner, writes a tombstone for a key without an entry.
    fn end_missing(&mut self) -> Result<(), Fail> {
        if self.role == WriteRole::Degraded {
            return Ok(());
        }
        self.write(&self.new_incarnation(None, Form::Tombstone, self.inner.tombstone_expiry(self.now_ms())))
    }

    /// Returns whether the key exists.
    pub fn set_expiry(&mut self, ttl_ms: Option<u64>) -> Result<bool, Fail> {
        let Loaded { item, now_ms } = self.open();
        let Some(mut item) = item.filter(|item| item.is_live(now_ms)) else { return Ok(false) };
        item.expires_at = expiry_after(now_ms, ttl_ms);
        // A request opens a session by renewing its expiry.
        item.kind = session::kind_after_use(&item);
        let before = item.diverged;
        self.restamp(&mut item);
        self.write_with(&item, if item.diverged == before { Content::Keep } else { Content::Shares })?;
        Ok(true)
    }

    /// The value of a live entry as a script reads it. Errors: Busy if the owner has only a placeholder so far.
    pub fn text_of(&self, item: &Item) -> Result<Vec<u8>, Refusal> {
        match item.form {
            Form::Counter => Ok(item.total().to_string().into_bytes()),
            Form::Placeholder(_) => Err(Refusal::Busy),
            Form::Bytes(_) | Form::Tombstone => Ok(self.bytes_of(item)),
        }
    }

    /// Returns the new length. A missing key is created without an expiry.
    pub fn append(&mut self, more: &[u8]) -> Result<usize, Fail> {
        let loaded = self.open();
        let (mut value, expires_at) = match loaded.live() {
            Some(item) => (self.text_of(item)?, item.expires_at),
            None => (Vec::new(), 0),
        };
        value.extend_from_slice(more);
        self.replace_at(Write::Update, &loaded, &value, expires_at)?;
        Ok(value.len())
    }

    /// If the value is `expected` (`None`: absent), replaces it with `new` (`None`: deletes it). Returns whether it
    /// matched.
    pub fn cas(&mut self, expected: Option<&[u8]>, new: Option<&[u8]>, ttl_ms: Option<u64>) -> Result<bool, Fail> {
        self.check_len(new.unwrap_or_default())?;
        let loaded = self.open();
        let live = loaded.live();
        let as_expected = match (live, expected) {
            (Some(item), Some(expected)) => self.text_of(item)? == expected,
            _ => live.is_none() && expected.is_none(),
        };
        if !as_expected {
            self.explains_refusal = live.is_some();
        } else if let Some(new) = new {
            let expires_at = match ttl_ms {
                Some(KEEP_TTL) => live.map_or(0, |item| item.expires_at),
                _ => loaded.expiry_after(ttl_ms),
            };
            let write = if live.is_some() { Write::Update } else { Write::Claim { expires: expires_at != 0 } };
            self.replace_at(write, &loaded, new, expires_at)?;
        } else {
            self.remove()?;
        }
        Ok(as_expected)
    }

    /// Reads under the lock.
    fn value(&self) -> Option<Value<'static>> {
        let item = self.item().filter(|item| item.is_live(self.now_ms()))?;
        let entry = self.entry()?;
        count_use(entry, entry.halves().0, entry.meta());
        Some(match item.form {
            Form::Counter => Value::Int(item.total()),
            Form::Placeholder(len) => Value::Placeholder(len),
            _ => Value::Bytes(self.bytes_of(&item).into()),
        })
    }

    /// The entry's state at `now_ms`, or the tombstone that its expiry must leave.
    fn state_or_end(&self, now_ms: u64, whole_max: u32) -> Option<State> {
        let mut item = self.item()?;
        if item.has_expired(now_ms) && self.shard.needs_tombstone(self.at?) && !self.is_owed() {
            // A takeover must learn of this end before the sweep has come by.
            item.end(0);
        }
        self.state_of(&item, now_ms, whole_max)
    }
}

impl Store {
    /// Adds `by`. A missing or expired key becomes a counter of `by` with the TTL (milliseconds, above 0); a live one
    /// keeps its expiry. Errors (nothing changed): NotAnInteger, Overflow, MemoryFull, Busy.
    pub fn incr(&self, key: Key<'_>, by: i64, ttl_ms: Option<u64>, role: WriteRole) -> Result<Counted, Refusal> {
        self.incr_as(None, key, by, ttl_ms, role)
    }

    /// The part of [`Self::incr`] that needs no lock. `None`: nothing changed, and [`Self::incr_locked`] must decide.
    #[inline(always)]
    pub fn try_incr(&self, key: Key<'_>, by: i64, role: WriteRole) -> Option<Counted> {
        self.inner.try_increment(key, role, |_, value, _| Some((value.checked_add(by)?, Meta::USE)))
    }

    /// Like [`Self::incr_as`], under the shard's lock.
    pub fn incr_locked(
        &self,
        kind: Option<Kind>,
        key: Key<'_>,
        by: i64,
        ttl_ms: Option<u64>,
        role: WriteRole,
    ) -> Result<Counted, Refusal> {
        let mut total = Ok(0);
        let counted = self.change(key, role, kind, |locked| locked.increment(&[by], ttl_ms, |each| total = each))?;
        total.and(Ok(counted))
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
        self.try_incr(key, by, role).map_or_else(|| self.incr_locked(kind, key, by, ttl_ms, role), Ok)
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
        self.change(key, role, kind, |locked| locked.replace(value, ttl_ms))
    }

    /// Deletes the key and returns whether it existed. Errors: Busy.
    pub fn del(&self, key: Key<'_>, role: WriteRole) -> Result<bool, Refusal> {
        self.change(key, role, None, |locked| locked.delete())
    }

    /// If the key still has the bytes `held` of incarnation `now`, restores the `bytes` of `before` and returns `true`. The
    /// write has the same id on every host that makes it, and gets `kind`. Errors (nothing changed): MemoryFull, Busy.
    pub fn restore(
        &self,
        kind: Option<Kind>,
        key: Key<'_>,
        [before, now]: [Incarnation; 2],
        [bytes, held]: [&[u8]; 2],
        ttl_ms: Option<u64>,
        role: WriteRole,
    ) -> Result<bool, Refusal> {
        // A counter cannot return to an earlier incarnation. Two different new ones would add up.
        let has_counter = canonical_integer(bytes).or(canonical_integer(held)).is_some();
        let before = if has_counter { Incarnation { origin: now.origin.wrapping_add(1), ..now } } else { before };
        self.change(key, role, kind, |locked| {
            locked.is_undo = true;
            let loaded = locked.open();
            let is_held = |item: &Item| !item.is_counter() || locked.text_of(item).is_ok_and(|it| it == held);
            let is_same = loaded.live().is_some_and(|it| it.incarnation == now && !it.is_remnant() && is_held(it));
            if is_same {
                locked.replace_in(&loaded, bytes, loaded.expiry_after(ttl_ms), Some(before))?;
            }
            Ok(is_same)
        })
    }

    /// For an undo that cannot [restore](Self::restore) an incarnation: replaces `held` with `before`. `None` stands for
    /// an absent key. Returns whether it matched. Errors (nothing changed): ValueTooLarge, MemoryFull, Busy.
    pub fn swap_back(
        &self,
        kind: Option<Kind>,
        key: Key<'_>,
        [held, before]: [Option<&[u8]>; 2],
        ttl_ms: Option<u64>,
        role: WriteRole,
    ) -> Result<bool, Refusal> {
        self.change(key, role, kind, |locked| {
            locked.is_undo = true;
            locked.cas(held, before, ttl_ms)
        })
    }

    /// Reads the local copy and calls `f` with it, no lock held; `None`: absent or expired. Errors: Busy.
    pub fn read<R>(&self, key: Key<'_>, f: impl FnOnce(Value<'_>) -> R) -> Result<Option<R>, Refusal> {
        let hash = self.hash(key);
        let mut short = [const { MaybeUninit::uninit() }; _];
        if let Ok(value) = self.inner.peek_value(key, hash, &mut short) {
            return Ok(value.map(f));
        }
        Ok(self.read_locked(key, hash)?.map(f))
    }

    #[inline(never)]
    fn read_locked(&self, key: Key<'_>, hash: u64) -> Result<Option<Value<'static>>, Refusal> {
        guard(|| Ok(LockedKey::new(&mut self.inner.lock(shard_of(hash))?, key, hash).value()))?
    }

    /// The local copy's time to live. Errors: Busy.
    pub fn ttl(&self, key: Key<'_>) -> Result<Ttl, Refusal> {
        let expiry = self.inner.peek_expiry(key).or_else(|_| {
            self.run_on(key, Room::Own, |locked| {
                Ok(locked.item().filter(|item| !item.is_tombstone()).map(|item| item.expires_at))
            })
        })?;
        Ok(match expiry {
            None => Ttl::NoKey,
            Some(0) => Ttl::NoExpiry,
            Some(at) => at.checked_sub(self.now_ms()).filter(|left| *left > 0).map_or(Ttl::NoKey, Ttl::Ms),
        })
    }

    /// The complete state of a key, which may be a tombstone. The open share is read now. `None`: the key is
    /// unknown, or has expired and leaves no tombstone. Errors: Busy, Damaged.
    pub fn state(&self, key: Key<'_>) -> Result<Option<State>, Refusal> {
        self.state_up_to(key, u32::MAX)
    }

    /// Like [`Self::state`], but a value of more than `whole_max` bytes becomes a placeholder.
    pub fn state_up_to(&self, key: Key<'_>, whole_max: u32) -> Result<Option<State>, Refusal> {
        let unless_owed = self.look_at(key, |locked| {
            // The time comes first. A counter that expires in between would otherwise be neither live nor owed.
            let now_ms = self.now_ms();
            (!locked.is_owed()).then(|| locked.state_or_end(now_ms, whole_max))
        })?;
        if let Some(state) = unless_owed {
            return Ok(state);
        }
        // A drain or a pull that misses the counter must find its ledger.
        self.settle(key)?;
        self.look_at(key, |locked| locked.state_or_end(self.now_ms(), whole_max))
    }

    /// The state of `key` without the bytes of a value. `None`: as for [`Self::state`], or the shard is busy.
    pub(crate) fn head_of(&self, key: Key<'_>) -> Option<State> {
        self.state_up_to(key, 0).ok()?
    }
}
