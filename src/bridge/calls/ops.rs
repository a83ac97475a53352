//! The operations of a PHP thread. Each runs inline, at the owner or in the node; [`kv_node::caller`] decides where.

use std::cell::Cell;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use kv_net::dataplane::Patience;
use kv_net::wire::message::{Call, Reply, Request, Response};
use kv_node::Job;
use kv_node::caller::{
    ReadRoute, Route, Why, abandon, amount, answer_of_node, apply_degraded, as_owner, estimate, follow_buffered,
    has_moved, is_unwitnessed, may_have_been_lost, needs_node, new_call, role_of_write, route, route_call, route_read,
    still_holds_lease,
};
use kv_node::wait::{Deadline, Urgency, Wait, Waits};
use kv_store::error::NoReply::{NotApplied, Unknown};
use kv_store::error::{Cause, Refusal};
use kv_store::kind::Kind;
use kv_store::metrics::{Lost, OpKind, Path};
use kv_store::outcomes::CallOutcome;
use kv_store::placement;
use kv_store::reason::Reason;
use kv_store::record::{Body, Incarnation, Key, KeyBuf, KeyState, Stamp, State, Term};
use kv_store::segment::bell::Ring;
use kv_store::segment::holder::Holder;
use kv_store::segment::table::NodeState;
use kv_store::store::{Counted, Op, Outcome, Ttl, Value, WriteRole, counter_value};

use super::held_locks::Reads;
use super::{held_locks, session_reads, thread_stats};
use crate::bridge::host::{Host, SegmentAccess};
use crate::bridge::transport::channel::NodeQueue;

thread_local! {
    static INCARNATION: Cell<Incarnation> = const { Cell::new(Incarnation { stamp: Stamp::NONE, origin: 0 }) };
}

/// The role of a host without a cluster.
const SOLE_OWNER: WriteRole = WriteRole::Owner { term: Term::NONE };

impl Host {
    /// Runs a write where its key's route leads. Increments, limits and reads have methods of their own.
    pub fn call(&self, key: Key<'_>, op: Op) -> Outcome {
        let outcome = self.access().and_then(|access| {
            if op.is_conditional() {
                return Ok(access.conditional(key, &op).0);
            }
            access.write_unconfirmed(key, &op)
        });
        outcome.unwrap_or_else(Outcome::Refused)
    }

    /// Adds `by`; a counter that is created gets `ttl_ms`. The new value.
    #[inline(always)]
    pub fn incr(&self, key: Key<'_>, by: i64, ttl_ms: Option<u64>) -> Result<i64, Refusal> {
        self.access()?.incr(key, by, ttl_ms, false)
    }

    /// Like [`Self::incr`]. A counter that is created gets `kind`.
    #[inline(never)]
    pub fn incr_as(&self, kind: Kind, key: Key<'_>, by: i64, ttl_ms: Option<u64>) -> Result<i64, Refusal> {
        let access = self.access()?;
        access.incr_on(access.route(key), Some(kind), key.namespace, key.name, by, ttl_ms)
    }

    /// Like [`Self::incr`], but does not wait for another host. A refusal there goes to the node's log.
    #[inline(always)]
    pub fn incr_async(&self, key: Key<'_>, by: i64, ttl_ms: Option<u64>) -> Result<(), Refusal> {
        self.access()?.incr(key, by, ttl_ms, true).map(drop)
    }

    /// Like [`Self::incr_async`]. The buffer has no kinds, so the call that creates the counter waits for its owner.
    pub fn incr_async_as(&self, kind: Kind, key: Key<'_>, by: i64, ttl_ms: Option<u64>) -> Result<(), Refusal> {
        match self.access()?.store.ttl(key)? {
            Ttl::NoKey => self.incr_as(kind, key, by, ttl_ms).map(drop),
            Ttl::NoExpiry | Ttl::Ms(_) => self.incr_async(key, by, ttl_ms),
        }
    }

