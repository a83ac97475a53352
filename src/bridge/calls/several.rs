//! Reads and writes several keys, with one message for each owner. All owners are asked at once.

use std::collections::BTreeMap;

use bytes::Bytes;
use kv_net::wire::message::{Call, Confirmation, DirectCalls, Reply};
use kv_node::caller::{direct_owner, is_unwitnessed, new_call};
use kv_node::direct;
use kv_store::error::Refusal;
use kv_store::kind::Kind;
use kv_store::record::{Body, Key, KeyBuf, State};
use kv_store::store::{Op, text_of};

use super::values::Read;
use super::{held_locks, thread_stats};
use crate::bridge::host::{Host, SegmentAccess};

/// A part of a call on many keys ends with the value or the messages that bring it to so many bytes.
pub const PART_BYTES: usize = 4 << 20;

/// The state of a key, and whether it was read without the owner.
type Flagged = (Option<State>, bool);

impl Host {
    /// The states of `keys`, in their order. The call is degraded if any read was. Errors: the store's refusals.
    pub fn states(&self, keys: &[KeyBuf], read: Read) -> Result<Vec<Option<State>>, Refusal> {
        Ok(self.read_each(keys, read)?.into_iter().map(|(state, _)| state).collect())
    }

    /// Like [`Self::states`], and tells for each whether it is degraded.
    pub(super) fn read_each(&self, keys: &[KeyBuf], read: Read) -> Result<Vec<Flagged>, Refusal> {
        let access = self.access()?;
        let mut states = BTreeMap::new();
        let mut remote = Vec::new();
        for (at, key) in keys.iter().enumerate() {
            if let Some(state) = access.local_state(key.as_key(), read)? {
                states.insert(at, (state, self.degraded()));
            } else {
                access.store.count_read(key.as_key());
                remote.push((at, key.clone()));
            }
        }
        states.extend(access.read_at_owners(usize::MAX, remote.into_iter(), read)?);
        thread_stats::set_degraded(states.values().any(|(_, degraded)| *degraded));
        Ok(states.into_values().collect())
    }

    /// Reads numbered `keys` that [`Self::get_here`] has left to other hosts: at least one, in any order, and no more than
    /// fit in a few MiB. `is_degraded` is as for [`Self::carry_degraded`]. Errors: the store's refusals.
    pub fn some_values(
        &self,
        keys: impl Iterator<Item = (usize, KeyBuf)>,
        is_degraded: &mut bool,
    ) -> Result<Vec<(usize, Option<Bytes>)>, Refusal> {
        let access = self.access()?;
        let mut expected = 0;
        // All owners answer at once, so the lengths in this host's copies must bound the part beforehand.
        let has_room = |(_, key): &(usize, KeyBuf)| {
            let before = expected;
            expected += access.store.held(key.as_key()).ok().flatten().map_or(0, |held| held.len as usize);
            before < PART_BYTES
        };
        let states = access.read_at_owners(PART_BYTES, keys.take_while(has_room), Read::VALUE)?;
        *is_degraded |= states.values().any(|(_, degraded)| *degraded);
        thread_stats::set_degraded(*is_degraded);
        Ok(states.into_iter().map(|(at, (state, _))| (at, state.as_ref().and_then(text_of))).collect())
    }

    /// Ends one part of a call on several keys. `is_degraded` carries the flag from each part to the later ones.
    #[inline]
    pub fn carry_degraded(&self, is_degraded: &mut bool) {
        *is_degraded |= self.degraded();
        if *is_degraded {
            thread_stats::set_degraded(true);
        }
    }

    /// Stores the values. Error: the index of a refused one, and why. Any of the others may be stored then.
    pub fn set_all<'v>(
        &self,
        kind: Option<Kind>,
        values: impl Iterator<Item = (KeyBuf, &'v [u8])>,
        ttl_ms: Option<u64>,
    ) -> Result<(), (usize, Refusal)> {
        let access = self.access().map_err(|refusal| (0, refusal))?;
        let set = |(key, value)| {
            new_call(&access.store, key, Op::Set { value: Bytes::copy_from_slice(value), ttl_ms, kind, over: None })
        };
        let calls: Vec<(usize, Call)> = values.map(set).enumerate().collect();
        let mut room = usize::MAX;
        let mut replies = access.ask_owners(&mut room, &calls);
        let mut any_degraded = false;
        for (at, call) in calls {
            self.finish_write(call.key.as_key(), call.op, replies.remove(&at)).map_err(|refusal| (at, refusal))?;
            any_degraded |= self.degraded();
        }
        thread_stats::set_degraded(any_degraded);
        Ok(())
    }

