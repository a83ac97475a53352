//! Encodes messages as frames and decodes them.
//!
//! Encoding always succeeds; the sender checks the frame against the cap. Decoding accepts only bytes that encoding can
//! produce: every count is checked against the remaining bytes, and no byte may be left over. Slots, terms, positions
//! and TTLs are checked against their ranges, so that the node can index and add them.

use bytes::{BufMut, BytesMut};
use kv_store::error::Cause;
use kv_store::error::NoReply::{NotApplied, Unknown};
use kv_store::kind::Kind;
use kv_store::ratelimit::{Decision, Hit, LIMIT_MAX, Policy, RULES_MAX, Rule, WINDOW_MS_MAX};
use kv_store::record::{KeyBuf, Limited, RequestId, Stamp, Watermarks, WriteId};
use kv_store::segment::table::SLOTS;
use kv_store::store::{Expected, Fold, Op, Outcome, Shortage};

use super::WireError;
use super::body::{
    COPY_LEN_MIN, KEY_LEN_MIN, Reader, put_blob, put_copy, put_incarnation, put_key, put_list, put_option, put_state,
    put_text, put_ttl, put_ttl_and_kind,
};
use super::frame::{Frame, HEADER_LEN, decode_frame, encode_frame, fill_in_length};
use super::message::{
    AppliedIds, Batch, Call, Finding, HandoffResult, Receipt, Reply, Request, Response, SlotRange, Standing,
    Unanswered, Wants,
};

mod direct;
mod takeover;

/// Most copies in a [`Request::Handoff`], and most results in its response. The smallest result
/// takes one byte on the wire but a hundred in memory.
pub const SHARES_MAX: usize = 65_536;

mod kind {
    pub const PING: u8 = 0x01;
    pub const INCR: u8 = 0x02;
    pub const SET: u8 = 0x03;
    pub const DEL: u8 = 0x04;
    pub const EXPIRE: u8 = 0x05;
    pub const GET: u8 = 0x06;
    pub const REPLICATE: u8 = 0x07;
    pub const SYNC: u8 = 0x08;
    pub const CLAIM: u8 = 0x09;
    pub const ANNOUNCE: u8 = 0x0a;
    pub const SHARE: u8 = 0x0b;
    pub const RESOLVE: u8 = 0x0c;
    pub const FLUSH: u8 = 0x0d;
    pub const SET_NX: u8 = 0x0e;
    pub const APPEND: u8 = 0x0f;
    pub const CAS: u8 = 0x10;
    pub const FETCH: u8 = 0x11;
    /// The same as [`SHARE`]. Release 0.4.0 sends it for diverged writes.
    pub const REPLAY: u8 = 0x12;
    pub const LIMIT: u8 = 0x13;
    pub const LIMIT_ALL: u8 = 0x14;
    /// The first range of requests. A new request extends it.
    #[cfg(test)]
    pub const REQUESTS: std::ops::RangeInclusive<u8> = PING..=LIMIT_ALL;

    /// Used only in the host's mailbox.
    pub const UNANSWERED: u8 = 0x70;

    pub const WAS_CONNECTED: u8 = 0x20;
    pub const DIGEST: u8 = 0x21;
    pub const OFFER: u8 = 0x22;
    // 0x48 is the fold of release 0.4.0. That release takes the answer to an unknown number for a refusal.
    pub const SEAL: u8 = 0x58;
    pub const RECEIPT: u8 = 0x23;
    pub const UNDO: u8 = 0x24;
    pub const LOCK_WANTED: u8 = 0x25;
    pub const ABANDON: u8 = 0x26;
    pub const RECONCILE: u8 = 0x27;
    pub const FORGET: u8 = 0x28;
    pub const INSPECT: u8 = 0x29;
    pub const DIRECT: u8 = 0x2a;
    pub const CONFIRM: u8 = 0x2b;
    pub const ALLOWANCE: u8 = 0x2c;
    pub const RECALL: u8 = 0x2d;
    pub const WITNESS: u8 = 0x2e;
    pub const INCR_WITHIN: u8 = 0x2f;
    pub const ANNOUNCE_PROVISIONAL: u8 = 0x30;
    pub const SET_OVER: u8 = 0x31;
    pub const APPEND_AS: u8 = 0x32;
    pub const CATCH_UP: u8 = 0x33;
    pub const CHECK: u8 = 0x34;
    pub const CALL_WITHIN: u8 = 0x35;
    pub const BEHIND: u8 = 0x36;
    pub const MEET: u8 = 0x37;

    pub const SURVEY: u8 = 0x50;
    pub const DIFFERENCES: u8 = 0x51;
    pub const PROLONG: u8 = 0x52;
    pub const RAISE: u8 = 0x53;
    pub const UNWITNESSED: u8 = 0x54;
    pub const COMPARE: u8 = 0x55;
    pub const SYNC_CELLS: u8 = 0x56;
    pub const UNCLAIM: u8 = 0x57;

    pub const PONG: u8 = 0x81;
    pub const REPLY: u8 = 0x82;
    pub const NOT_OWNER: u8 = 0x83;
    pub const VOIDED: u8 = 0x84;
    pub const ACKED: u8 = 0x85;
    pub const PAGE: u8 = 0x86;
    pub const CLAIMED: u8 = 0x87;
    pub const DONE: u8 = 0x88;
    pub const SHARES: u8 = 0x89;
    pub const RESULTS: u8 = 0x8a;
    pub const ANNOUNCED: u8 = 0x8b;
    pub const ERROR: u8 = 0x8f;
    pub const WAS_CONNECTED_REPLY: u8 = 0xa0;
    pub const INSPECTED: u8 = 0xa1;
    pub const DIRECT_REPLIES: u8 = 0xa2;
    pub const GRANTED: u8 = 0xa3;
    pub const CHECKED: u8 = 0xa4;
    pub const MET: u8 = 0xa5;
    pub const SURVEYED: u8 = 0xb0;
    pub const RAISED: u8 = 0xb1;
    pub const COMPARED: u8 = 0xb2;
}