    /// Adds `by` if the result is within `bounds`, and returns that result. Without an owner: [`Refusal::NoOwner`].
    pub fn incr_within(
        &self,
        kind: Option<Kind>,
        key: Key<'_>,
        by: i64,
        bounds: RangeInclusive<i64>,
        ttl_ms: Option<u64>,
    ) -> Result<Option<i64>, Refusal> {
        let counted = match self.call(key, Op::IncrWithin { by, bounds, ttl_ms, kind }) {
            Outcome::Done(_) => Ok(None),
            outcome => outcome.into_int().map(Some),
        };
        self.count(match counted {
            Ok(Some(_)) => CallOutcome::WithinBounds,
            Ok(None) => CallOutcome::OutOfBounds,
            Err(_) => CallOutcome::BoundsUndecided,
        });
        counted.inspect_err(|refusal| self.flag_undecided(*refusal))
    }

    /// Adds to `ephpm_kv_outcomes_total`.
    pub fn count(&self, outcome: CallOutcome) {
        if let Ok(access) = self.current() {
            access.segment.annex().count(outcome);
        }
    }

    /// Makes the last call degraded, so that its script can tell `refusal` from a decided `false`.
    pub(super) fn flag_undecided(&self, refusal: Refusal) {
        if !matches!(refusal, Refusal::NotAnInteger | Refusal::Overflow)
            && !thread_stats::set_degraded(true)
            && let Ok(access) = self.current()
        {
            let reason = if refusal == Refusal::MemoryFull { Reason::MemoryFull } else { Reason::NoNode };
            thread_stats::record_why(&access.segment, Why { reason, member: None });
        }
    }

    /// Replaces the value. `kind` is the one that the script has named.
    pub fn set_as(&self, kind: Option<Kind>, key: Key<'_>, value: &[u8], ttl_ms: Option<u64>) -> Result<(), Refusal> {
        let access = self.access()?;
        if value.len() > access.config.value_max as usize {
            return Err(Refusal::ValueTooLarge);
        }
        let inline = |role| access.store.set_as(kind, key, value, ttl_ms, role).map(|()| Outcome::Done(true));
        let op = |over| Op::Set { value: Bytes::copy_from_slice(value), ttl_ms, kind, over };
        // Without a copy, a session goes on from the version that was read. If the owner has a later one, a plain set follows.
        if key.is_session()
            && let Some(read) = session_reads::take(key)
            && access.store.held(key)?.is_none()
            && self.apply(key, &op(Some(read)))?
        {
            session_reads::note(key, Some(access.store.version_after(Some(read))));
            return Ok(());
        }
        access.write(key, OpKind::Set, inline, || op(None))?.into_bool().map(drop)
    }

    /// Sets the value unless the key is there; whether it did. Without an owner: [`Refusal::NoOwner`], nothing changed.
    pub fn set_nx(&self, kind: Option<Kind>, key: Key<'_>, value: &[u8], ttl_ms: Option<u64>) -> Result<bool, Refusal> {
        let access = self.access()?;
        let op = Op::SetNx { value: Bytes::copy_from_slice(value), ttl_ms, kind };
        let (outcome, is_first) = access.conditional(key, &op);
        let is_set = outcome.into_bool()? || Holder::parse(value).is_some() && self.take_over(key, value, ttl_ms)?;
        if is_set {
            access.note_hold(key, &op, is_first);
        }
        Ok(is_set)
    }

    /// Replaces the value (`None`: deletes it) if it is the expected one (`None`: absent); whether it was. Without an
    /// owner: [`Refusal::NoOwner`], nothing changed.
    pub fn cas(
        &self,
        key: Key<'_>,
        expected: Option<&[u8]>,
        new: Option<&[u8]>,
        ttl_ms: Option<u64>,
    ) -> Result<bool, Refusal> {
        self.cas_as(None, key, expected, new, ttl_ms)
    }

    /// Like [`Self::cas`], with the kind that the script has named.
    pub fn cas_as(
        &self,
        kind: Option<Kind>,
        key: Key<'_>,
        expected: Option<&[u8]>,
        new: Option<&[u8]>,
        ttl_ms: Option<u64>,
    ) -> Result<bool, Refusal> {
        let copy = |bytes: Option<&[u8]>| bytes.map(Bytes::copy_from_slice);
        self.apply(key, &Op::Cas { expected: copy(expected), new: copy(new), ttl_ms, kind })
    }

