//! Runs different calls on different keys at once. See `docs/design/direct.md`.

use std::collections::BTreeMap;

use bytes::Bytes;
use kv_net::wire::message::{Call, Reply, Request, Response};
use kv_node::caller::{Route, abandon, estimate, new_call};
use kv_store::error::Refusal;
use kv_store::record::{KeyBuf, State};
use kv_store::store::{Op, text_of};

use super::several::{PART_BYTES, take_room};
use super::thread_stats;
use super::values::Read;
use crate::bridge::host::{Host, SegmentAccess};

/// Up to so many `cas` calls go to their owners in turn. Through the node, any number takes two round trips.
const SWAPS_IN_TURN_MAX: usize = 2;

/// The node gets so many `cas` calls at once. After a timeout, each needs a letter of its mailbox.
const SWAPS_AT_ONCE_MAX: usize = 32;

/// What to do with one key.
pub enum Step {
    /// Reads the value.
    Get(Read),
    /// Reads this host's copy, also under a lock.
    GetCopy,
    /// A set, a delete, a `cas` or a [fill](Call::is_fill).
    Write(Op),
    /// Releases the lock of this token, and does not wait.
    UnlockAsync(Bytes),
}

/// The result of a [`Step`].
pub enum Answer {
    /// Of a read.
    Value(Option<Bytes>),
    /// Of a write: whether it was applied.
    Done(bool),
    /// Of a release, whose result is not awaited.
    Sent,
}

/// Results by the numbers of their steps.
type Answers = BTreeMap<usize, Result<Answer, Refusal>>;

impl Host {
    /// Runs numbered `steps` in any order. It answers at least one, and leaves out the reads beyond a few MiB.
    /// `is_degraded` is as for [`Self::carry_degraded`].
    pub fn parallel(&self, steps: Vec<(usize, KeyBuf, Step)>, is_degraded: &mut bool) -> Answers {
        let access = match self.access() {
            Ok(access) => access,
            Err(refusal) => return steps.iter().map(|(at, ..)| (*at, Err(refusal))).collect(),
        };
        let calls = steps.iter().filter_map(|(at, key, step)| Some((*at, access.call_of(key, step)?)));
        let (swaps, independent): (Vec<_>, Vec<_>) = calls.partition(|(_, call)| matches!(call.op, Op::Cas { .. }));
        let mut room = PART_BYTES;
        let mut answers = Answers::new();
        let mut replies = access.ask_owners(&mut room, &independent);
        for swaps in swaps.chunks(SWAPS_AT_ONCE_MAX).filter(|swaps| swaps.len() > SWAPS_IN_TURN_MAX) {
            replies.extend(access.ask_node_at_once(swaps));
        }
        *is_degraded |= replies.values().any(|reply| reply.degraded);
        for (at, key, step) in steps {
            let key = key.as_key();
            thread_stats::set_degraded(false);
            let answer = match (step, replies.remove(&at)) {
                (Step::Write(op), reply) => self.finish_write(key, op, reply).map(Answer::Done),
                (Step::UnlockAsync(token), _) => self.unlock_async(key, &token).map(|()| Answer::Sent),
                (_, Some(reply)) if !reply.degraded => Ok(Answer::Value(reply.state.as_ref().and_then(text_of))),
                _ if room == 0 && !answers.is_empty() => continue,
                (Step::Get(read), _) if read.fresh && key.is_session() => {
                    room = 0;
                    self.get_fresh(key).map(Answer::Value)
                }
                (Step::Get(read), _) => access.state(key, read).map(|state| value_in(&mut room, state)),
                (Step::GetCopy, _) => access.store.state(key).map(|state| value_in(&mut room, state)),
            };
            *is_degraded |= self.degraded();
            answers.insert(at, answer);
        }
        thread_stats::set_degraded(*is_degraded);
        answers
    }
}

impl SegmentAccess {
    /// The call of a step that waits for another host, and can leave together with others.
    fn call_of(&self, key: &KeyBuf, step: &Step) -> Option<Call> {
        let name = key.as_key();
        let copy_suffices = |fresh| {
            self.gets_changes(name) && !self.must_ask_owner(name, fresh) && self.store.lacks_bytes(name) == Ok(false)
        };
        let op = match (step, self.clustered.then(|| self.route(name))?) {
            (Step::Write(op), Route::Node) | (Step::Write(op @ Op::Cas { .. }), Route::Here(_, true)) => op.clone(),
            (Step::Get(read), Route::Node) if !name.is_session() && !copy_suffices(read.fresh) => {
                self.store.count_read(name);
                Op::Get { bytes: true }
            }
            _ => return None,
        };
        Some(new_call(&self.store, key.clone(), op))
    }

    /// Has the node decide conditional `calls`, so that one batch confirms them. A call without a reply was not sent.
    fn ask_node_at_once(&self, calls: &[(usize, Call)]) -> Vec<(usize, Reply)> {
        let deadline = self.deadline_of(&calls[0].1);
        let requests: Vec<_> = calls.iter().map(|(_, call)| Request::Call(call.clone())).collect();
        let responses = if self.is_orphan() { None } else { self.socket.ask_all(&requests, deadline) };
        let reply_to = |(response, (at, call)): (Result<Response, _>, &(usize, Call))| {
            let reply = match response.map_err(|ticket| abandon(&self.store, &self.config, ticket, call)) {
                Ok(Response::Reply(reply)) => reply,
                _ => estimate(&self.store, call),
            };
            self.record_reply(call, &reply, deadline);
            (*at, reply)
        };
        responses.into_iter().flatten().zip(calls).map(reply_to).collect()
    }
}

fn value_in(room: &mut usize, state: Option<State>) -> Answer {
    take_room(room, state.as_ref());
    Answer::Value(state.as_ref().and_then(text_of))
}