/// Appends `request` as a frame.
pub fn encode_request(id: u64, request: &Request, out: &mut BytesMut) {
    match request {
        Request::Ping => encode_frame(kind::PING, id, out, |_| ()),
        Request::Call(call) => encode_call(id, call, out),
        Request::Replicate(batch) => encode_frame(kind::REPLICATE, id, out, |out| {
            out.put_u64_le(batch.position);
            out.put_u64_le(batch.after);
            put_list(out, &batch.copies, put_copy);
            put_list(out, &batch.applied, |out, applied| {
                out.put_u64_le(applied.stream);
                put_ids(out, &applied.ids);
            });
        }),
        Request::Sync { cursor, slots, owned, wants } => encode_frame(kind::SYNC, id, out, |out| {
            out.put_u64_le(*cursor);
            put_slots(out, slots);
            out.put_u8((*owned).into());
            put_wants(out, wants.as_ref());
        }),
        Request::Fetch { keys, older } => encode_frame(kind::FETCH, id, out, |out| {
            out.put_u8((*older).into());
            put_list(out, keys, put_key);
        }),
        Request::Claim { slots, synced_to } => encode_frame(kind::CLAIM, id, out, |out| {
            out.put_u64_le(*synced_to);
            put_slots(out, slots);
        }),
        Request::Announce { slots, term, provisional } => {
            let kind = if *provisional { kind::ANNOUNCE_PROVISIONAL } else { kind::ANNOUNCE };
            encode_frame(kind, id, out, |out| {
                put_slots(out, slots);
                out.put_u64_le(term.to_bits());
            })
        }
        Request::Survey { slots, first } => encode_frame(kind::SURVEY, id, out, |out| {
            put_slots(out, slots);
            out.put_u32_le(*first);
        }),
        Request::Differences(asked) => {
            encode_frame(kind::DIFFERENCES, id, out, |out| takeover::put_differences(out, asked))
        }
        Request::Compare(asked) => encode_frame(kind::COMPARE, id, out, |out| takeover::put_compare(out, asked)),
        Request::SyncCells { cursor, cells } => encode_frame(kind::SYNC_CELLS, id, out, |out| {
            out.put_u64_le(*cursor);
            takeover::put_cells(out, cells);
        }),
        Request::Unwitnessed { slots, left_ms } => encode_frame(kind::UNWITNESSED, id, out, |out| {
            put_slots(out, slots);
            out.put_u32_le(*left_ms);
        }),
        Request::Unclaim => encode_frame(kind::UNCLAIM, id, out, |_| ()),
        Request::Prolong => encode_frame(kind::PROLONG, id, out, |_| ()),
        Request::Raise { term, keys } => encode_frame(kind::RAISE, id, out, |out| {
            out.put_u64_le(term.to_bits());
            takeover::put_raised_keys(out, keys);
        }),
        Request::Handoff(copies) => encode_frame(kind::SHARE, id, out, |out| put_list(out, copies, put_copy)),
        Request::Resolve { stream, ids, of: (node_id, origin) } => encode_frame(kind::RESOLVE, id, out, |out| {
            out.put_u64_le(*stream);
            put_ids(out, ids);
            put_text(out, node_id);
            out.put_u64_le(*origin);
        }),
        Request::Meet(standing) => encode_frame(kind::MEET, id, out, |out| put_standing(out, standing)),
        Request::WasConnected => encode_frame(kind::WAS_CONNECTED, id, out, |_| ()),
        Request::Digest { small_max, slots } => encode_frame(kind::DIGEST, id, out, |out| {
            out.put_u32_le(*small_max);
            put_list(out, slots, |out, (slot, digest)| {
                out.put_u16_le(*slot);
                out.put_u64_le(*digest);
            });
        }),
        Request::Offer(copies) => encode_frame(kind::OFFER, id, out, |out| put_list(out, copies, put_copy)),
        Request::Seal(at, folds) => encode_frame(kind::SEAL, id, out, |out| {
            out.put_u64_le(at.to_bits());
            put_list(out, folds, |out, Fold { copy, marks }| {
                put_copy(out, copy);
                out.put_u32_le(marks.owner);
                out.put_u32_le(marks.detached);
            });
        }),
        Request::Flush { namespace } => encode_frame(kind::FLUSH, id, out, |out| put_blob(out, namespace)),
        Request::Receipt(receipt) => encode_frame(kind::RECEIPT, id, out, |out| put_receipt(out, receipt)),
        Request::Direct(direct) => encode_frame(kind::DIRECT, id, out, |out| direct::put_calls(out, direct)),
        Request::Witness(copies, term) => encode_frame(kind::WITNESS, id, out, |out| {
            put_list(out, copies, put_copy);
            out.put_u64_le(term.to_bits());
        }),
        Request::Confirm(key, term) => encode_frame(kind::CONFIRM, id, out, |out| {
            put_key(out, key);
            out.put_u64_le(term.to_bits());
        }),
        Request::Check { copies, is_late } => encode_frame(kind::CHECK, id, out, |out| {
            out.put_u8(u8::from(*is_late));
            put_list(out, copies, put_copy);
        }),
        Request::Behind => encode_frame(kind::BEHIND, id, out, |_| ()),
        Request::CatchUp => encode_frame(kind::CATCH_UP, id, out, |_| ()),
        Request::Allowance => encode_frame(kind::ALLOWANCE, id, out, |_| ()),
        Request::Recall(close) => encode_frame(kind::RECALL, id, out, |out| {
            put_option(out, close.as_ref(), |out, (key, ms)| {
                put_key(out, key);
                out.put_u64_le(*ms);
            });
        }),
        Request::Undo(request, call) => encode_frame(kind::UNDO, id, out, |out| {
            out.put_u64_le(request.stream);
            put_inner_call(out, request.id, call);
        }),
        Request::CallWithin(ms, call) => encode_frame(kind::CALL_WITHIN, id, out, |out| {
            out.put_u32_le(*ms);
            put_inner_call(out, 0, call);
        }),
        Request::LockWanted(key, value) => encode_frame(kind::LOCK_WANTED, id, out, |out| {
            put_key(out, key);
            put_blob(out, value);
        }),
        Request::Abandon(request) => encode_frame(kind::ABANDON, id, out, |out| put_request_id(out, *request)),
        Request::Reconcile(key) => encode_frame(kind::RECONCILE, id, out, |out| put_key(out, key)),
        Request::Inspect(origin, query) => encode_frame(kind::INSPECT, id, out, |out| {
            out.put_u64_le(*origin);
            put_blob(out, query);
        }),
        Request::Forget(node_ids) => {
            encode_frame(kind::FORGET, id, out, |out| put_list(out, node_ids, |out, node_id| put_text(out, node_id)))
        }
    }
}

