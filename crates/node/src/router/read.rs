//! Reads keys or bytes that this host lacks: from the owner, or else from another member.

use std::sync::Arc;
use std::time::Duration;

use kv_net::dataplane::link::InFlight;
use kv_net::wire::message::{Call, DirectCalls, Keeps, Reply, Request, Response};
use kv_store::error::NoReply::NotApplied;
use kv_store::error::{CallResult, Cause, Refusal};
use kv_store::record::{KeyBuf, KeyState, State, Term};
use kv_store::store::{Applied, Op, Outcome};
use tokio::time::Instant;

use super::{REDIRECTS_MAX, Router, Target};
use crate::direct::PART_FOR_OTHERS;
use crate::peers::reply_by;
use crate::wait::{Deadline, Urgency};

/// Most members that are asked for a key's bytes.
const ASKED_MAX: usize = 8;

/// The reply to a read that found `state`.
fn read_reply(state: Option<State>, degraded: bool) -> Reply {
    let there = matches!(&state, Some(state) if !state.is_tombstone());
    Reply { outcome: Outcome::Done(there), state, degraded }
}

impl Router {
    /// Decides a read.
    pub(super) async fn read(&self, call: &Call, deadline: Instant) -> Reply {
        let time = deadline.saturating_duration_since(Instant::now());
        let for_owner = self.deadline(call, deadline - time / PART_FOR_OTHERS);
        let deadline = self.deadline(call, deadline);
        let mut redirects = 0;
        loop {
            match self.target(call.key.slot(), false) {
                Target::Here(_) => {
                    if self.lacks_bytes(call) {
                        self.fetch_missing_bytes(&call.key, deadline.end()).await;
                    }
                    return self.read_as_owner(call);
                }
                Target::Peer(index) => match self.read_at(index, call, for_owner).await {
                    Ok(reply) => return reply,
                    Err(NotApplied(Cause::Redirected)) if redirects < REDIRECTS_MAX => redirects += 1,
                    Err(NotApplied(Cause::SlotMoving | Cause::TimedOut)) if self.wait_for_owner(for_owner).await => {}
                    _ => break,
                },
                Target::NoOwnerYet if self.wait_for_owner(for_owner).await => {}
                _ => break,
            }
        }
        self.read_without_owner(call, deadline.end()).await
    }

    /// Goes on with a direct read that the owner has not answered in time.
    pub async fn read_after_timeout(self: Arc<Self>, direct: DirectCalls) -> Response {
        let time = Duration::from_millis(direct.within_ms.into()).min(self.call_timeout());
        Response::Reply(self.read_without_owner(&direct.calls[0], Instant::now() + time).await)
    }

    /// Stores the owner's counter of `key`, if it has one. Returns `false` if no owner with a lease has answered, or if
    /// the store is busy or full.
    pub(super) async fn copy_from_owner(&self, key: &KeyBuf) -> bool {
        let call = Call::new(key.clone(), Op::Get { bytes: false });
        let Target::Peer(index) = self.target(key.slot(), false) else { return false };
        let deadline = self.peers.waits().deadline(Urgency::Plain);
        let Ok(Reply { state, degraded, .. }) = self.read_at(index, &call, deadline).await else { return false };
        let Some(state) = state.filter(|state| state.counted().is_some()) else { return !degraded };
        let applied = self.store.apply_copy(&KeyState { key: call.key, state }, true);
        matches!(applied, Applied::Stored | Applied::Stale) && !degraded
    }

    async fn read_at(&self, index: u16, call: &Call, deadline: Deadline<'_>) -> CallResult<Reply> {
        let mut pending = self.send_call(index, call, deadline.end())?;
        self.await_reply(index, call, &mut pending, deadline).await
    }

    /// Reads this host's copy. If it cannot be read, the reply is degraded, and the caller reads its own copy.
    pub(super) fn read_as_owner(&self, call: &Call) -> Reply {
        let is_there = |state: &State| !state.is_placeholder() || !self.peers.are_bytes_away(call.key.slot());
        match self.local_state(call).map(|state| state.filter(is_there)) {
            Ok(Some(state)) if state.is_placeholder() && call.op.needs_bytes() => read_reply(None, true),
            Ok(state) => read_reply(state, !self.store.holds_lease()),
            Err(refusal) => Reply { outcome: Outcome::Refused(refusal), state: None, degraded: true },
        }
    }

    /// This host's state of the key, with its bytes if the operation needs them.
    fn local_state(&self, call: &Call) -> Result<Option<State>, Refusal> {
        let whole_max = if call.op.needs_bytes() { u32::MAX } else { 0 };
        self.store.count_read(call.key.as_key());
        self.store.state_up_to(call.key.as_key(), whole_max)
    }

