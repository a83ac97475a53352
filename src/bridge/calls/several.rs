//! Reads and writes several keys, with one message for each owner.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use bytes::Bytes;
use kv_net::wire::message::{Call, DirectCalls, Reply};
use kv_node::caller::direct_owner;
use kv_node::direct;
use kv_store::error::Refusal;
use kv_store::kind::Kind;
use kv_store::placement;
use kv_store::record::{KeyBuf, State};
use kv_store::store::Op;

use super::thread_stats;
use super::values::Read;
use crate::bridge::host::{Host, SegmentAccess};

impl Host {
    /// The states of `keys`, in their order. The call is degraded if any read was. Errors: the store's refusals.
    pub fn states(&self, keys: &[KeyBuf], read: Read) -> Result<Vec<Option<State>>, Refusal> {
        Ok(self.read_each(keys, read)?.into_iter().map(|(state, _)| state).collect())
    }

    /// Like [`Self::states`], and tells for each whether it is degraded.
    pub(super) fn read_each(&self, keys: &[KeyBuf], read: Read) -> Result<Vec<(Option<State>, bool)>, Refusal> {
        let (access, mut states, mut calls) = (self.access()?, Vec::with_capacity(keys.len()), Vec::new());
        for (at, key) in keys.iter().enumerate() {
            let local = access.local_state(key.as_key(), read)?;
            calls.extend(local.is_none().then(|| (at, Call { key: key.clone(), op: Op::Get { bytes: read.bytes } })));
            states.push((local.flatten(), self.degraded()));
        }
        let mut replies = access.ask_owners(&calls);
        for (at, call) in calls {
            states[at] = match replies.remove(&at).filter(|reply| !reply.degraded) {
                Some(reply) => (reply.state, false),
                None => (access.state(call.key.as_key(), read)?, self.degraded()),
            };
        }
        thread_stats::set_degraded(states.iter().any(|(_, degraded)| *degraded));
        Ok(states)
    }

    /// Stores the values. Error: the index of a refused one, and why. Any of the others may be stored then.
    pub fn set_all<'v>(
        &self,
        kind: Option<Kind>,
        values: impl Iterator<Item = (KeyBuf, &'v [u8])>,
        ttl_ms: Option<u64>,
    ) -> Result<(), (usize, Refusal)> {
        let set =
            |(key, value)| Call { key, op: Op::Set { value: Bytes::copy_from_slice(value), ttl_ms, kind, over: None } };
        let calls: Vec<(usize, Call)> = values.map(set).enumerate().collect();
        let (mut replies, mut any_degraded) =
            (self.access().map_err(|refusal| (0, refusal))?.ask_owners(&calls), false);
        for (at, call) in calls {
            let (outcome, degraded) = match replies.remove(&at) {
                Some(reply) => (reply.outcome, reply.degraded),
                None => (self.call(call.key.as_key(), call.op), self.degraded()),
            };
            outcome.into_bool().map_err(|refusal| (at, refusal))?;
            any_degraded |= degraded;
        }
        thread_stats::set_degraded(any_degraded);
        Ok(())
    }
}

impl SegmentAccess {
    /// Sends numbered reads or sets straight to their owners. A call without a reply must be made by itself.
    fn ask_owners(&self, calls: &[(usize, Call)]) -> BTreeMap<usize, Reply> {
        let (mut by_owner, mut replies) = (BTreeMap::<u16, Vec<_>>::new(), BTreeMap::new());
        for (at, call) in calls.iter().filter(|(_, call)| self.clustered && direct::is_possible(&self.store, call)) {
            let owner = direct_owner(self.segment.table(), placement::slot(call.key.as_key().name));
            owner.inspect(|owner| by_owner.entry(*owner).or_default().push((*at, call)));
        }
        for mut rest in by_owner.values().map(Vec::as_slice) {
            while !rest.is_empty() {
                let (direct, begun) = (message_of(rest.iter().map(|(_, call)| *call)), Instant::now());
                let deadline = begun + Duration::from_millis(self.config.timeout_ms);
                let Ok(answered) = self.ask_directly(direct, begun, deadline) else { break };
                for (reply, (at, call)) in answered.into_iter().zip(rest) {
                    self.record_reply(call, &reply, deadline);
                    replies.insert(*at, reply);
                    rest = &rest[1..];
                }
            }
        }
        replies
    }
}

/// The first of `calls` that fit in a message.
fn message_of<'c>(calls: impl Iterator<Item = &'c Call>) -> DirectCalls {
    let mut bytes = 0;
    let has_room = |call: &&Call| {
        let before = bytes;
        bytes += call.key.as_bytes().len() + call.op.written().map_or(0, Bytes::len);
        before < DirectCalls::BYTES_MAX
    };
    DirectCalls::new(calls.take(DirectCalls::CALLS_MAX).take_while(has_room).cloned().collect())
}