/// Appends a PHP process's mailbox message for its node: a frame that names the called node, then the call's frame.
pub fn encode_unanswered(unanswered: &Unanswered, out: &mut BytesMut) {
    let Unanswered { call, of: (node_id, origin), stream, id, sent_ms, expected } = unanswered;
    encode_frame(kind::UNANSWERED, 0, out, |out| {
        put_text(out, node_id);
        for number in [origin, stream, sent_ms] {
            out.put_u64_le(*number);
        }
        put_option(out, expected.0.as_ref(), put_incarnation);
    });
    encode_call(*id, call, out);
}

/// Decodes the output of [`encode_unanswered`]; `None`: the bytes are malformed.
pub fn decode_unanswered(mut bytes: BytesMut) -> Option<Unanswered> {
    let cap = bytes.len();
    let (asked, sent) = (decode_frame(&mut bytes, cap).ok()??, decode_frame(&mut bytes, cap).ok()??);
    let mut r = Reader::new(asked);
    let of = (r.text().ok()?, r.u64().ok()?);
    let (stream, sent_ms) = (r.u64().ok()?, r.u64().ok()?);
    let expected = Expected(r.option(Reader::incarnation).ok()?);
    match decode_request(sent).ok()? {
        (id, Request::Call(call)) => Some(Unanswered { call, of, stream, id, sent_ms, expected }),
        _ => None,
    }
}

/// The stamp follows the other fields, and then the time of the call if that differs.
fn encode_call(id: u64, call: &Call, out: &mut BytesMut) {
    let start = out.len();
    encode_op(id, call, out);
    if call.stamp != Stamp::NONE {
        out.put_u64_le(call.stamp.to_bits());
        if call.made_at != call.stamp {
            out.put_u64_le(call.made_at.to_bits());
        }
        fill_in_length(out, start);
    }
}

fn encode_op(id: u64, Call { key, op, .. }: &Call, out: &mut BytesMut) {
    match op {
        Op::Incr { deltas, ttl_ms, kind } => encode_frame(kind::INCR, id, out, |out| {
            put_key(out, key);
            put_ttl_and_kind(out, *ttl_ms, *kind);
            put_list(out, deltas, |out, delta| out.put_i64_le(*delta));
        }),
        Op::Set { value, ttl_ms, kind, over } => {
            encode_frame(over.map_or(kind::SET, |_| kind::SET_OVER), id, out, |out| {
                put_key(out, key);
                put_ttl_and_kind(out, *ttl_ms, *kind);
                put_blob(out, value);
                over.iter().for_each(|over| put_incarnation(out, over));
            })
        }
        Op::SetNx { value, ttl_ms, kind } => encode_frame(kind::SET_NX, id, out, |out| {
            put_key(out, key);
            put_ttl_and_kind(out, *ttl_ms, *kind);
            put_blob(out, value);
        }),
        Op::IncrWithin { by, bounds, ttl_ms, kind } => encode_frame(kind::INCR_WITHIN, id, out, |out| {
            put_key(out, key);
            [by, bounds.start(), bounds.end()].into_iter().for_each(|number| out.put_i64_le(*number));
            put_ttl_and_kind(out, *ttl_ms, *kind);
        }),
        Op::Append { value, kind } => encode_frame(kind.map_or(kind::APPEND, |_| kind::APPEND_AS), id, out, |out| {
            put_key(out, key);
            kind.inspect(|kind| out.put_u8(*kind as u8));
            put_blob(out, value);
        }),
        Op::Cas { expected, new, ttl_ms, kind } => encode_frame(kind::CAS, id, out, |out| {
            put_key(out, key);
            put_ttl_and_kind(out, *ttl_ms, *kind);
            put_option(out, expected.as_deref(), put_blob);
            put_option(out, new.as_deref(), put_blob);
        }),
        Op::Limit { rule, hit } => encode_frame(kind::LIMIT, id, out, |out| {
            put_key(out, key);
            put_limit(out, rule, hit);
        }),
        Op::LimitAll(calls) => encode_frame(kind::LIMIT_ALL, id, out, |out| {
            put_key(out, key);
            put_list(out, calls, |out, Limited { key, rule, hit }| {
                put_key(out, key);
                put_limit(out, rule, hit);
            });
        }),
        Op::Del => encode_frame(kind::DEL, id, out, |out| put_key(out, key)),
        Op::Expire { ttl_ms } => encode_frame(kind::EXPIRE, id, out, |out| {
            put_key(out, key);
            put_ttl(out, *ttl_ms);
        }),
        Op::Get { bytes } => encode_frame(kind::GET, id, out, |out| {
            put_key(out, key);
            out.put_u8((*bytes).into());
        }),
    }
}

