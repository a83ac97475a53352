//! Encodes messages as frames and decodes them. [`tables`](super::tables) explains the rows.
//!
//! Encoding always succeeds; the sender checks the frame against the cap. Decoding accepts only bytes that encoding can
//! produce: every count is checked against the remaining bytes, and no byte may be left over. Slots, terms, positions
//! and TTLs are checked against their ranges, so that the node can index and add them.

use bytes::BytesMut;
use kv_store::ratelimit::RULES_MAX;
use kv_store::record::{KeyBuf, RequestId, Stamp};
use kv_store::store::{Expected, Op};

use super::WireError;
use super::body::{Decoded, Field, Reader, Variants};
use super::frame::{Frame, HEADER_LEN, decode_frame, encode_frame, fill_in_length};
use super::message::{Call, Request, Response, Unanswered};

mod direct;
mod parts;

use parts::{
    flag_and_option, flag_and_stamp, optional, read_by_slot, read_cell, read_position, read_ttl, ttl_and_kind, up_to,
};

/// Most copies in a [`Request::Handoff`], and most results in its response. The smallest result
/// takes one byte on the wire but a hundred in memory.
const SHARES_MAX: usize = 65_536;

/// The type of a frame that is used only in the host's mailbox.
const UNANSWERED: u8 = 0x70;

// Operations and the other requests share one range of tags.
variants! {
    Op {
        0x02 => Incr { deltas, ttl_ms, kind }: (ttl_ms, kind) as ttl_and_kind, deltas = read_deltas;
        0x03 => Set { value, ttl_ms, kind, over: None }: (ttl_ms, kind) as ttl_and_kind, value;
        0x04 => Del {};
        0x05 => Expire { ttl_ms }: ttl_ms = optional(read_ttl);
        0x06 => Get { bytes }: bytes;
        0x0e => SetNx { value, ttl_ms, kind }: (ttl_ms, kind) as ttl_and_kind, value;
        0x0f => Append { value, kind: None }: value;
        0x10 => Cas { expected, new, ttl_ms, kind }: (ttl_ms, kind) as ttl_and_kind, expected, new;
        0x13 => Limit { rule, hit }: rule, hit;
        0x14 => LimitAll(calls): calls = up_to(RULES_MAX);
        0x2f => IncrWithin { by, bounds, ttl_ms, kind }: by, bounds, (ttl_ms, kind) as ttl_and_kind;
        0x31 => Set { value, ttl_ms, kind, over: Some(over) }: (ttl_ms, kind) as ttl_and_kind, value, over;
        0x32 => Append { value, kind: Some(kind) }: kind, value;
    }
}

variants! {
    Request {
        0x01 => Ping {};
        0x07 => Replicate(batch): batch;
        0x08 => Sync { cursor, slots, owned, wants }: cursor, slots, owned, wants;
        0x09 => Claim { slots, synced_to }: synced_to = read_position, slots;
        0x0a => Announce { slots, term, provisional: false }: slots, term;
        // Release 0.4.0 sends the second tag for diverged writes.
        0x0b | 0x12 => Handoff(copies): copies = up_to(SHARES_MAX);
        0x0c => Resolve { stream, ids, of }: stream, ids, of;
        0x0d => Flush { namespace }: namespace;
        0x11 => Fetch { keys, older }: older, keys;

        0x20 => WasConnected {};
        0x21 => Digest { small_max, slots }: small_max, slots = read_by_slot;
        0x22 => Offer(copies): copies;
        0x23 => Receipt(receipt): receipt;
        0x24 => Undo(RequestId { stream, id }, call): stream, (id, call) as inner_call = read_call_to_undo;
        0x25 => LockWanted(key, value): key, value;
        0x26 => Abandon(request): request;
        0x27 => Reconcile(key): key;
        0x28 => Forget(node_ids): node_ids;
        0x29 => Inspect(origin, query): origin, query;
        0x2a => Direct(direct): direct = direct::read_direct;
        0x2b => Confirm(key, term): key, term;
        0x2c => Allowance {};
        0x2d => Recall(close): close = optional(read_key_and_ttl);
        0x2e => Witness(copies, term): copies, term;
        0x30 => Announce { slots, term, provisional: true }: slots, term;
        0x33 => CatchUp {};
        0x34 => Check { copies, is_late }: is_late, copies;
        0x35 => CallWithin(ms, call): ms, call as call_within;
        0x36 => Behind {};
        0x37 => Meet(standing): standing;

        // 0x48 is the fold of release 0.4.0. That release takes the answer to an unknown tag for a refusal.
        0x50 => Survey { slots, first }: slots, first = read_cell;
        0x51 => Differences(asked): asked;
        0x52 => Prolong {};
        0x53 => Raise { term, keys }: term, keys;
        0x54 => Unwitnessed { slots, left_ms }: slots, left_ms;
        0x55 => Compare(asked): asked;
        0x56 => SyncCells { cursor, cells }: cursor, cells = read_by_slot;
        0x57 => Unclaim {};
        0x58 => Seal(at, folds): at, folds;

        _ => Call;
    }
}

