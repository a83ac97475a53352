//! The caller's side of direct calls, except for increments and hits. See `docs/design/direct.md`.
//!
//! The steps are `async` so that the simulation can run them. Under PHP each request blocks.

mod own;

use std::sync::atomic::Ordering::SeqCst;

use bytes::{Bytes, BytesMut};
use kv_net::wire::codec::encode_unanswered;
use kv_net::wire::message::{Call, DirectCalls, DirectReplies, Keeps, Receipt, Reply, Request, Response, Unanswered};
use kv_store::error::CallResult;
use kv_store::error::NoReply::Unknown;
use kv_store::metrics::{Dropped, Lost};
use kv_store::record::{Body, KeyState, RequestId, Stamp, State, Term};
use kv_store::segment::holder::Holder;
use kv_store::segment::listed_locks::ListedLocks;
use kv_store::segment::long_mail::{LONG_MESSAGE_MAX, Reservation};
use kv_store::segment::mailbox::MESSAGE_MAX;
use kv_store::segment::table::{NODE_ID_LEN_MAX, Owner};
use kv_store::segment::witness::Witnesses;
use kv_store::store::{Applied, Held, Op, Outcome, Store};

pub use own::{PART_FOR_WITNESS, decide};

use crate::caller::{
    amount, direct_owner, estimate, expect_counter, kept_of_reply, leave_for_node, may_have_late_writes, watch_lock,
};

/// One part in this many of a read's time is reserved for asking members other than the owner.
pub const PART_FOR_OTHERS: u32 = 4;

/// Most bytes of the key and the values of a call that the node may have to resolve or undo. The rest of a message in
/// the mailbox is the owner's name and fixed fields.
pub(crate) const MAILED_MAX: usize = MESSAGE_MAX - NODE_ID_LEN_MAX - 90;

/// The same for a conditional call that has reserved a long letter.
const LONG_MAILED_MAX: usize = MAILED_MAX + LONG_MESSAGE_MAX - MESSAGE_MAX;

/// The node at the other end of a direct connection.
#[derive(Clone, Debug)]
pub struct Callee {
    /// Its index in the table.
    pub index: u16,
    /// Its node id.
    pub node_id: String,
    /// Its segment.
    pub origin: u64,
    /// Its generation.
    pub generation: u64,
}

/// The id of a request, and its result.
pub type Exchanged = (RequestId, CallResult<Response>);

/// A thread's connections to the members, by their indices in the table.
#[allow(async_fn_in_trait, reason = "no future of it changes its thread")]
pub trait Links {
    /// Makes one request. The index of this host reaches its node.
    async fn ask(&mut self, index: u16, request: Request) -> Exchanged;

    /// Sends `request` to all `witnesses` at once. Returns whether all have answered [`Response::Done`].
    async fn ask_witnesses(&mut self, witnesses: Witnesses, request: Request) -> bool;
}

/// Why direct calls have no replies.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Detour {
    /// They are safe to repeat, and the node must decide them.
    Node,
    /// The owner has not answered a read in time. The node can still ask other members.
    Replicas,
}

/// The member that direct calls go to, by its index in the table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Target {
    /// It owns their slot: see [`ask`].
    Owner(u16),
    /// This host owns their slot, and that member is its first witness: see [`decide`].
    Witness(u16),
}

/// Where `direct` goes. `None`: through the node.
pub fn target(store: &Store, direct: &DirectCalls) -> Option<Target> {
    let owner = direct_owner(store.table(), direct.calls[0].key.slot());
    let target = owner.map(Target::Owner).or_else(|| own::witness_of(store, direct).map(Target::Witness));
    let may_go = if direct.are_independent() { keeps_order } else { is_possible };
    target.filter(|_| direct.calls.iter().all(|call| may_go(store, call)))
}

/// Whether `call` may go straight to its owner, as far as this host's state says.
pub fn is_possible(store: &Store, call: &Call) -> bool {
    match &call.op {
        Op::Incr { .. } | Op::Limit { .. } => mailed_len(call) <= MAILED_MAX && !is_behind(store, call),
        Op::LimitAll(_) => !is_behind(store, call),
        Op::IncrWithin { .. } | Op::SetNx { .. } | Op::Cas { .. } | Op::Append { .. } => {
            mailed_len(call) <= LONG_MAILED_MAX && keeps_order(store, call)
        }
        Op::Set { .. } | Op::Del | Op::Expire { .. } | Op::Get { .. } => keeps_order(store, call),
    }
}