/// The request in `frame`, with its id. Byte values share the frame's buffer.
///
/// Errors: every [`WireError`] but those of frames. After [`WireError::UnknownType`] the connection can go on.
pub fn decode_request(frame: Frame) -> Result<(u64, Request), WireError> {
    let (kind, id) = (frame.kind, frame.id);
    let mut reader = Reader::new(frame);
    let r = &mut reader;
    let mut request = match kind {
        kind::PING => Request::Ping,
        kind::INCR => call(r.key()?, {
            let (ttl_ms, kind) = r.ttl_and_kind()?;
            let deltas = r.list(8, Reader::i64)?;
            if deltas.is_empty() {
                return Err(r.invalid("list of deltas"));
            }
            Op::Incr { deltas, ttl_ms, kind }
        }),
        kind::SET => call(r.key()?, {
            let (ttl_ms, kind) = r.ttl_and_kind()?;
            Op::Set { value: r.blob()?, ttl_ms, kind, over: None }
        }),
        kind::SET_OVER => call(r.key()?, {
            let (ttl_ms, kind) = r.ttl_and_kind()?;
            Op::Set { value: r.blob()?, ttl_ms, kind, over: Some(r.incarnation()?) }
        }),
        kind::SET_NX => call(r.key()?, {
            let (ttl_ms, kind) = r.ttl_and_kind()?;
            Op::SetNx { value: r.blob()?, ttl_ms, kind }
        }),
        kind::INCR_WITHIN => call(r.key()?, {
            let by = r.i64()?;
            let bounds = r.i64()?..=r.i64()?;
            let (ttl_ms, kind) = r.ttl_and_kind()?;
            Op::IncrWithin { by, bounds, ttl_ms, kind }
        }),
        kind::APPEND => call(r.key()?, Op::Append { value: r.blob()?, kind: None }),
        kind::APPEND_AS => call(r.key()?, {
            let kind = Kind::from_code(r.u8()?).ok_or_else(|| r.invalid("kind"))?;
            Op::Append { value: r.blob()?, kind: Some(kind) }
        }),
        kind::CAS => call(r.key()?, {
            let (ttl_ms, kind) = r.ttl_and_kind()?;
            Op::Cas { expected: r.option(Reader::blob)?, new: r.option(Reader::blob)?, ttl_ms, kind }
        }),
        kind::LIMIT => call(r.key()?, {
            let (rule, hit) = limit(r)?;
            Op::Limit { rule, hit }
        }),
        kind::LIMIT_ALL => call(
            r.key()?,
            Op::LimitAll(r.list_up_to(RULES_MAX, KEY_LEN_MIN + LIMIT_LEN, |r| {
                let key = r.key()?;
                let (rule, hit) = limit(r)?;
                Ok(Limited { key, rule, hit })
            })?),
        ),
        kind::DEL => call(r.key()?, Op::Del),
        kind::EXPIRE => call(r.key()?, Op::Expire { ttl_ms: r.option(Reader::ttl)? }),
        kind::GET => call(r.key()?, Op::Get { bytes: r.flag()? }),
        kind::REPLICATE => Request::Replicate(Batch {
            position: r.position()?,
            // It is only compared. `u64::MAX` forces a pull.
            after: r.u64()?,
            copies: r.list(COPY_LEN_MIN, Reader::copy)?,
            applied: r.list(12, |r| Ok(AppliedIds { stream: r.u64()?, ids: ids(r)? }))?,
        }),
        kind::SYNC => Request::Sync { cursor: r.u64()?, slots: slots(r)?, owned: r.flag()?, wants: wants(r)? },
        kind::FETCH => Request::Fetch { older: r.flag()?, keys: r.list(KEY_LEN_MIN, Reader::key)? },
        kind::CLAIM => {
            let synced_to = r.position()?;
            Request::Claim { slots: slots(r)?, synced_to }
        }
        kind::SURVEY => Request::Survey { slots: slots(r)?, first: takeover::cell(r)? },
        kind::DIFFERENCES => Request::Differences(takeover::differences(r)?),
        kind::COMPARE => Request::Compare(takeover::compare(r)?),
        kind::SYNC_CELLS => Request::SyncCells { cursor: r.u64()?, cells: takeover::cells(r)? },
        kind::UNWITNESSED => Request::Unwitnessed { slots: slots(r)?, left_ms: r.u32()? },
        kind::PROLONG => Request::Prolong,
        kind::UNCLAIM => Request::Unclaim,
        kind::RAISE => Request::Raise { term: r.term()?, keys: takeover::raised_keys(r)? },
        kind::ANNOUNCE => Request::Announce { slots: slots(r)?, term: r.term()?, provisional: false },
        kind::ANNOUNCE_PROVISIONAL => Request::Announce { slots: slots(r)?, term: r.term()?, provisional: true },
        kind::SHARE | kind::REPLAY => Request::Handoff(r.list_up_to(SHARES_MAX, COPY_LEN_MIN, Reader::copy)?),
        kind::RESOLVE => Request::Resolve { stream: r.u64()?, ids: ids(r)?, of: (r.text()?, r.u64()?) },
        kind::MEET => Request::Meet(standing(r)?),
        kind::WAS_CONNECTED => Request::WasConnected,
        kind::DIGEST => Request::Digest { small_max: r.u32()?, slots: r.list_up_to(SLOTS, 10, slot_digest)? },
        kind::OFFER => Request::Offer(r.list(COPY_LEN_MIN, Reader::copy)?),
        kind::SEAL => {
            let fold = |r: &mut Reader| {
                Ok(Fold { copy: r.copy()?, marks: Watermarks { owner: r.u32()?, detached: r.u32()? } })
            };
            Request::Seal(r.stamp()?, r.list(COPY_LEN_MIN, fold)?)
        }
        kind::FLUSH => Request::Flush { namespace: r.blob()? },
        kind::RECEIPT => Request::Receipt(receipt(r)?),
        kind::DIRECT => Request::Direct(direct::calls(r)?),
        kind::WITNESS => Request::Witness(r.list(COPY_LEN_MIN, Reader::copy)?, r.term()?),
        kind::CONFIRM => Request::Confirm(r.key()?, r.term()?),
        kind::CHECK => Request::Check { is_late: r.flag()?, copies: r.list(COPY_LEN_MIN, Reader::copy)? },
        kind::BEHIND => Request::Behind,
        kind::CATCH_UP => Request::CatchUp,
        kind::ALLOWANCE => Request::Allowance,
        kind::RECALL => Request::Recall(r.option(|r| Ok((r.key()?, r.ttl()?)))?),
        kind::UNDO => undo(r)?,
        kind::CALL_WITHIN => call_within(r)?,
        kind::LOCK_WANTED => Request::LockWanted(r.key()?, r.blob()?),
        kind::ABANDON => Request::Abandon(request_id(r)?),
        kind::RECONCILE => Request::Reconcile(r.key()?),
        kind::INSPECT => Request::Inspect(r.u64()?, r.blob()?),
        kind::FORGET => Request::Forget(r.list(2, Reader::text)?),
        kind => return Err(WireError::UnknownType(kind)),
    };
    if let Request::Call(call) = &mut request
        && r.left() >= size_of::<Stamp>()
    {
        call.stamp = r.stamp()?;
        let made_at = (r.left() != 0).then(|| r.stamp()).transpose()?;
        if call.stamp == Stamp::NONE || made_at == Some(call.stamp) {
            return Err(r.invalid("stamp"));
        }
        call.made_at = made_at.unwrap_or(call.stamp);
    }
    reader.end()?;
    Ok((id, request))
}