    /// Takes the result of a write from the `reply`. Without one it makes the call by itself. Then it
    /// [delivers](Self::deliver_session) a session.
    pub(super) fn finish_write(&self, key: Key<'_>, op: Op, reply: Option<Reply>) -> Result<bool, Refusal> {
        let access = self.access()?;
        let done = match reply {
            Some(reply) => {
                thread_stats::set_degraded(reply.degraded || is_unwitnessed(&access.store, key, &op, &reply.outcome));
                if op == Op::Del {
                    held_locks::release(key);
                } else if reply.outcome.has_changed() {
                    access.note_hold(key, &op, reply.state.is_some_and(|state| state.is_first_marker()));
                }
                reply.outcome.into_bool()
            }
            None => self.apply(key, &op),
        };
        if !op.is_conditional() {
            self.deliver_session(key);
        }
        done
    }
}

impl SegmentAccess {
    /// Reads keys until their values have `room` bytes.
    fn read_at_owners(
        &self,
        mut room: usize,
        keys: impl Iterator<Item = (usize, KeyBuf)>,
        read: Read,
    ) -> Result<BTreeMap<usize, Flagged>, Refusal> {
        let calls: Vec<_> = keys.map(|(at, key)| (at, Call::new(key, Op::Get { bytes: read.bytes }))).collect();
        let mut replies = self.ask_owners(&mut room, &calls);
        let mut states = BTreeMap::new();
        for (at, call) in calls {
            if let Some(Reply { state, degraded: false, .. }) = replies.remove(&at) {
                states.insert(at, (state, false));
            } else if room != 0 || states.is_empty() {
                let state = self.state(call.key.as_key(), read)?;
                take_room(&mut room, state.as_ref());
                states.insert(at, (state, thread_stats::degraded()));
            }
        }
        Ok(states)
    }

    /// Sends numbered independent calls straight to their owners, until the replies have used up `room` bytes. A call
    /// without a reply must be made by itself.
    pub(super) fn ask_owners(&self, room: &mut usize, calls: &[(usize, Call)]) -> BTreeMap<usize, Reply> {
        let short: BTreeMap<_, _> =
            calls.iter().filter_map(|(at, call)| Some((*at, self.without_bytes(call)?))).collect();
        let mut replies = self.ask_in_rounds(room, calls.iter().map(|(at, call)| (*at, short.get(at).unwrap_or(call))));
        let mut changed = Vec::new();
        for (at, call) in calls.iter().filter(|(at, _)| short.contains_key(at)) {
            let Some(reply) = replies.remove(at).filter(|_| *room != 0) else { continue };
            if let Some(reply) = self.with_own_bytes(call, reply) {
                take_room(room, reply.state.as_ref());
                replies.insert(*at, reply);
            } else {
                changed.push((*at, call));
            }
        }
        replies.extend(self.ask_in_rounds(room, changed.into_iter()));
        replies
    }

    fn ask_in_rounds<'c>(
        &self,
        room: &mut usize,
        calls: impl Iterator<Item = (usize, &'c Call)>,
    ) -> BTreeMap<usize, Reply> {
        let mut by_owner = BTreeMap::<u16, Vec<_>>::new();
        let mut replies = BTreeMap::new();
        for (at, call) in calls.filter(|(_, call)| self.clustered && direct::keeps_order(&self.store, call)) {
            if let Some(owner) = direct_owner(self.segment.table(), call.key.slot()) {
                by_owner.entry(owner).or_default().push((at, call));
            }
        }
        let mut unsent: Vec<_> = by_owner.iter().map(|(owner, calls)| (*owner, calls.as_slice())).collect();
        while !unsent.is_empty() && *room != 0 {
            let round = std::mem::take(&mut unsent);
            let messages = round.iter().map(|(owner, calls)| (*owner, message_of(calls.iter().map(|(_, call)| *call))));
            self.ask_at_once(messages.collect(), |message, answered, deadline| {
                let (owner, calls) = round[message];
                if answered.len() < calls.len() {
                    unsent.push((owner, &calls[answered.len()..]));
                }
                for (reply, (at, call)) in answered.into_iter().zip(calls) {
                    self.record_reply(call, &reply, deadline);
                    take_room(room, reply.state.as_ref());
                    replies.insert(*at, reply);
                }
            });
        }
        replies
    }
}

pub(super) fn take_room(room: &mut usize, state: Option<&State>) {
    if let Some(State { body: Body::Bytes(bytes), .. }) = state {
        *room = room.saturating_sub(bytes.len());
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
    let calls = calls.take(DirectCalls::CALLS_MAX).take_while(has_room).cloned().collect();
    DirectCalls { confirmation: Confirmation::Independent, ..DirectCalls::new(calls) }
}