    /// Runs a set, a `cas`, a delete or a new expiry, and notes the locks that it takes or releases. Returns its
    /// [answer](Outcome::Done).
    pub(super) fn apply(&self, key: Key<'_>, op: &Op) -> Result<bool, Refusal> {
        if *op == Op::Del {
            held_locks::release(key);
        }
        let access = self.access()?;
        match op {
            Op::Set { value, .. } if value.len() > access.config.value_max as usize => Err(Refusal::ValueTooLarge),
            Op::Cas { .. } => {
                let (outcome, is_first) = access.conditional(key, op);
                let is_swapped = outcome.into_bool()?;
                if is_swapped {
                    access.note_hold(key, op, is_first);
                }
                Ok(is_swapped)
            }
            _ => access.write_unconfirmed(key, op)?.into_bool(),
        }
    }

    /// Deletes the key; whether it was there.
    pub fn del(&self, key: Key<'_>) -> Result<bool, Refusal> {
        self.apply(key, &Op::Del)
    }

    /// Sets the deadline (`None` removes it); whether the key is there.
    pub fn expire(&self, key: Key<'_>, ttl_ms: Option<u64>) -> Result<bool, Refusal> {
        self.apply(key, &Op::Expire { ttl_ms })
    }

    /// Hands the value to `f`, outside of every lock; `None`: no such key.
    pub fn get<R>(&self, key: Key<'_>, f: impl Fn(Value<'_>) -> R) -> Result<Option<R>, Refusal> {
        self.read(key, false, f)
    }

    /// Like [`Self::get`], without a call. `f` gives `None` for a placeholder. `None`: another host must be asked.
    #[inline]
    pub fn get_here<R>(
        &self,
        key: Key<'_>,
        f: impl FnOnce(Value<'_>) -> Option<R>,
    ) -> Result<Option<Option<R>>, Refusal> {
        self.access()?.read_here(key, false, f)
    }

    /// Like [`Self::get`]. A `fresh` read asks the owner although this host has a copy, as every read under a lock does.
    #[inline]
    pub(crate) fn read<R>(&self, key: Key<'_>, fresh: bool, f: impl Fn(Value<'_>) -> R) -> Result<Option<R>, Refusal> {
        let access = self.access()?;
        let whole = |value: Value<'_>| (!matches!(value, Value::Placeholder(_))).then(|| f(value));
        if let Some(found) = access.read_here(key, fresh, whole)? {
            return Ok(found);
        }
        let reply = access.ask(key, Op::Get { bytes: true });
        if key.is_session() && !access.segment.table().copies_all() {
            session_reads::note(key, reply.state.as_ref().map(|state| state.incarnation));
        }
        match reply.state {
            Some(State { body: Body::Bytes(bytes), .. }) => Ok(whole(Value::Bytes(bytes[..].into()))),
            Some(state) => Ok(counter_value(&state).and_then(|value| whole(Value::Int(value)))),
            None if reply.degraded => Ok(access.store.read(key, whole)?.flatten()),
            None => Ok(None),
        }
    }

    /// Whether the key is there.
    pub fn exists(&self, key: Key<'_>) -> Result<bool, Refusal> {
        Ok(self.ttl(key)? != Ttl::NoKey)
    }

    /// The remaining time to live.
    pub fn ttl(&self, key: Key<'_>) -> Result<Ttl, Refusal> {
        let access = self.access()?;
        if let ReadRoute::Here { holds_lease } = access.route_read(key)
            && !access.must_ask_owner(key, false)
            && !access.may_be_lost(key)
        {
            access.record(Some(key), OpKind::Get, holds_lease);
            return access.store.ttl(key);
        }
        let reply = access.ask(key, Op::Get { bytes: false });
        match reply.state {
            Some(State { body: Body::Tombstone(_), .. }) => Ok(Ttl::NoKey),
            Some(state) => Ok(state.ttl_ms.map_or(Ttl::NoExpiry, |left| Ttl::Ms(left.max(1)))),
            None if reply.degraded => access.store.ttl(key),
            None => Ok(Ttl::NoKey),
        }
    }

    /// Ends every incarnation of `namespace` on the whole cluster; `false`: an owner was out of reach and kept its keys.
    /// Errors (some keys may be deleted): Busy, Damaged.
    pub fn flush_all(&self, namespace: &[u8]) -> Result<bool, Refusal> {
        let access = self.access()?;
        if !access.clustered && !access.is_orphan() {
            access.record(None, OpKind::Del, true);
            return access.store.flush(namespace, &|_| true, SOLE_OWNER).map(|_| !self.degraded());
        }
        access.check_lease(access.store.now_ms());
        let deadline = Instant::now() + access.waits().of(Wait::Flush);
        let flushed = match access.channel() {
            Some(channel) => {
                let namespace = namespace.to_vec();
                matches!(channel.ask(deadline, |done| Job::Flush { namespace, deadline, done }), Ok(true))
            }
            None => {
                let request = Request::Flush { namespace: Bytes::copy_from_slice(namespace) };
                matches!(access.socket.ask(&request, deadline), Ok(Response::Done))
            }
        };
        if !flushed {
            access.explain(None);
        }
        let path = if flushed { Path::Remote } else { Path::Degraded };
        thread_stats::record(access.segment.metrics(), OpKind::Del, path);
        Ok(flushed)
    }

    /// Whether this thread's last operation was answered without the owner.
    pub fn degraded(&self) -> bool {
        thread_stats::degraded()
    }

    /// Why this thread's last operation was degraded; empty if it was not.
    pub fn degraded_reason(&self) -> String {
        thread_stats::why()
            .zip(self.current().ok())
            .map(|(why, access)| why.describe(&access.segment))
            .unwrap_or_default()
    }

    /// Incarnation of this thread's last increment: stamp and origin.
    #[cfg(feature = "testing")]
    pub fn last_incarnation(&self) -> (u64, u64) {
        let incarnation = INCARNATION.get();
        (incarnation.stamp.to_bits(), incarnation.origin)
    }
}