/// Appends `response` as a frame.
pub fn encode_response(id: u64, response: &Response, out: &mut BytesMut) {
    match response {
        Response::Pong { vouches } => encode_frame(kind::PONG, id, out, |out| out.put_u8((*vouches).into())),
        Response::Reply(reply) => encode_frame(kind::REPLY, id, out, |out| put_reply(out, reply)),
        Response::Direct(direct) => encode_frame(kind::DIRECT_REPLIES, id, out, |out| direct::put_replies(out, direct)),
        Response::Checked(findings) => encode_frame(kind::CHECKED, id, out, |out| {
            put_list(out, findings, |out, finding| out.put_u8(*finding as u8));
        }),
        Response::Granted { hosts, lost_ago_ms } => encode_frame(kind::GRANTED, id, out, |out| {
            out.put_u16_le(*hosts);
            put_option(out, lost_ago_ms.as_ref(), |out, ms| out.put_u64_le(*ms));
        }),
        Response::NotOwner { owner, term } => encode_frame(kind::NOT_OWNER, id, out, |out| {
            put_option(out, owner.as_deref(), put_text);
            out.put_u64_le(term.to_bits());
        }),
        Response::Voided => encode_frame(kind::VOIDED, id, out, |_| ()),
        Response::Acked { position, full, vouches, shortage } => encode_frame(kind::ACKED, id, out, |out| {
            out.put_u64_le(*position);
            put_list(out, full, |out, place| out.put_u32_le(*place));
            out.put_u8(u8::from(*vouches) | u8::from(shortage.is_some()) << 1);
            if let Some(Shortage { kind, bytes }) = shortage {
                out.put_u8(*kind as u8);
                out.put_u32_le(*bytes);
            }
        }),
        Response::Page { copies, next } => encode_frame(kind::PAGE, id, out, |out| {
            put_list(out, copies, put_copy);
            put_option(out, *next, |out, next| out.put_u64_le(next));
        }),
        Response::Claimed { term, released, owners } => encode_frame(kind::CLAIMED, id, out, |out| {
            out.put_u64_le(term.to_bits());
            put_slots(out, released);
            put_list(out, owners, |out, owner| put_text(out, owner));
        }),
        Response::Compared(page) => encode_frame(kind::COMPARED, id, out, |out| takeover::put_compared(out, page)),
        Response::Surveyed(page) => encode_frame(kind::SURVEYED, id, out, |out| takeover::put_survey_page(out, page)),
        Response::Raised { differing } => encode_frame(kind::RAISED, id, out, |out| {
            put_list(out, differing, |out, index| out.put_u32_le(*index));
        }),
        Response::Announced { contested } => {
            encode_frame(kind::ANNOUNCED, id, out, |out| put_slots(out, contested));
        }
        Response::Done => encode_frame(kind::DONE, id, out, |_| ()),
        Response::Shares(shares) => {
            encode_frame(kind::SHARES, id, out, |out| put_list(out, shares, put_handoff_result));
        }
        Response::Results { results, left, kept_from } => encode_frame(kind::RESULTS, id, out, |out| {
            out.put_u8(u8::from(*left) | u8::from(*kept_from != Stamp::NONE) << 1);
            if *kept_from != Stamp::NONE {
                out.put_u64_le(kept_from.to_bits());
            }
            put_list(out, results, |out, result| {
                out.put_u8(match result {
                    Ok(()) => 0,
                    Err(NotApplied(_)) => 1,
                    Err(Unknown(_)) => 2,
                });
            });
        }),
        Response::WasConnected { connected, forgotten_delete } => {
            encode_frame(kind::WAS_CONNECTED_REPLY, id, out, |out| {
                out.put_u8(u8::from(*connected) | u8::from(*forgotten_delete != Stamp::NONE) << 1);
                if *forgotten_delete != Stamp::NONE {
                    out.put_u64_le(forgotten_delete.to_bits());
                }
            })
        }
        Response::Met(standing) => encode_frame(kind::MET, id, out, |out| put_standing(out, standing)),
        Response::Inspected(answer) => encode_frame(kind::INSPECTED, id, out, |out| put_blob(out, answer)),
        Response::Error(text) => encode_frame(kind::ERROR, id, out, |out| put_text(out, text)),
    }
}

