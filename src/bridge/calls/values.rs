//! Reads whole states, and combines a read with a write.
//!
//! A read at an owner moves no bytes that this host has. The owner names its write, and the copy gives the bytes.

use std::time::{Duration, Instant};

use bytes::Bytes;
use kv_net::wire::message::{Call, Reply};
use kv_node::caller::{ReadRoute, Route};
use kv_store::error::Refusal;
use kv_store::metrics::OpKind;
use kv_store::record::{Body, Key, State};
use kv_store::store::{Op, text_of};

use crate::bridge::host::{Host, SegmentAccess};

/// So many bytes fit into the reply's packet. They are not worth a second round trip when the copy lags.
const ALWAYS_SENT_MAX: u32 = 1_024;

/// What a read needs.
#[derive(Clone, Copy)]
pub struct Read {
    /// The owner's state, although this host has a copy.
    pub fresh: bool,
    /// The bytes of a value. Otherwise a placeholder will do.
    pub bytes: bool,
}

impl Read {
    /// As [`Host::get`] reads.
    pub const VALUE: Self = Self { fresh: false, bytes: true };
    /// The owner's value.
    pub const FRESH_VALUE: Self = Self { fresh: true, bytes: true };
    /// The owner's count, length or expiry.
    pub const FRESH_STATE: Self = Self { fresh: true, bytes: false };
}

/// The result of [`Host::get_and_delete`].
pub enum Taken {
    /// No other caller has got this value. `None`: the key was missing.
    Value(Option<Bytes>),
    /// Other writes came first for all of `ephpm_kv.conditional_timeout_ms`.
    Changing,
}

impl Host {
    /// The owner's value. Errors: NoOwner if only a copy or a placeholder was read, and the store's refusals.
    pub(crate) fn get_at_owner(&self, key: Key<'_>) -> Result<Option<Bytes>, Refusal> {
        Ok(self.state_at_owner(key)?.as_ref().and_then(text_of))
    }

    /// Like [`Self::get_at_owner`], with the whole state.
    pub(crate) fn state_at_owner(&self, key: Key<'_>) -> Result<Option<State>, Refusal> {
        let state = self.access()?.state(key, Read::FRESH_VALUE)?;
        // A caller that took a placeholder for a missing key would repeat its `cas` without end.
        let lacks_bytes = state.as_ref().is_some_and(State::is_placeholder);
        if self.degraded() || lacks_bytes { Err(Refusal::NoOwner) } else { Ok(state) }
    }

    /// Repeats a read and its `cas` until `attempt` has a result. Errors: its own, and Busy if other writers came first
    /// for all of `ephpm_kv.conditional_timeout_ms`.
    pub(crate) fn repeat_until_swapped<T>(
        &self,
        attempt: impl Fn() -> Result<Option<T>, Refusal>,
    ) -> Result<T, Refusal> {
        let deadline = Instant::now() + Duration::from_millis(self.access()?.config.conditional_timeout_ms);
        loop {
            if let Some(result) = attempt()? {
                return Ok(result);
            } else if Instant::now() >= deadline {
                return Err(Refusal::Busy);
            }
        }
    }

    /// Deletes a value, and returns it. Errors: those of [`Self::cas`].
    pub fn get_and_delete(&self, key: Key<'_>) -> Result<Taken, Refusal> {
        let deadline = Instant::now() + Duration::from_millis(self.access()?.config.conditional_timeout_ms);
        loop {
            let value = self.get_at_owner(key)?;
            if value.is_none() || self.cas(key, value.as_deref(), None, None)? {
                return Ok(Taken::Value(value));
            } else if Instant::now() >= deadline {
                return Ok(Taken::Changing);
            }
        }
    }