variants! {
    Response {
        0x81 => Pong { vouches }: vouches;
        0x82 => Reply(reply): reply;
        0x83 => NotOwner { owner, term }: owner, term;
        0x84 => Voided {};
        0x85 => Acked { position, full, vouches, shortage }:
            position = read_position, full, (vouches, shortage) as flag_and_option;
        0x86 => Page { copies, next }: copies, next;
        0x87 => Claimed { term, released, owners, has_dropped: false }: term, released, owners;
        0x88 => Done {};
        0x89 => Shares(results): results = up_to(SHARES_MAX);
        0x8a => Results { results, left, kept_from }: (left, kept_from) as flag_and_stamp, results;
        0x8b => Announced { contested }: contested;
        0x8f => Error(text): text;

        0xa0 => WasConnected { connected, forgotten_delete }: (connected, forgotten_delete) as flag_and_stamp;
        0xa1 => Inspected(answer): answer;
        0xa2 => Direct(direct): direct;
        0xa3 => Granted { hosts, lost_ago_ms }: hosts, lost_ago_ms;
        0xa4 => Checked(findings): findings;
        0xa5 => Met(standing): standing;

        0xb0 => Surveyed(page): page;
        0xb1 => Raised { differing }: differing;
        0xb2 => Compared(page): page;
        0xb3 => Claimed { term, released, owners, has_dropped: true }: term, released, owners;
    }
}

/// A call has the tag of its operation. The key precedes the operation's fields. The stamp follows them if there is
/// one, and then the time of the call if that differs.
impl Variants for Call {
    const TAGS: &[u8] = Op::TAGS;

    fn tag(&self) -> u8 {
        self.op.tag()
    }

    fn write_fields(&self, out: &mut BytesMut) {
        self.key.write(out);
        self.op.write_fields(out);
        if self.stamp != Stamp::NONE {
            self.stamp.write(out);
            if self.made_at != self.stamp {
                self.made_at.write(out);
            }
        }
    }

    fn read_fields(tag: u8, r: &mut Reader) -> Decoded<Self> {
        let mut call = Self::new(r.read()?, Op::read_fields(tag, r)?);
        if r.left().len() >= Stamp::LEN_MIN {
            call.stamp = r.read()?;
            let made_at = (!r.left().is_empty()).then(|| r.read()).transpose()?;
            r.check(call.stamp != Stamp::NONE && made_at != Some(call.stamp), "stamp")?;
            call.made_at = made_at.unwrap_or(call.stamp);
        }
        Ok(call)
    }
}

fn encode(id: u64, message: &impl Variants, out: &mut BytesMut) {
    encode_frame(message.tag(), id, out, |out| message.write_fields(out));
}

fn decode<M: Variants>(frame: Frame) -> Decoded<(u64, M)> {
    let Frame { kind, id, .. } = frame;
    let mut r = Reader::new(frame);
    let message = M::read_fields(kind, &mut r)?;
    r.end()?;
    Ok((id, message))
}