/// The response in `frame`, with the id of its request. Byte values share the frame's buffer.
///
/// Errors: every [`WireError`] but those of frames.
pub fn decode_response(frame: Frame) -> Result<(u64, Response), WireError> {
    let (kind, id) = (frame.kind, frame.id);
    let mut reader = Reader::new(frame);
    let r = &mut reader;
    let response = match kind {
        kind::PONG => Response::Pong { vouches: r.flag()? },
        kind::REPLY => Response::Reply(reply(r)?),
        kind::DIRECT_REPLIES => Response::Direct(direct::replies(r)?),
        kind::CHECKED => Response::Checked(r.list(1, |r| direct::one_of(r, &Finding::ALL))?),
        kind::GRANTED => Response::Granted { hosts: r.u16()?, lost_ago_ms: r.option(Reader::u64)? },
        kind::NOT_OWNER => Response::NotOwner { owner: r.option(Reader::text)?, term: r.term()? },
        kind::VOIDED => Response::Voided,
        kind::ACKED => acked(r)?,
        kind::PAGE => Response::Page { copies: r.list(COPY_LEN_MIN, Reader::copy)?, next: r.option(Reader::u64)? },
        kind::CLAIMED => Response::Claimed { term: r.term()?, released: slots(r)?, owners: r.list(2, Reader::text)? },
        kind::COMPARED => Response::Compared(takeover::compared(r)?),
        kind::SURVEYED => Response::Surveyed(takeover::survey_page(r)?),
        kind::RAISED => Response::Raised { differing: r.list(4, Reader::u32)? },
        kind::ANNOUNCED => Response::Announced { contested: slots(r)? },
        kind::DONE => Response::Done,
        kind::SHARES => Response::Shares(r.list_up_to(SHARES_MAX, 1, handoff_result)?),
        kind::RESULTS => {
            let flags = Some(r.u8()?).filter(|flags| *flags < 4).ok_or_else(|| r.invalid("flag"))?;
            let (left, kept_from) = (flags & 1 != 0, if flags & 2 != 0 { r.stamp()? } else { Stamp::NONE });
            if flags & 2 != 0 && kept_from == Stamp::NONE {
                return Err(r.invalid("stamp"));
            }
            let results = r.list(1, |r| match r.u8()? {
                0 => Ok(Ok(())),
                1 => Ok(Err(NotApplied(Cause::Rejected))),
                2 => Ok(Err(Unknown(Cause::Forgotten))),
                _ => Err(r.invalid("call result")),
            })?;
            Response::Results { results, left, kept_from }
        }
        kind::MET => Response::Met(standing(r)?),
        kind::WAS_CONNECTED_REPLY => was_connected(r)?,
        kind::INSPECTED => Response::Inspected(r.blob()?),
        kind::ERROR => Response::Error(r.text()?),
        kind => return Err(WireError::UnknownType(kind)),
    };
    reader.end()?;
    Ok((id, response))
}

fn call(key: KeyBuf, op: Op) -> Request {
    Request::Call(Call::new(key, op))
}

fn put_reply(out: &mut BytesMut, reply: &Reply) {
    put_outcome(out, &reply.outcome);
    put_option(out, reply.state.as_ref(), put_state);
    out.put_u8(reply.degraded.into());
}

fn reply(r: &mut Reader) -> Result<Reply, WireError> {
    Ok(Reply { outcome: outcome(r)?, state: r.option(Reader::state)?, degraded: r.flag()? })
}

fn put_receipt(out: &mut BytesMut, receipt: &Receipt) {
    put_request_id(out, receipt.request);
    for write in [receipt.before, receipt.after] {
        put_incarnation(out, &write.incarnation);
        out.put_u64_le(write.deleted_at.to_bits());
    }
    put_ttl_and_kind(out, receipt.ttl_ms, receipt.kind);
}

