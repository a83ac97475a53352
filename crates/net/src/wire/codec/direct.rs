//! Encodes and decodes direct calls and their replies.

use bytes::BytesMut;
use kv_store::store::Op;

use super::parts::up_to;
use super::{decode, encode};
use crate::wire::WireError;
use crate::wire::body::{Decoded, Field, Reader, Variants};
use crate::wire::message::{Call, Confirmation, DirectCalls, DirectReplies, Keeps};

structs! {
    DirectReplies { replies = up_to(DirectCalls::CALLS_MAX), to_witness, second_witness }
    DirectCalls { calls = up_to(DirectCalls::CALLS_MAX), within_ms, reads_unless, confirmation }
}

variants! {
    Confirmation as "flag" {
        0 => OwnerAlone {};
        1 => Quorum {};
        2 => WithCaller {};
        3 => Independent {};
    }
}

variants! {
    Keeps as "flag" {
        0 => Whole {};
        1 => Placeholder {};
        2 => Nothing {};
    }
}

/// Reads direct calls, and checks that they may share a request.
pub fn read_direct(r: &mut Reader) -> Decoded<DirectCalls> {
    let direct = DirectCalls::read(r)?;
    let mut conditional = direct.calls.iter().filter(|call| call.op.is_conditional());
    let is_valid = if direct.are_independent() { conditional.all(Call::is_fill) } else { conditional.count() <= 1 };
    r.check(is_valid && !direct.calls.is_empty(), "list of calls")?;
    Ok(direct)
}

/// A direct call is a frame with the id 0.
impl Field for Call {
    fn write(&self, out: &mut BytesMut) {
        encode(0, self, out);
    }

    fn read(r: &mut Reader) -> Decoded<Self> {
        match decode::<Self>(r.frame()?) {
            Ok((0, call)) if may_be_direct(&call.op) => Ok(call),
            _ => Err(r.invalid("direct call")),
        }
    }
}

fn may_be_direct(op: &Op) -> bool {
    match op {
        Op::Set { .. } | Op::Del | Op::Expire { .. } | Op::Get { .. } => true,
        Op::SetNx { .. } | Op::Cas { .. } | Op::Append { .. } | Op::IncrWithin { .. } => true,
        Op::Incr { .. } | Op::Limit { .. } | Op::LimitAll(_) => false,
    }
}