    /// Reads at the owner, and then sets the expiry of a key that exists.
    pub fn get_and_expire(&self, key: Key<'_>, ttl_ms: Option<u64>) -> Result<Option<State>, Refusal> {
        let state = self.access()?.live_state(key, Read::FRESH_VALUE)?;
        Ok(if state.is_some() && self.expire(key, ttl_ms)? { state } else { None })
    }

    /// Removes the expiry; whether there was one.
    pub fn persist(&self, key: Key<'_>) -> Result<bool, Refusal> {
        let state = self.access()?.live_state(key, Read::FRESH_STATE)?;
        Ok(state.is_some_and(|state| state.ttl_ms.is_some()) && self.expire(key, None)?)
    }

    /// The length of the value in bytes; 0 without one.
    pub fn len(&self, key: Key<'_>) -> Result<u32, Refusal> {
        let state = self.access()?.state(key, Read { fresh: false, bytes: false })?;
        Ok(state.and_then(|state| state.byte_len().or_else(|| Some(text_of(&state)?.len() as u32))).unwrap_or(0))
    }
}

impl SegmentAccess {
    /// The state of a key. It is a placeholder if no reachable host has the bytes.
    pub(crate) fn state(&self, key: Key<'_>, read: Read) -> Result<Option<State>, Refusal> {
        if let Some(state) = self.local_state(key, read)? {
            return Ok(state);
        }
        let reply = self.ask(key, Op::Get { bytes: read.bytes });
        if reply.state.is_none() && reply.degraded { self.store.state(key) } else { Ok(reply.state) }
    }

    /// Like [`Self::state`], but a deleted key has none.
    pub(super) fn live_state(&self, key: Key<'_>, read: Read) -> Result<Option<State>, Refusal> {
        Ok(self.state(key, read)?.filter(|state| !state.is_tombstone()))
    }

    /// Like [`Self::state`], without a call. `None`: another host must be asked.
    pub(super) fn local_state(&self, key: Key<'_>, read: Read) -> Result<Option<Option<State>>, Refusal> {
        if let ReadRoute::Here { holds_lease } = self.route_read(key)
            && !self.must_ask_owner(key, read.fresh)
            && !self.may_be_lost(key)
        {
            let state = self.store.state_up_to(key, if read.bytes { u32::MAX } else { 0 })?;
            let suffices = !read.bytes || !state.as_ref().is_some_and(State::is_placeholder);
            if suffices || !self.can_ask() {
                // The copy of a slot that is moving, or behind a silent node, may be old.
                let is_fresh = !read.fresh || matches!(self.route(key), Route::Here(_, true));
                self.store.count_read(key);
                self.record(Some(key), OpKind::Get, holds_lease && suffices && is_fresh);
                return Ok(Some(state));
            }
        }
        Ok(None)
    }

    /// The call to send in place of the read `call`, if this host probably has its bytes.
    pub(super) fn without_bytes(&self, call: &Call) -> Option<Call> {
        let key = call.key.as_key();
        // Most requests change their session, and its copies wait for the next batch.
        let is_held = call.op == Op::Get { bytes: true }
            && !key.is_session()
            && self.store.held(key).ok()?.is_some_and(|held| held.whole && held.len > ALWAYS_SENT_MAX);
        is_held.then(|| call.with(Op::Get { bytes: false }))
    }

    /// Completes the reply to [`Self::without_bytes`]. `None`: the copy is of another write, so `call` must be sent.
    pub(super) fn with_own_bytes(&self, call: &Call, mut reply: Reply) -> Option<Reply> {
        if let Some(owners @ State { body: Body::Placeholder { .. }, .. }) = &mut reply.state {
            let copy = self.store.state(call.key.as_key()).ok()??;
            // After an undo, another append can have the same incarnation and length.
            let is_same = copy.has_same_bytes(owners) && (copy.stamp, copy.diverged) == (owners.stamp, owners.diverged);
            owners.body = Some(copy.body).filter(|body| is_same && matches!(body, Body::Bytes(_)))?;
        }
        Some(reply)
    }
}