fn receipt(r: &mut Reader) -> Result<Receipt, WireError> {
    let (request, before, after) = (request_id(r)?, write_id(r)?, write_id(r)?);
    let (ttl_ms, kind) = r.ttl_and_kind()?;
    Ok(Receipt { request, before, after, ttl_ms, kind })
}

fn put_request_id(out: &mut BytesMut, request: RequestId) {
    out.put_u64_le(request.stream);
    out.put_u64_le(request.id);
}

fn request_id(r: &mut Reader) -> Result<RequestId, WireError> {
    Ok(RequestId { stream: r.u64()?, id: r.u64()? })
}

fn write_id(r: &mut Reader) -> Result<WriteId, WireError> {
    Ok(WriteId { incarnation: r.incarnation()?, deleted_at: r.stamp()? })
}

fn put_inner_call(out: &mut BytesMut, id: u64, call: &Call) {
    let start = out.len();
    out.put_u32_le(0);
    encode_call(id, call, out);
    fill_in_length(out, start);
}

/// Reads the frame of a call that is a part of another request. Error: the bytes are anything else.
fn inner_call(r: &mut Reader) -> Result<(u64, Call), WireError> {
    let len = r.u32()? as usize;
    let frame = r.frame()?;
    // Requests that hold further frames would recurse without a limit.
    if len != HEADER_LEN + frame.body.len() || [kind::UNDO, kind::CALL_WITHIN, kind::DIRECT].contains(&frame.kind) {
        return Err(r.invalid("call"));
    }
    match decode_request(frame) {
        Ok((id, Request::Call(call))) => Ok((id, call)),
        _ => Err(r.invalid("call")),
    }
}

fn call_within(r: &mut Reader) -> Result<Request, WireError> {
    let ms = r.u32()?;
    match inner_call(r)? {
        (0, call) => Ok(Request::CallWithin(ms, call)),
        _ => Err(r.invalid("call")),
    }
}

/// Reads an undo request: a stream, then the frame of the original call.
fn undo(r: &mut Reader) -> Result<Request, WireError> {
    let stream = r.u64()?;
    match inner_call(r)? {
        (id, call) if call.op.is_conditional() => Ok(Request::Undo(RequestId { stream, id }, call)),
        _ => Err(r.invalid("call to undo")),
    }
}

/// Reads an acknowledgement. One byte says whether the receiver vouches (bit 0), and whether a shortage follows (bit 1).
fn acked(r: &mut Reader) -> Result<Response, WireError> {
    let (position, full, flags) = (r.position()?, r.list(4, Reader::u32)?, r.u8()?);
    let shortage = match flags >> 1 {
        0 => None,
        1 => Some(Shortage { kind: Kind::from_code(r.u8()?).ok_or_else(|| r.invalid("kind"))?, bytes: r.u32()? }),
        _ => return Err(r.invalid("flag")),
    };
    Ok(Response::Acked { position, full, vouches: flags & 1 != 0, shortage })
}

fn put_standing(out: &mut BytesMut, it: &Standing) {
    it.stamps().iter().for_each(|stamp| out.put_u64_le(stamp.to_bits()));
    out.put_u64_le(it.floor.to_bits());
    out.put_u64_le(it.identity);
    out.put_u64_le(it.monotonic_ms);
    out.put_u64_le(it.cluster_time);
    out.put_u32_le(it.timeline);
    [it.is_following, it.is_behind, it.has_keys, it.had_all_keys, it.has_failed_over, it.is_merging]
        .iter()
        .for_each(|flag| out.put_u8((*flag).into()));
}

fn standing(r: &mut Reader) -> Result<Standing, WireError> {
    Ok(Standing {
        now: r.stamp()?,
        aged_to: r.stamp()?,
        followed: r.stamp()?,
        saved: r.stamp()?,
        stopped: r.stamp()?,
        horizon: r.stamp()?,
        missed: r.stamp()?,
        floor: r.term()?,
        identity: r.u64()?,
        monotonic_ms: r.u64()?,
        cluster_time: r.u64()?,
        timeline: r.u32()?,
        is_following: r.flag()?,
        is_behind: r.flag()?,
        has_keys: r.flag()?,
        had_all_keys: r.flag()?,
        has_failed_over: r.flag()?,
        is_merging: r.flag()?,
    })
}

fn was_connected(r: &mut Reader) -> Result<Response, WireError> {
    let flags = r.u8()?;
    let forgotten_delete = match flags >> 1 {
        0 => Stamp::NONE,
        1 => Some(r.stamp()?).filter(|stamp| *stamp != Stamp::NONE).ok_or_else(|| r.invalid("stamp"))?,
        _ => return Err(r.invalid("flag")),
    };
    Ok(Response::WasConnected { connected: flags & 1 != 0, forgotten_delete })
}

fn slot_digest(r: &mut Reader) -> Result<(u16, u64), WireError> {
    Ok((Some(r.u16()?).filter(|slot| usize::from(*slot) < SLOTS).ok_or_else(|| r.invalid("slot"))?, r.u64()?))
}

fn put_ids(out: &mut BytesMut, ids: &[u64]) {
    put_list(out, ids, |out, id| out.put_u64_le(*id));
}

fn ids(r: &mut Reader) -> Result<Vec<u64>, WireError> {
    r.list(8, Reader::u64)
}

/// A host's slots are thousands of ranges, so they are written and read as one block.
fn put_slots(out: &mut BytesMut, slots: &[SlotRange]) {
    let encode = |range: &SlotRange| (u32::from(range.first) | u32::from(range.count) << 16).to_le_bytes();
    out.put_u32_le(slots.len() as u32);
    out.put_slice(Vec::from_iter(slots.iter().map(encode)).as_flattened());
}