/// The request for an increment or a hit whose caller waits for `left_ms`. The owner refuses it after that, because the
/// caller's next call may have arrived. The age of a request is a difference of rounded times.
pub fn within(left_ms: u64, call: Call) -> Request {
    Request::CallWithin(u32::try_from(left_ms.saturating_sub(2)).unwrap_or(u32::MAX), call)
}

/// Whether a direct `call` cannot overtake an earlier write of this host.
pub fn keeps_order(store: &Store, call: &Call) -> bool {
    store.holds_lease() && !may_have_late_writes(store) && !is_behind(store, call)
}

/// Whether the node must send something ahead of `call`.
fn is_behind(store: &Store, call: &Call) -> bool {
    call.keys().any(|key| store.is_buffered(key.as_key()) || store.goes_ahead(key.as_key()))
}

/// The bytes of the key and the values that the node needs if `call` gets no answer.
fn mailed_len(call: &Call) -> usize {
    let values = match &call.op {
        // Its letter also names the counter that it expects.
        Op::Incr { .. } => 4,
        Op::IncrWithin { .. } => 2 * size_of::<i64>(),
        Op::SetNx { value, .. } | Op::Append { value, .. } => value.len(),
        Op::Cas { expected, new, .. } => expected.iter().chain(new).map(Bytes::len).sum(),
        _ => 0,
    };
    call.key.as_bytes().len() + values
}

/// Whether the undo of `call` would not fit into the mailbox.
fn needs_long_letter(call: &Call) -> bool {
    call.op.is_conditional() && mailed_len(call) > MAILED_MAX
}

/// Has the owner decide `direct`, and stores the states that it returns. If a write gets no answer, its reply is degraded.
pub async fn ask(
    store: &Store,
    owner: &Callee,
    direct: DirectCalls,
    mut links: impl Links,
) -> Result<Vec<Reply>, Detour> {
    if direct.are_independent() {
        return ask_independent(store, owner, direct, links).await;
    }
    let calls = direct.calls.clone();
    let at = calls.iter().position(|call| call.op.is_conditional()).unwrap_or(0);
    let sent_ms = store.clock().since_boot_ms();
    let letter =
        needs_long_letter(&calls[at]).then(|| store.long_mail().reserve(sent_ms).ok_or(Detour::Node)).transpose()?;
    let lock = LockChange::begin(store, &calls[at])?;
    let (request, response) = links.ask(owner.index, Request::Direct(direct)).await;
    let mut replies = match response {
        Ok(Response::Direct(answer)) if (1..=calls.len()).contains(&answer.replies.len()) => {
            let (receipt, second_witness) = (answer.to_witness, answer.second_witness);
            let (mut replies, is_kept) = keep_states(store, &calls, answer);
            if let Some(receipt) = receipt {
                let answered_ms = store.clock().since_boot_ms();
                let term =
                    replies.get(at).and_then(|reply| reply.state.as_ref()).map_or(Term::NONE, |state| state.term);
                let mut is_witnessed = is_kept && vouches(store, owner, &calls[at], term);
                if let Some(origin) = second_witness.filter(|_| is_witnessed) {
                    is_witnessed = match index_of(store, origin).zip(copies_of(&calls[..=at], &replies)) {
                        Some((index, copies)) => {
                            links.ask(index, Request::Witness(copies, term)).await.1 == Ok(Response::Done)
                        }
                        None => false,
                    };
                }
                if !is_witnessed
                    && links.ask(owner.index, Request::Confirm(calls[at].key.clone(), term)).await.1
                        != Ok(Response::Done)
                {
                    let receipt = receipt.aged(store.clock().since_boot_ms().saturating_sub(answered_ms));
                    replies.truncate(at);
                    replies.push(withdraw(store, owner, &calls[at], receipt, sent_ms, letter));
                }
            }
            let is_repeatable = matches!(calls[0].op, Op::Expire { .. }) || replies[0].outcome == Outcome::Done(false);
            if !is_kept && is_repeatable { Err(Detour::Node) } else { Ok(replies) }
        }
        Err(Unknown(_)) => {
            leave_unanswered(store, owner, &calls[at], request, sent_ms, letter);
            if calls[0].op.is_read() {
                Err(Detour::Replicas)
            } else {
                Ok(calls[..=at].iter().map(|call| estimate(store, call)).collect())
            }
        }
        _ => Err(Detour::Node),
    };
    if lock.end(store, &calls[at], replies.as_ref().ok().and_then(|replies| replies.get(at))) {
        // The node checks whether the holder is alive.
        replies = Err(Detour::Node);
    }
    replies
}

