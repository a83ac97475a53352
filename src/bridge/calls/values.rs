//! Reads whole states, and combines a read with a write.

use std::time::{Duration, Instant};

use bytes::Bytes;
use kv_node::caller::{ReadRoute, Route};
use kv_store::error::Refusal;
use kv_store::metrics::OpKind;
use kv_store::record::{Key, State};
use kv_store::store::{Op, text_of};

use crate::bridge::host::{Host, SegmentAccess};

/// What a read needs.
#[derive(Clone, Copy, Debug)]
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
    /// No other caller has got this value.
    Value(Bytes),
    /// The key was missing.
    Nothing,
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
            match attempt()? {
                Some(result) => return Ok(result),
                None if Instant::now() >= deadline => return Err(Refusal::Busy),
                None => {}
            }
        }
    }

    /// Deletes a value, and returns it. Errors: those of [`Self::cas`].
    pub fn get_and_delete(&self, key: Key<'_>) -> Result<Taken, Refusal> {
        let deadline = Instant::now() + Duration::from_millis(self.access()?.config.conditional_timeout_ms);
        while let Some(value) = self.get_at_owner(key)? {
            if self.cas(key, Some(&value), None, None)? {
                return Ok(Taken::Value(value));
            } else if Instant::now() >= deadline {
                return Ok(Taken::Changing);
            }
        }
        Ok(Taken::Nothing)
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
}