/// Reads ranges of existing slots. Together they are no longer than all slots, so that listing them takes little memory.
fn slots(r: &mut Reader) -> Result<Vec<SlotRange>, WireError> {
    let count = r.u32()? as usize;
    let block = r.take(count.saturating_mul(4))?;
    let decode =
        |&bytes| SlotRange { first: u32::from_le_bytes(bytes) as u16, count: (u32::from_le_bytes(bytes) >> 16) as u16 };
    let ranges = block.as_chunks().0.iter().map(decode);
    let exists = |range: SlotRange| range.count != 0 && usize::from(range.first) + usize::from(range.count) <= SLOTS;
    let total: usize = ranges.clone().map(|range| usize::from(range.count)).sum();
    if total <= SLOTS && ranges.clone().all(exists) { Ok(ranges.collect()) } else { Err(r.invalid("slot range")) }
}

fn put_wants(out: &mut BytesMut, wants: Option<&Wants>) {
    match wants {
        None => out.put_u8(0),
        Some(Wants::All) => out.put_u8(1),
        Some(Wants::Slots(slots)) => {
            out.put_u8(2);
            put_slots(out, slots);
        }
    }
}

fn wants(r: &mut Reader) -> Result<Option<Wants>, WireError> {
    match r.u8()? {
        0 => Ok(None),
        1 => Ok(Some(Wants::All)),
        2 => Ok(Some(Wants::Slots(slots(r)?))),
        _ => Err(r.invalid("wants")),
    }
}

/// Bytes of a rule and a hit.
const LIMIT_LEN: usize = 1 + 8 + 8 + 8 + 1;

fn put_limit(out: &mut BytesMut, rule: &Rule, hit: &Hit) {
    out.put_u8(rule.policy as u8);
    out.put_u64_le(rule.limit);
    out.put_u64_le(rule.window_ms);
    out.put_i64_le(hit.cost);
    out.put_u8(hit.counts.into());
}

fn limit(r: &mut Reader) -> Result<(Rule, Hit), WireError> {
    let policy = Policy::from_code(r.u8()?).ok_or_else(|| r.invalid("policy"))?;
    let rule = Rule { policy, limit: r.u64()?, window_ms: r.u64()? };
    let fits = (1..=LIMIT_MAX).contains(&rule.limit) && (1..=WINDOW_MS_MAX).contains(&rule.window_ms);
    if !fits {
        return Err(r.invalid("rate limit"));
    }
    Ok((rule, Hit { cost: r.i64()?, counts: r.flag()? }))
}

fn put_outcome(out: &mut BytesMut, outcome: &Outcome) {
    match outcome {
        Outcome::Values(values) => {
            out.put_u8(0);
            put_list(out, values, |out, value| match value {
                Ok(value) => {
                    out.put_u8(0);
                    out.put_i64_le(*value);
                }
                Err(refusal) => {
                    out.put_u8(1);
                    out.put_u8(refusal.code());
                }
            });
        }
        Outcome::Done(done) => {
            out.put_u8(1);
            out.put_u8((*done).into());
        }
        Outcome::Decided(decision) => {
            out.put_u8(3);
            put_decision(out, decision);
        }
        Outcome::DecidedAll(decisions) => {
            out.put_u8(4);
            put_list(out, decisions, put_decision);
        }
        Outcome::Refused(refusal) => {
            out.put_u8(2);
            out.put_u8(refusal.code());
        }
    }
}

fn outcome(r: &mut Reader) -> Result<Outcome, WireError> {
    match r.u8()? {
        0 => Ok(Outcome::Values(r.list(2, |r| {
            Ok(match r.flag()? {
                false => Ok(r.i64()?),
                true => Err(r.refusal()?),
            })
        })?)),
        1 => Ok(Outcome::Done(r.flag()?)),
        2 => Ok(Outcome::Refused(r.refusal()?)),
        3 => Ok(Outcome::Decided(decision(r)?)),
        4 => Ok(Outcome::DecidedAll(r.list_up_to(RULES_MAX, 25, decision)?)),
        _ => Err(r.invalid("outcome")),
    }
}

fn put_decision(out: &mut BytesMut, Decision { allowed, remaining, reset_ms, retry_ms }: &Decision) {
    out.put_u8((*allowed).into());
    [remaining, reset_ms, retry_ms].into_iter().for_each(|number| out.put_u64_le(*number));
}

fn decision(r: &mut Reader) -> Result<Decision, WireError> {
    Ok(Decision { allowed: r.flag()?, remaining: r.u64()?, reset_ms: r.u64()?, retry_ms: r.u64()? })
}

fn put_handoff_result(out: &mut BytesMut, handoff_result: &HandoffResult) {
    match handoff_result {
        HandoffResult::Merged(state) => {
            out.put_u8(0);
            put_state(out, state);
        }
        HandoffResult::Ended(state) => {
            out.put_u8(1);
            put_option(out, state.as_ref(), put_state);
        }
        HandoffResult::NotOwner => out.put_u8(2),
        HandoffResult::Full => out.put_u8(3),
    }
}

fn handoff_result(r: &mut Reader) -> Result<HandoffResult, WireError> {
    match r.u8()? {
        0 => Ok(HandoffResult::Merged(r.state()?)),
        1 => Ok(HandoffResult::Ended(r.option(Reader::state)?)),
        2 => Ok(HandoffResult::NotOwner),
        3 => Ok(HandoffResult::Full),
        _ => Err(r.invalid("handoff result")),
    }
}

#[cfg(test)]
mod tests;