/// [`ask`] for calls that need no witness and no undo. The replies are those of the first calls.
async fn ask_independent(
    store: &Store,
    owner: &Callee,
    direct: DirectCalls,
    mut links: impl Links,
) -> Result<Vec<Reply>, Detour> {
    let (calls, sent_ms) = (direct.calls.clone(), store.clock().since_boot_ms());
    match links.ask(owner.index, Request::Direct(direct)).await {
        (_, Ok(Response::Direct(answer))) if (1..=calls.len()).contains(&answer.replies.len()) => {
            Ok(keep_states(store, &calls, answer).0)
        }
        (request, Err(Unknown(_))) => {
            // The node must only count the timeout.
            let read = Call::new(calls[0].key.clone(), Op::Get { bytes: false });
            leave_unanswered(store, owner, &read, request, sent_ms, None);
            let are_reads = calls.iter().all(|call| call.op.is_read());
            if are_reads {
                return Err(Detour::Replicas);
            }
            // The owner may have applied any of the writes. The caller repeats those that follow another call.
            let is_write = |call: &&Call| call.stamp != Stamp::NONE;
            let (first, rest) = calls.split_at(calls.iter().take_while(is_write).count().max(1));
            let replies = first.iter().map(|call| estimate(store, call)).collect();
            rest.iter().filter(is_write).for_each(|call| _ = estimate(store, call));
            Ok(replies)
        }
        _ => Err(Detour::Node),
    }
}

/// Read your writes. Returns the replies, and whether this host has all of their states that it should.
fn keep_states(store: &Store, calls: &[Call], answer: DirectReplies) -> (Vec<Reply>, bool) {
    let (is_witness, mut is_kept) = (answer.to_witness.is_some(), true);
    let replies = answer.replies.into_iter().zip(calls).map(|((reply, keeps), call)| {
        // The witness of a later release must have the session too.
        let is_needed = is_witness || keeps == Keeps::Placeholder && call.writes_session();
        is_kept &= keep_state(store, call, &reply, if is_needed { Keeps::Whole } else { keeps });
        reply
    });
    (replies.collect(), is_kept)
}

fn keep_state(store: &Store, call: &Call, reply: &Reply, keeps: Keeps) -> bool {
    let keeps = kept_of_reply(store, call, reply, keeps);
    let Some(mut state) = state_after(call, reply).filter(|_| keeps != Keeps::Nothing) else { return true };
    if let Some(len) = state.byte_len() {
        let has_bytes = matches!(state.body, Body::Bytes(_));
        if !has_bytes || keeps == Keeps::Placeholder {
            // Only the node can keep bytes that a placeholder replaces. After a confirmed append, no host needs them.
            let is_appended = matches!(call.op, Op::Append { .. }) && reply.outcome.has_changed();
            let is_replaced = |held: &Held| held.whole && (held.incarnation, held.len) != (state.incarnation, len);
            match store.held(call.key.as_key()) {
                Ok(held) if is_appended || !held.as_ref().is_some_and(is_replaced) => {
                    state.body = Body::Placeholder { len }
                }
                _ if has_bytes => {}
                _ => return false,
            }
        }
    }
    matches!(store.apply_copy(&KeyState { key: call.key.clone(), state }, true), Applied::Stored | Applied::Stale)
}

/// The state in a reply, with the bytes that the owner has left out because the call has them.
fn state_after(call: &Call, reply: &Reply) -> Option<State> {
    let mut state = reply.state.clone()?;
    if let Some(value) = call.op.written().filter(|_| state.byte_len().is_some() && reply.is_true()) {
        state.body = Body::Bytes(value.clone());
    }
    Some(state)
}

/// What a witness must store. `None`: a reply lacks it.
fn copies_of(calls: &[Call], replies: &[Reply]) -> Option<Vec<KeyState>> {
    let copy = |(at, call): (usize, &Call)| {
        Some(KeyState { key: call.key.clone(), state: state_after(call, replies.get(at)?).filter(is_regular)? })
    };
    calls.iter().enumerate().map(copy).collect()
}

/// Whether it is an owner's state with its bytes.
fn is_regular(state: &State) -> bool {
    state.diverged.is_none() && !state.is_placeholder()
}

/// The index of the member with this segment, if it takes calls.
fn index_of(store: &Store, origin: u64) -> Option<u16> {
    let mut members = store.table().members.iter();
    members.position(|member| member.origin() == origin && member.takes_calls()).map(|index| index as u16)
}

