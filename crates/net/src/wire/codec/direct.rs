//! Encodes and decodes direct calls and their replies.

use bytes::{BufMut, BytesMut};

use super::{decode_request, encode_call, kind, put_receipt, put_reply, receipt, reply};
use crate::wire::WireError;
use crate::wire::body::{Reader, put_incarnation, put_list, put_option};
use crate::wire::message::Confirmation::{Independent, OwnerAlone, Quorum, WithCaller};
use crate::wire::message::{Call, DirectCalls, DirectReplies, Keeps, Request};

pub(super) fn put_calls(out: &mut BytesMut, direct: &DirectCalls) {
    put_list(out, &direct.calls, |out, call| encode_call(0, call, out));
    out.put_u32_le(direct.within_ms);
    put_option(out, direct.reads_unless.as_ref(), put_incarnation);
    out.put_u8(direct.confirmation as u8);
}

pub(super) fn calls(r: &mut Reader) -> Result<DirectCalls, WireError> {
    let calls = r.list_up_to(DirectCalls::CALLS_MAX, 1, call)?;
    let (within_ms, reads_unless) = (r.u32()?, r.option(Reader::incarnation)?);
    let confirmation = one_of(r, &[OwnerAlone, Quorum, WithCaller, Independent])?;
    let mut conditional = calls.iter().filter(|call| call.op.is_conditional());
    let is_valid = if confirmation == Independent { conditional.all(Call::is_fill) } else { conditional.count() <= 1 };
    if calls.is_empty() || !is_valid {
        return Err(r.invalid("list of calls"));
    }
    Ok(DirectCalls { calls, within_ms, reads_unless, confirmation })
}

fn call(r: &mut Reader) -> Result<Call, WireError> {
    let frame = r.frame()?;
    let is_direct = matches!(
        frame.kind,
        kind::SET
            | kind::SET_OVER
            | kind::DEL
            | kind::EXPIRE
            | kind::GET
            | kind::SET_NX
            | kind::CAS
            | kind::APPEND
            | kind::APPEND_AS
            | kind::INCR_WITHIN
    );
    match is_direct.then(|| decode_request(frame)) {
        Some(Ok((0, Request::Call(call)))) => Ok(call),
        _ => Err(r.invalid("direct call")),
    }
}

pub(super) fn put_replies(out: &mut BytesMut, direct: &DirectReplies) {
    put_list(out, &direct.replies, |out, (reply, keeps)| {
        put_reply(out, reply);
        out.put_u8(*keeps as u8);
    });
    put_option(out, direct.to_witness.as_ref(), put_receipt);
    put_option(out, direct.second_witness.as_ref(), |out, origin| out.put_u64_le(*origin));
}

pub(super) fn replies(r: &mut Reader) -> Result<DirectReplies, WireError> {
    let one = |r: &mut Reader| Ok((reply(r)?, one_of(r, &[Keeps::Whole, Keeps::Placeholder, Keeps::Nothing])?));
    Ok(DirectReplies {
        replies: r.list_up_to(DirectCalls::CALLS_MAX, 1, one)?,
        to_witness: r.option(receipt)?,
        second_witness: r.option(Reader::u64)?,
    })
}

pub(super) fn one_of<T: Copy>(r: &mut Reader, all: &[T]) -> Result<T, WireError> {
    all.get(usize::from(r.u8()?)).copied().ok_or_else(|| r.invalid("flag"))
}