impl SegmentAccess {
    pub(crate) fn waits(&self) -> Waits<'_> {
        Waits(&self.config, &self.store)
    }

    /// The deadline of a plain call that begins now.
    pub(crate) fn deadline(&self) -> Deadline<'_> {
        self.waits().deadline(Urgency::Plain)
    }

    /// The deadline of `call`, which begins now.
    pub(crate) fn deadline_of(&self, call: &Call) -> Deadline<'_> {
        self.waits().deadline(Urgency::of(call))
    }

    /// Runs an increment. If it `may_buffer` and does, the result is 0.
    #[inline(always)]
    fn incr(&self, key: Key<'_>, by: i64, ttl_ms: Option<u64>, may_buffer: bool) -> Result<i64, Refusal> {
        let table = self.segment.table();
        let slot = self.clustered.then(|| key.slot());
        // Most increments are for own keys. They read the slot before, and the slot and the clock after.
        let owner = match slot {
            Some(slot) => as_owner(table, slot),
            None => (!self.is_orphan()).then_some(SOLE_OWNER),
        };
        let Some(role) = owner else {
            let route = slot.map_or(Route::Node, |slot| self.route_slot(slot));
            if may_buffer
                && slot.is_some()
                && route == Route::Node
                && !held_locks::any(|| self.store.now_ms())
                && self.store.buffer(key, by, ttl_ms)
            {
                self.record(Some(key), OpKind::Incr, true);
                return Ok(0);
            }
            return self.incr_on(route, None, key.namespace, key.name, by, ttl_ms);
        };
        let counted = match self.store.try_incr(key, by, role) {
            Some(counted) => self.counted(Ok(counted)),
            None => self.incr_locked(key, by, ttl_ms, role),
        };
        let mut holds_lease = true;
        if let Some(slot) = slot {
            let now = self.store.now_ms();
            holds_lease = still_holds_lease(table, slot, role, now);
            if !holds_lease {
                self.ensure_node(now);
            }
        }
        self.record(Some(key), OpKind::Incr, holds_lease);
        let (value, is_limit) = counted?;
        if is_limit {
            self.flag_counter_as_limit(None, key.namespace, ttl_ms);
        }
        if value == by {
            self.flag_if_lost(key.namespace, key.name, ttl_ms);
        }
        Ok(value)
    }

    #[cold]
    #[inline(never)]
    fn incr_locked(&self, key: Key<'_>, by: i64, ttl_ms: Option<u64>, role: WriteRole) -> Result<(i64, bool), Refusal> {
        follow_buffered(&self.store, key, OpKind::Incr);
        self.counted(self.store.incr_locked(None, key, by, ttl_ms, role))
    }

    /// It takes the key in parts. A whole key is passed by address, which would keep the caller's out of registers.
    #[inline(never)]
    fn incr_on(
        &self,
        route: Route,
        kind: Option<Kind>,
        namespace: &[u8],
        name: &[u8],
        by: i64,
        ttl_ms: Option<u64>,
    ) -> Result<i64, Refusal> {
        let key = Key { namespace, name };
        let Route::Here(role, holds_lease) = route else {
            let reply = self.ask(key, Op::Incr { deltas: vec![by], ttl_ms, kind });
            remember(reply.state.as_ref().map(|state| state.incarnation).unwrap_or_default());
            if reply.state.is_some_and(|state| state.kind == Some(Kind::Limit)) {
                self.flag_counter_as_limit(kind, namespace, ttl_ms);
            }
            return reply.outcome.into_int();
        };
        follow_buffered(&self.store, key, OpKind::Incr);
        let done = self.store.incr_as(kind, key, by, ttl_ms, role);
        self.record_write(key, OpKind::Incr, role, holds_lease);
        let (value, is_limit) = self.counted(done)?;
        if is_limit {
            self.flag_counter_as_limit(kind, namespace, ttl_ms);
        }
        if value == by {
            self.flag_if_lost(namespace, name, ttl_ms);
        }
        Ok(value)
    }

    /// Flags the last call if a takeover may have lost an earlier one like it.
    #[cold]
    fn flag_if_lost(&self, namespace: &[u8], name: &[u8], ttl_ms: Option<u64>) {
        if may_have_been_lost(&self.store, Key { namespace, name }, ttl_ms) {
            self.flag(Reason::Unwitnessed);
        }
    }

    /// An increment has counted in a limit. Flags it if its script has asked for a counter, and full memory had none.
    #[cold]
    fn flag_counter_as_limit(&self, named: Option<Kind>, namespace: &[u8], ttl_ms: Option<u64>) {
        let wants_counter = named.is_none() && ttl_ms.is_some() && !Key { namespace, name: &[] }.is_limit();
        if wants_counter && !self.store.is_half_empty() {
            self.flag(Reason::MemoryFull);
        }
    }

    /// Makes the last call degraded, although its owner has answered it.
    pub(super) fn flag(&self, reason: Reason) {
        if !thread_stats::set_degraded(true) {
            thread_stats::record_why(&self.segment, Why { reason, member: None });
        }
    }

    /// The new value, and whether it is that of a limit.
    #[inline(always)]
    fn counted(&self, counted: Result<Counted, Refusal>) -> Result<(i64, bool), Refusal> {
        let Counted { value, incarnation, created, is_limit, .. } = counted?;
        if created {
            self.sweep();
        }
        remember(incarnation);
        Ok((value, is_limit))
    }

    /// Whether this host holds the lease. Without a cluster it always does.
    pub(crate) fn holds_lease(&self) -> bool {
        !self.clustered || self.check_lease(self.store.now_ms())
    }

    /// Whether this host of a cluster holds the lease. If not, its node may be gone, and this starts one.
    #[inline(always)]
    fn check_lease(&self, now_ms: u64) -> bool {
        let holds_lease = self.segment.table().holds_lease(now_ms);
        if !holds_lease {
            self.ensure_node(now_ms);
        }
        holds_lease
    }

    /// See [`Host::get_here`].
    #[inline]
    fn read_here<R>(
        &self,
        key: Key<'_>,
        fresh: bool,
        f: impl FnOnce(Value<'_>) -> Option<R>,
    ) -> Result<Option<Option<R>>, Refusal> {
        let ReadRoute::Here { holds_lease } = self.route_read(key) else { return Ok(None) };
        if self.must_ask_owner(key, fresh) {
            // A host keeps the bytes of a large value that it reads often.
            self.store.count_read(key);
            return Ok(None);
        }
        let found = self.store.read(key, f)?;
        let lacks_bytes = matches!(found, Some(None));
        if lacks_bytes && self.can_ask() {
            return Ok(None);
        }
        self.record(Some(key), OpKind::Get, holds_lease && !lacks_bytes);
        Ok(Some(found.flatten()))
    }

    /// Where a read of `key` runs.
    #[inline]
    pub(super) fn route_read(&self, key: Key<'_>) -> ReadRoute {
        if !self.clustered {
            return ReadRoute::Here { holds_lease: !self.is_orphan() };
        }
        let now = self.store.now_ms();
        self.check_lease(now);
        route_read(self.segment.table(), key.slot(), now)
    }

    /// Notes the lock or the marker that the successful `op` has taken or released. `is_first`: the key is now a
    /// [first marker](State::is_first_marker).
    pub(super) fn note_hold(&self, key: Key<'_>, op: &Op, is_first: bool) {
        let (claims, value, ttl_ms) = match op {
            Op::SetNx { value, ttl_ms, .. } => (true, value, ttl_ms),
            Op::Cas { expected, new: Some(value), ttl_ms, .. } => (expected.is_none(), value, ttl_ms),
            Op::Cas { expected, new: None, .. } => {
                held_locks::release(key);
                // A conditional delete has one winner too, unless it releases the lock of a process.
                if expected.as_ref().is_some_and(|old| Holder::parse(old).is_none()) {
                    self.flag_if_lost(key.namespace, key.name, None);
                }
                return;
            }
            _ => return,
        };
        // A session's lock guards only the session, which has its own rules. The locks of limits guard no data.
        if !self.clustered || key.is_session_lock() || key.is_limit() {
            return;
        }
        let reads = match op.key_kind().unwrap_or_else(|| Kind::of_conditional(claims, value)) {
            Kind::Lock => Reads::Owners,
            // A 0 begins a count, and its buffered increments must not wait.
            Kind::Marker if value == "0" => return,
            Kind::Marker if is_first => Reads::Copies,
            Kind::Marker => Reads::Behind,
            _ => return,
        };
        held_locks::take(key, reads, *ttl_ms, self.store.now_ms());
    }

    /// Has all owners send their changes to this host; whether it now has them.
    fn catch_up(&self) -> bool {
        let deadline = self.deadline();
        matches!(self.socket.ask(&Request::CatchUp, deadline), Ok(Response::Done)) && self.segment.table().is_complete()
    }

    /// Whether a read must go to another host although this host has a copy.
    #[inline]
    pub(super) fn must_ask_owner(&self, key: Key<'_>, fresh: bool) -> bool {
        let now_ms = || self.store.now_ms();
        self.clustered
            && (fresh || held_locks::distrusts_copies(now_ms))
            && needs_node(&self.store, key, self.route(key))
            && (fresh || !held_locks::has_caught_up(now_ms(), || self.catch_up()))
    }

    /// Whether the copy of `key` is a placeholder that its owner may read as missing, as after a failover.
    pub(super) fn may_be_lost(&self, key: Key<'_>) -> bool {
        self.segment.annex().has_failed_over() && self.store.lacks_bytes(key) == Ok(true) && self.can_ask()
    }

    /// Whether a node runs that can fetch a value from another host.
    pub(crate) fn can_ask(&self) -> bool {
        let table = self.segment.table();
        self.clustered && table.state() != NodeState::Alone && !table.node_is_silent(self.store.now_ms())
    }

    #[inline]
    pub(crate) fn route(&self, key: Key<'_>) -> Route {
        if !self.clustered {
            return if self.is_orphan() { Route::Node } else { Route::Here(SOLE_OWNER, true) };
        }
        self.route_slot(key.slot())
    }

    #[inline(always)]
    fn route_slot(&self, slot: u16) -> Route {
        let now = self.store.now_ms();
        self.check_lease(now);
        route(self.segment.table(), slot, now)
    }

    /// In a cluster a quorum must confirm a conditional operation, even if this host owns the key. Also returns whether
    /// the key is now a [first marker](State::is_first_marker).
    fn conditional(&self, key: Key<'_>, op: &Op) -> (Outcome, bool) {
        let waits_for_owner = || {
            let call = Call::new(KeyBuf::new(key), op.clone());
            route_call(self.segment.table(), &call, self.store.now_ms()) == Route::Node
        };
        match self.route(key) {
            Route::Here(role, holds_lease) if !self.clustered => {
                self.record(Some(key), op.kind(), holds_lease);
                (self.store.execute(key, op, role), false)
            }
            Route::Here(_, false) if !waits_for_owner() => {
                self.record(Some(key), op.kind(), false);
                (Outcome::Refused(Refusal::NoOwner), false)
            }
            _ => {
                let Reply { outcome, state, .. } = self.ask(key, op.clone());
                (outcome, state.is_some_and(|state| state.is_first_marker()))
            }
        }
    }

    /// Runs `op` as a set. If this host owns the key, not even a conditional one waits for a quorum.
    pub(super) fn write_unconfirmed(&self, key: Key<'_>, op: &Op) -> Result<Outcome, Refusal> {
        let inline = |role| match self.store.execute(key, op, role) {
            Outcome::Refused(refusal) => Err(refusal),
            outcome => Ok(outcome),
        };
        self.write(key, op.kind(), inline, || op.clone())
    }

    /// Runs a set, a delete or a new expiry. Errors: `inline` has refused it. Any other refusal is an outcome.
    fn write(
        &self,
        key: Key<'_>,
        kind: OpKind,
        inline: impl FnOnce(WriteRole) -> Result<Outcome, Refusal>,
        op: impl FnOnce() -> Op,
    ) -> Result<Outcome, Refusal> {
        let Route::Here(role, holds_lease) = self.route(key) else { return Ok(self.ask(key, op()).outcome) };
        self.sweep();
        let dropped = follow_buffered(&self.store, key, kind);
        let role = role_of_write(role, holds_lease);
        let done = inline(role);
        if done.is_err() && dropped != 0 {
            self.segment.metrics().lose(Lost::Refused, dropped);
        }
        // If the slot has moved meanwhile, the new owner must get the write too. An increment needs no such step: hinted
        // handoff delivers its share.
        if done.is_ok() && self.clustered && has_moved(self.segment.table(), key.slot(), role) {
            let owners = self.ask(key, op()).outcome;
            // The new owner may have got the first delete already.
            return if kind == OpKind::Del && owners == Outcome::Done(false) { done } else { Ok(owners) };
        }
        if self.clustered && holds_lease && done.is_ok() && kind.is_urgent_for(key) {
            self.segment.ring_for(Ring::Write);
        }
        self.record_write(key, kind, role, holds_lease);
        done
    }

    /// Counts a write that this thread has applied in `role`. It is degraded unless this host has owned the key under a
    /// lease since the call was routed.
    #[inline]
    pub(super) fn record_write(&self, key: Key<'_>, kind: OpKind, role: WriteRole, had_lease: bool) {
        let still_holds = || still_holds_lease(self.segment.table(), key.slot(), role, self.store.now_ms());
        self.record(Some(key), kind, had_lease && (!self.clustered || still_holds()));
    }

    /// Records why the current call, on the key with this name, is degraded.
    #[cold]
    fn explain(&self, name: Option<&[u8]>) {
        self.record_why(Why::of(&self.segment, name.map(placement::slot), false, self.store.now_ms()));
    }

    fn record_why(&self, why: Why) {
        thread_stats::record_why(
            &self.segment,
            if !self.clustered { Why { reason: Reason::NoNode, ..why } } else { why },
        );
    }

    #[inline(always)]
    pub(crate) fn record(&self, key: Option<Key<'_>>, op: OpKind, holds_lease: bool) {
        let holds_lease = holds_lease && !self.is_stand_in();
        if !holds_lease {
            self.explain(key.map(|key| key.name));
        }
        thread_stats::record(self.segment.metrics(), op, if holds_lease { Path::Local } else { Path::Degraded });
    }

    /// Asks the owner, or the node.
    pub(crate) fn ask(&self, key: Key<'_>, op: Op) -> Reply {
        let call = new_call(&self.store, KeyBuf::new(key), op);
        let deadline = self.deadline_of(&call);
        let ask = |call: &Call| self.ask_owner(call, deadline).unwrap_or_else(|| self.ask_node(call, deadline));
        let reply = match self.follower.as_ref().filter(|_| self.is_orphan()) {
            Some(follower) => follower.backlog.apply(&self.store, &call),
            None => self
                .without_bytes(&call)
                .and_then(|short| self.with_own_bytes(&call, ask(&short)))
                .unwrap_or_else(|| ask(&call)),
        };
        self.record_reply(&call, &reply, deadline);
        reply
    }

    /// Counts a call that another process has answered, or should have answered by `deadline`. Keeps a large value
    /// that this host reads often.
    pub(crate) fn record_reply(&self, call: &Call, reply: &Reply, deadline: Deadline<'_>) {
        if reply.degraded {
            let timed_out = deadline.for_node().left().is_zero();
            self.record_why(Why::of_call(&self.segment, call, timed_out, self.store.now_ms()));
        }
        thread_stats::record(
            self.segment.metrics(),
            call.op.kind(),
            if reply.degraded { Path::Degraded } else { Path::Remote },
        );
        if let (Op::Get { .. }, Some(state @ State { body: Body::Bytes(bytes), .. })) = (&call.op, &reply.state)
            && !reply.degraded
            && bytes.len() > self.config.small_value_max as usize
        {
            self.store.keep_if_read_often(&KeyState { key: call.key.clone(), state: state.clone() });
        }
        if is_unwitnessed(&self.store, call.key.as_key(), &call.op, &reply.outcome) {
            self.flag(Reason::Unwitnessed);
        }
    }

    /// The queue to the node, if it is a thread of this process.
    fn channel(&self) -> Option<Arc<NodeQueue>> {
        self.launcher.as_ref()?.channel()
    }

    /// Asks the node, and answers for it when it cannot.
    fn ask_node(&self, call: &Call, deadline: Deadline<'_>) -> Reply {
        let asked = match self.channel() {
            Some(channel) => {
                let node_deadline = deadline.for_node().deadline();
                let timeout = deadline.timeout();
                let ticket = channel.ticket();
                let asked = channel.ask(deadline, |done| Job::Call {
                    ticket,
                    call: call.clone(),
                    deadline: node_deadline,
                    timeout,
                    done,
                });
                if matches!(asked, Err(Unknown(Cause::TimedOut))) {
                    abandon(&self.store, &self.config, ticket, call);
                }
                asked
            }
            None => match self.socket.ask_or(&Request::Call(call.clone()), deadline, |ticket| {
                abandon(&self.store, &self.config, ticket, call)
            }) {
                Ok(Response::Reply(reply)) => Ok(reply),
                // The node is ending: it has decided nothing.
                Ok(_) => Err(NotApplied(Cause::Rejected)),
                Err(no_reply) => Err(no_reply),
            },
        };
        match asked {
            Ok(reply) => answer_of_node(&self.store, call, reply),
            Err(NotApplied(_)) => {
                self.ensure_node(self.store.now_ms());
                apply_degraded(&self.store, call)
            }
            // The node has the call, and will decide it.
            Err(Unknown(Cause::TimedOut)) => estimate(&self.store, call),
            // The node has died with the call.
            Err(Unknown(_)) => {
                self.segment.metrics().lose(Lost::Unresolved, amount(call));
                estimate(&self.store, call)
            }
        }
    }
}

/// Keeps the incarnation of an increment for the test build.
#[inline]
fn remember(incarnation: Incarnation) {
    if cfg!(feature = "testing") {
        INCARNATION.set(incarnation);
    }
}