    /// Whether this host has a placeholder of a value whose bytes the operation needs.
    pub fn lacks_bytes(&self, call: &Call) -> bool {
        call.op.needs_bytes()
            && self.store.lacks_bytes(call.key.as_key()) == Ok(true)
            && !self.peers.are_bytes_away(call.key.slot())
    }

    /// Lets a write find its key missing if the value's bytes are away. Returns the outcome of one that fails then: it
    /// must not delete the value.
    pub(super) fn clear_for(&self, call: &Call, term: Term) -> Option<Outcome> {
        let builds_on_value = call.op.needs_bytes() || call.op.is_conditional() && call.op.written().is_some();
        if !builds_on_value || !self.peers.are_bytes_away(call.key.slot()) {
            return None;
        }
        let held = self.store.held(call.key.as_key()).ok()?.filter(|held| !held.whole)?;
        if matches!(call.op, Op::Cas { expected: Some(_), .. }) {
            return Some(Outcome::Done(false));
        }
        self.store.give_up(&held, None, term);
        None
    }

    /// Reads this host's copy if that suffices, or else a replica's. The reply is degraded.
    async fn read_without_owner(&self, call: &Call, deadline: Instant) -> Reply {
        let here = self.local_state(call);
        let is_absent = here == Ok(None);
        let here = here.unwrap_or(None);
        let kept = self.replicator.keeps(call.key.as_key(), None) != Keeps::Nothing;
        let enough = here.as_ref().is_some_and(|state| !state.is_placeholder() || !call.op.needs_bytes());
        if kept && (enough || self.table().is_complete() && is_absent) {
            return read_reply(here, true);
        }
        let (mut best, placeholder) = if enough { (here, None) } else { (None, here) };
        for asked in self.ask_for_copies(&call.key, deadline) {
            let Some(copy) = copy_by(deadline, asked).await else { continue };
            // Skip a value that is older than the placeholder.
            let wanted =
                |placeholder: &State| placeholder.has_same_bytes(&copy.state) || copy.state.comes_after(placeholder);
            if !placeholder.as_ref().is_none_or(wanted) {
                continue;
            }
            if best.as_ref().is_none_or(|best| copy.state.comes_after(best)) {
                best = Some(copy.state);
            }
            if kept || best.as_ref().and_then(State::counted).is_none() {
                break;
            }
        }
        read_reply(best, true)
    }

    /// As an owner that [lacks the bytes](Self::lacks_bytes) of `key`, fetches them from a member.
    pub(super) async fn fetch_missing_bytes(&self, key: &KeyBuf, deadline: Instant) {
        // A busy shard refuses the operation, too.
        let lacks = || self.store.lacks_bytes(key.as_key()) == Ok(true);
        for asked in self.ask_for_copies(key, deadline) {
            let Some(copy) = copy_by(deadline, asked).await else { continue };
            // If the key has ended meanwhile, the copy must not bring it back.
            if lacks() {
                self.store.apply_copy(&copy, false);
            }
            if !lacks() {
                return;
            }
        }
    }

    /// The same for the call of a peer, which then repeats it. The search for all values may be waiting for a silent member.
    pub async fn fetch_for_peer(self: Arc<Self>, key: KeyBuf) -> Response {
        // The answer must reach the caller in time.
        self.fetch_missing_bytes(&key, Instant::now() + self.call_timeout() / 4).await;
        Response::NotOwner { owner: None, term: self.table().term(key.slot()) }
    }

    /// Asks the members that may have `key`, the likeliest first. All requests leave at once, so that a silent member
    /// does not use up the time of the others.
    fn ask_for_copies(&self, key: &KeyBuf, deadline: Instant) -> Vec<InFlight> {
        if Instant::now() >= deadline {
            return Vec::new();
        }
        let holders = self.replicator.likely_holders(key.slot(), ASKED_MAX);
        let reachable = holders.iter().filter(|node_id| self.peers.is_reachable(node_id));
        let request = || Request::Fetch { keys: vec![key.clone()], older: false };
        reachable.flat_map(|node_id| self.peers.send(node_id, request())).collect()
    }
}

/// The copy in a holder's answer. One that has arrived counts even after the `deadline`.
async fn copy_by(deadline: Instant, asked: InFlight) -> Option<KeyState> {
    let Some(Ok(Response::Page { copies, .. })) = reply_by(deadline, asked.answer()).await else { return None };
    copies.into_iter().next()
}
