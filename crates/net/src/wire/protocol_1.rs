//! Turns messages into those of protocol 1, for a peer of release 0.1.0 or 0.2.0.
//!
//! Protocol 2 adds the kinds of keys, a full host's request to evict, the stamp of an evicted tombstone, provisional
//! announcements, and the version in the write of a session. A message without these has the same bytes in both.
//! So the decoder needs no version.

use std::borrow::Cow;

use kv_store::record::KeyState;
use kv_store::store::Op;

use super::message::{Batch, HandoffResult, Reply, Request, Response};

/// The first protocol with kinds.
const KINDS_SINCE: u16 = 2;

fn drop_kinds(copies: &mut [KeyState]) {
    copies.iter_mut().for_each(|copy| copy.state.kind = None);
}

/// `request` as a peer of this protocol version understands it.
pub fn request_for(version: u16, request: &Request) -> Cow<'_, Request> {
    if version >= KINDS_SINCE {
        return Cow::Borrowed(request);
    }
    let mut request = request.clone();
    match &mut request {
        // Such a peer applies no bounded increment. Its pong is no reply to a call, so the call is refused.
        Request::Call(call) | Request::Undo(_, call) if matches!(call.op, Op::IncrWithin { .. }) => {
            request = Request::Ping
        }
        Request::Call(call) | Request::Undo(_, call) => {
            call.op.drop_allowance();
            if let Op::Set { over, .. } = &mut call.op {
                *over = None;
            }
            if let Op::Incr { kind, .. } | Op::Set { kind, .. } | Op::SetNx { kind, .. } | Op::Cas { kind, .. } =
                &mut call.op
            {
                *kind = None;
            }
        }
        Request::Replicate(Batch { copies, .. }) | Request::Handoff(copies) | Request::Offer(copies) => {
            drop_kinds(copies);
        }
        Request::Announce { provisional, .. } => *provisional = false,
        Request::Receipt(receipt) => receipt.kind = None,
        _ => {}
    }
    Cow::Owned(request)
}

/// `response` as a peer of this protocol version understands it.
pub fn response_for(version: u16, response: &Response) -> Cow<'_, Response> {
    if version >= KINDS_SINCE {
        return Cow::Borrowed(response);
    }
    let mut response = response.clone();
    match &mut response {
        Response::Reply(Reply { state: Some(state), .. }) => state.kind = None,
        Response::Acked { shortage, .. } => *shortage = None,
        Response::WasConnected { forgotten_delete, .. } => *forgotten_delete = 0,
        Response::Page { copies, .. } => drop_kinds(copies),
        Response::Shares(results) => {
            for result in results {
                if let HandoffResult::Merged(state) | HandoffResult::Ended(Some(state)) = result {
                    state.kind = None;
                }
            }
        }
        _ => {}
    }
    Cow::Owned(response)
}