/// Appends `request` as a frame.
pub fn encode_request(id: u64, request: &Request, out: &mut BytesMut) {
    encode(id, request, out);
}

/// The request in `frame`, with its id. Byte values share the frame's buffer.
///
/// Errors: every [`WireError`] but those of frames. After [`WireError::UnknownType`] the connection can go on.
pub fn decode_request(frame: Frame) -> Result<(u64, Request), WireError> {
    decode(frame)
}

/// Appends `response` as a frame.
pub fn encode_response(id: u64, response: &Response, out: &mut BytesMut) {
    encode(id, response, out);
}

/// The response in `frame`, with the id of its request. Byte values share the frame's buffer.
///
/// Errors: every [`WireError`] but those of frames.
pub fn decode_response(frame: Frame) -> Result<(u64, Response), WireError> {
    decode(frame)
}

/// Appends a PHP process's mailbox message for its node: a frame that names the called node, then the call's frame.
pub fn encode_unanswered(unanswered: &Unanswered, out: &mut BytesMut) {
    let Unanswered { call, of, stream, id, sent_ms, expected } = unanswered;
    encode_frame(UNANSWERED, 0, out, |out| {
        of.write(out);
        stream.write(out);
        sent_ms.write(out);
        expected.0.write(out);
    });
    encode(*id, call, out);
}

/// Decodes the output of [`encode_unanswered`]; `None`: the bytes are malformed.
pub fn decode_unanswered(mut bytes: BytesMut) -> Option<Unanswered> {
    let cap = bytes.len();
    let mut r = Reader::new(decode_frame(&mut bytes, cap).ok()??);
    let of = r.read().ok()?;
    let stream = r.read().ok()?;
    let sent_ms = r.read().ok()?;
    let expected = Expected(r.read().ok()?);
    let (id, call) = decode(decode_frame(&mut bytes, cap).ok()??).ok()?;
    Some(Unanswered { call, of, stream, id, sent_ms, expected })
}

fn read_deltas(r: &mut Reader) -> Decoded<Vec<i64>> {
    let deltas: Vec<i64> = r.read()?;
    r.check(!deltas.is_empty(), "list of deltas")?;
    Ok(deltas)
}

fn read_key_and_ttl(r: &mut Reader) -> Decoded<(KeyBuf, u64)> {
    Ok((r.read()?, read_ttl(r)?))
}

/// Reads an inner call that is conditional, with its original id.
fn read_call_to_undo(r: &mut Reader) -> Decoded<(u64, Call)> {
    let (id, call) = inner_call::read(r)?;
    r.check(call.op.is_conditional(), "call to undo")?;
    Ok((id, call))
}

/// A call that is a part of another request: a length, and the call's frame. A call holds no further frames, so the
/// decoder cannot recurse.
mod inner_call {
    use super::{BytesMut, Call, Decoded, Field, HEADER_LEN, Reader, decode, encode, fill_in_length};

    pub fn write((id, call): (&u64, &Call), out: &mut BytesMut) {
        let start = out.len();
        0_u32.write(out);
        encode(*id, call, out);
        fill_in_length(out, start);
    }

    pub fn read(r: &mut Reader) -> Decoded<(u64, Call)> {
        let len = u32::read(r)? as usize;
        let frame = r.frame()?;
        r.check(len == HEADER_LEN + frame.body.len(), "call")?;
        decode(frame).map_err(|_| r.invalid("call"))
    }
}

/// An inner call with the id 0.
mod call_within {
    use super::{BytesMut, Call, Decoded, Reader, inner_call};

    pub fn write(call: &Call, out: &mut BytesMut) {
        inner_call::write((&0, call), out);
    }

    pub fn read(r: &mut Reader) -> Decoded<Call> {
        let (id, call) = inner_call::read(r)?;
        r.check(id == 0, "call")?;
        Ok(call)
    }
}

#[cfg(test)]
mod tests;
