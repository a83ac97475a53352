//! Turns messages into those of an earlier protocol.
//!
//! Protocol 2 adds the kinds of keys, a full host's request to evict, the stamp of an evicted tombstone, provisional
//! announcements, and the version in the write of a session. Protocol 3 adds kept values and markers, a kind for
//! an append and a bounded increment, and independent direct calls.
//! A message without these has the same bytes in all. So the decoder needs no version.

use std::borrow::Cow;

use kv_store::kind::{Kind, MARKER_LEN_MAX};
use kv_store::record::{Stamp, State};
use kv_store::store::Op;

use super::hello::PROTOCOL;
use super::message::{Batch, Call, Confirmation, HandoffResult, Reply, Request, Response};

/// The kind that a peer has for a value of `len` bytes.
fn kind_for(version: u16, kind: Option<Kind>, len: usize) -> Option<Kind> {
    match kind.filter(|_| version >= 2)? {
        // As locks these would fill its memory.
        Kind::LooseMarker => None,
        Kind::Marker if len > MARKER_LEN_MAX => None,
        Kind::Keep | Kind::Marker => Some(Kind::Lock),
        kind => Some(kind),
    }
}

fn fit_state(version: u16, state: &mut State) {
    state.kind = kind_for(version, state.kind, state.byte_len().unwrap_or(0) as usize);
}

fn fit_op(version: u16, op: &mut Op) {
    let len = op.written().map_or(0, |value| value.len());
    match op {
        Op::Append { kind, .. } | Op::IncrWithin { kind, .. } => *kind = None,
        Op::Incr { kind, .. } | Op::Set { kind, .. } | Op::SetNx { kind, .. } | Op::Cas { kind, .. } => {
            *kind = kind_for(version, *kind, len);
        }
        _ => {}
    }
    if version < 2 {
        op.drop_allowance();
        if let Op::Set { over, .. } = op {
            *over = None;
        }
    }
}

/// `request` as a peer of this protocol version understands it.
pub fn request_for(version: u16, request: &Request) -> Cow<'_, Request> {
    if version >= PROTOCOL {
        return Cow::Borrowed(request);
    }
    let mut request = match request.clone() {
        Request::CallWithin(_, call) => Request::Call(call),
        request => request,
    };
    match &mut request {
        // Such a peer applies no bounded increment. Its pong is no reply to a call, so the call is refused.
        Request::Call(call) | Request::Undo(_, call) if version < 2 && matches!(call.op, Op::IncrWithin { .. }) => {
            request = Request::Ping
        }
        Request::Behind | Request::CatchUp | Request::Check { .. } => request = Request::Ping,
        Request::Call(call) | Request::Undo(_, call) => fit_op(version, &mut call.op),
        // The caller then makes each call by itself.
        Request::Direct(direct) if direct.are_independent() && direct.calls.iter().any(Call::is_fill) => {
            request = Request::Ping
        }
        Request::Direct(direct) => {
            // Such a peer stops at the first `false`, and the caller sends the rest again.
            if direct.are_independent() {
                direct.confirmation = Confirmation::WithCaller;
            }
            direct.calls.iter_mut().for_each(|call| fit_op(version, &mut call.op));
        }
        Request::Replicate(Batch { copies, .. })
        | Request::Handoff(copies)
        | Request::Offer(copies)
        | Request::Witness(copies, _) => {
            copies.iter_mut().for_each(|copy| fit_state(version, &mut copy.state));
        }
        Request::Survey { .. } | Request::Differences(_) | Request::Prolong | Request::Raise { .. } => {
            request = Request::Ping
        }
        Request::Announce { provisional, .. } if version < 2 => *provisional = false,
        Request::Fold { .. } | Request::Unwitnessed { .. } => request = Request::Ping,
        Request::Receipt(receipt) => receipt.kind = kind_for(version, receipt.kind, 0),
        _ => {}
    }
    Cow::Owned(request)
}

/// `response` as a peer of this protocol version understands it.
pub fn response_for(version: u16, response: &Response) -> Cow<'_, Response> {
    if version >= PROTOCOL {
        return Cow::Borrowed(response);
    }
    let mut response = response.clone();
    match &mut response {
        Response::Reply(Reply { state: Some(state), .. }) => fit_state(version, state),
        Response::Direct(direct) => {
            let states = direct.replies.iter_mut().filter_map(|(reply, _)| reply.state.as_mut());
            states.for_each(|state| fit_state(version, state));
            direct.to_witness.iter_mut().for_each(|receipt| receipt.kind = kind_for(version, receipt.kind, 0));
        }
        Response::Acked { shortage, .. } => {
            *shortage = shortage.filter(|it| kind_for(version, Some(it.kind), 0) == Some(it.kind));
        }
        Response::WasConnected { forgotten_delete, .. } if version < 2 => *forgotten_delete = Stamp::NONE,
        Response::Page { copies, .. } => copies.iter_mut().for_each(|copy| fit_state(version, &mut copy.state)),
        Response::Shares(results) => {
            for result in results {
                if let HandoffResult::Merged(state) | HandoffResult::Ended(Some(state)) = result {
                    fit_state(version, state);
                }
            }
        }
        _ => {}
    }
    Cow::Owned(response)
}