/// Whether this host would object to a takeover of the call's slot. The state is stored first, and the node stops
/// vouching before it serves a takeover. So either that finds the state, or this returns `false`.
fn vouches(store: &Store, owner: &Callee, call: &Call, term: Term) -> bool {
    std::sync::atomic::fence(SeqCst);
    store.annex().vouches_for[usize::from(owner.index)].load(SeqCst) == owner.generation
        && store.table().ownership(call.key.slot()) == (Owner::Member(owner.index), term)
}

/// Has the node undo a call that no quorum has confirmed, and returns its refusal.
fn withdraw(
    store: &Store,
    owner: &Callee,
    call: &Call,
    receipt: Receipt,
    sent_ms: u64,
    letter: Option<Reservation<'_>>,
) -> Reply {
    leave_for_node(store.segment(), &Request::Receipt(receipt), Dropped::Undo);
    leave_unanswered(store, owner, call, receipt.request, sent_ms, letter);
    estimate(store, call)
}

/// Reports an owner's timeout to the node, which resolves an increment and undoes a conditional call. `sent_ms` is in
/// milliseconds since boot. Without a `letter`, the report goes into the mailbox.
pub fn leave_unanswered(
    store: &Store,
    owner: &Callee,
    call: &Call,
    RequestId { stream, id }: RequestId,
    sent_ms: u64,
    letter: Option<Reservation<'_>>,
) {
    let (segment, mut message) = (store.segment(), BytesMut::new());
    let needs_node = call.op.is_conditional() || call.op.is_incr();
    let mailed = call.with(if needs_node { call.op.clone() } else { Op::Get { bytes: false } });
    let (of, expected) = ((owner.node_id.clone(), owner.origin), expect_counter(store, call));
    encode_unanswered(&Unanswered { call: mailed, of, stream, id, sent_ms, expected }, &mut message);
    let is_left = letter.map_or_else(|| segment.mailbox().leave(&message), |letter| letter.leave(&message));
    segment.ring();
    if !is_left {
        segment.metrics().lose(Lost::Unresolved, amount(call));
        segment.annex().count_dropped(Dropped::Undo, call.op.is_conditional().into());
    }
}

/// What a call does to a lock that ends with a process of this host. The number is the lock's tag.
#[derive(Clone, Copy)]
enum LockChange {
    None,
    Takes(u64),
    Releases(u64),
}

impl LockChange {
    /// Lists the lock before the call, because another host may ask about it before the reply is here.
    fn begin(store: &Store, call: &Call) -> Result<Self, Detour> {
        let list = store.listed_locks();
        let (old, ttl_ms) = match &call.op {
            Op::SetNx { ttl_ms, .. } => (None, *ttl_ms),
            Op::Cas { expected, ttl_ms, .. } => (expected.as_ref(), *ttl_ms),
            _ => return Ok(Self::None),
        };
        let is_own = |value: &&Bytes| Holder::parse(value).is_some_and(|holder| holder.is_of(store.origin()));
        match (old.filter(is_own).map(|old| ListedLocks::tag(&call.key, old)), call.op.written().filter(is_own)) {
            (None, None) => Ok(Self::None),
            (None, Some(new)) if list.add(&call.key, new, ttl_ms) => {
                store.segment().ring();
                Ok(Self::Takes(ListedLocks::tag(&call.key, new)))
            }
            (Some(tag), None) if list.contains(tag) => Ok(Self::Releases(tag)),
            _ => Err(Detour::Node),
        }
    }

    /// Updates the list after the call. Returns whether the lock has another holder.
    fn end(self, store: &Store, call: &Call, reply: Option<&Reply>) -> bool {
        let outcome = reply.map(|reply| &reply.outcome);
        match (self, outcome) {
            (Self::Takes(_), Some(Outcome::Done(true))) => {}
            (Self::Takes(tag), _) | (Self::Releases(tag), Some(Outcome::Done(_))) => {
                _ = store.listed_locks().remove(tag)
            }
            _ => {}
        }
        if matches!(self, Self::Takes(_))
            && reply.is_some_and(|reply| reply.degraded)
            && call.key.as_key().is_session_lock()
        {
            // The undo may miss a copy. The node deletes such a lock until an owner has answered.
            watch_lock(store.segment(), call.clone());
        }
        matches!((self, outcome), (Self::Takes(_), Some(Outcome::Done(false))))
    }
}
