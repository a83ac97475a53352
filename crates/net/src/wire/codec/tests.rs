//! Tests the codec: round trips, pinned bytes and malformed input.

use bytes::Bytes;
use kv_store::error::NoReply::{NotApplied, Unknown};
use kv_store::error::{Cause, Refusal};
use kv_store::kind::Kind;
use kv_store::placement::SLOTS;
use kv_store::ratelimit::{Decision, Hit, LIMIT_MAX, Policy, Rule, WINDOW_MS_MAX};
use kv_store::record::{
    Body, Diverged, Incarnation, KeyState, Limited, Name, Row, Series, Share, Shares, Stamp, State, Term, Watermarks,
    WriteId,
};
use kv_store::store::{CELLS_PER_SLOT, Cell, Expected, Fold, Mark, Outcome, Shortage};
use proptest::collection::vec;
use proptest::option;
use proptest::prelude::*;

use super::super::frame::{HEADER_LEN, decode_frame};
use super::parts::NUMBER_END;
use super::*;
use crate::wire::message::{
    AppliedIds, Batch, Compare, ComparedPage, Confirmation, Differences, DirectCalls, DirectReplies, Finding,
    HandoffResult, Keeps, RaisedKey, Receipt, Reply, SlotRange, Standing, SurveyPage, Wants,
};

/// The types of the frames that the tests name.
mod kind {
    /// The first range of requests.
    pub const REQUESTS: std::ops::RangeInclusive<u8> = 0x01..=0x14;
    pub const EXPIRE: u8 = 0x05;
    pub const GET: u8 = 0x06;
    pub const REPLICATE: u8 = 0x07;
    pub const SYNC: u8 = 0x08;
    pub const CLAIM: u8 = 0x09;
    pub const SHARE: u8 = 0x0b;
    pub const RESOLVE: u8 = 0x0c;
    pub const FETCH: u8 = 0x11;
    pub const REPLAY: u8 = 0x12;
    pub const WAS_CONNECTED: u8 = 0x20;
    pub const MEET: u8 = 0x37;
    pub const SURVEY: u8 = 0x50;
    pub const UNCLAIM: u8 = 0x57;
    pub const SEAL: u8 = 0x58;
    pub const PAGE: u8 = 0x86;
    pub const SHARES: u8 = 0x89;
    pub const RESULTS: u8 = 0x8a;
    pub const ERROR: u8 = 0x8f;
    pub const WAS_CONNECTED_REPLY: u8 = 0xa0;
    pub const MET: u8 = 0xa5;
    pub const SURVEYED: u8 = 0xb0;
    pub const CLAIMED_AFTER_DROP: u8 = 0xb3;
}

const COPY_LEN_MIN: usize = KeyState::LEN_MIN;

const FINDINGS: [Finding; 6] =
    [Finding::Has, Finding::HasPart, Finding::Ended, Finding::Lacks, Finding::AskOwner, Finding::NoOwner];

fn call(key: KeyBuf, op: Op) -> Request {
    Request::Call(Call::new(key, op))
}

/// The second range of request types.
const FURTHER: std::ops::RangeInclusive<u8> = kind::WAS_CONNECTED..=kind::MEET;
const RESPONSES: std::ops::RangeInclusive<u8> = 0x81..=0x8b;
const OF_TAKEOVER: std::ops::RangeInclusive<u8> = kind::SURVEY..=kind::UNCLAIM;

fn is_request(kind: u8) -> bool {
    let ranges = [kind::REQUESTS, FURTHER, OF_TAKEOVER, kind::SEAL..=kind::SEAL];
    ranges.iter().any(|range| range.contains(&kind))
}

fn arb_bytes(max: usize) -> impl Strategy<Value = Bytes> {
    vec(any::<u8>(), 0..max).prop_map(Bytes::from)
}

fn arb_standing() -> impl Strategy<Value = Standing> {
    any::<([u64; 7], [u32; 2], [u64; 3], [bool; 6])>().prop_map(
        |(stamps, [floor, timeline], [identity, monotonic_ms, cluster_time], flags)| {
            let [now, aged_to, followed, saved, stopped, horizon, missed] = stamps.map(Stamp::from_bits);
            let [is_following, is_behind, has_keys, had_all_keys, has_failed_over, is_merging] = flags;
            Standing {
                now,
                monotonic_ms,
                aged_to,
                timeline,
                cluster_time,
                followed,
                saved,
                stopped,
                horizon,
                missed,
                floor: Term::from_bits(floor.into()),
                identity,
                is_following,
                is_behind,
                has_keys,
                had_all_keys,
                has_failed_over,
                is_merging,
            }
        },
    )
}

fn arb_key() -> impl Strategy<Value = KeyBuf> {
    (vec(any::<u8>(), 0..=64), vec(any::<u8>(), 1..60)).prop_map(|(namespace, name)| {
        let parts = [&namespace[..], &name[..]].concat();
        KeyBuf::from_parts(&parts, namespace.len()).unwrap()
    })
}

fn arb_incarnation() -> impl Strategy<Value = Incarnation> {
    any::<(u64, u64)>().prop_map(|(stamp, origin)| Incarnation { stamp: Stamp::from_bits(stamp), origin })
}

fn arb_shares() -> impl Strategy<Value = Shares> {
    (vec(any::<[u64; 5]>().prop_map(Row::from_words), 0..8), arb_incarnation())
        .prop_map(|(rows, current)| Shares::from_rows(&rows, current))
}

fn arb_term() -> impl Strategy<Value = Term> {
    arb_number().prop_map(Term::from_bits)
}

fn arb_stamp() -> impl Strategy<Value = Stamp> {
    any::<u64>().prop_map(Stamp::from_bits)
}

/// A position or a TTL.
fn arb_number() -> impl Strategy<Value = u64> {
    0..NUMBER_END
}

fn arb_kind() -> impl Strategy<Value = Kind> {
    proptest::sample::select(&Kind::ALL[..])
}

fn arb_ttl_and_kind() -> impl Strategy<Value = (Option<u64>, Option<Kind>)> {
    (option::of(arb_number()), option::of(arb_kind()))
}

fn arb_state() -> impl Strategy<Value = State> {
    let body = prop_oneof![
        arb_shares().prop_map(Body::Counter),
        arb_bytes(40).prop_map(Body::Bytes),
        arb_shares().prop_map(Body::Tombstone),
        any::<u32>().prop_map(|len| Body::Placeholder { len }),
    ];
    let series = (arb_stamp(), any::<(u32, bool, bool)>()).prop_map(|(first, (later, follows_gap, is_undo))| Series {
        first,
        later,
        follows_gap,
        is_undo,
    });
    let diverged =
        option::of((arb_stamp(), any::<(i64, bool)>(), option::of(series)).prop_map(|(at, (amount, sets), series)| {
            Diverged { at, amount, sets, series: series.unwrap_or_default() }
        }));
    (arb_term(), arb_stamp(), arb_incarnation(), arb_ttl_and_kind(), diverged, body).prop_map(
        |(term, stamp, incarnation, (ttl_ms, kind), diverged, body)| State {
            term,
            stamp,
            incarnation,
            ttl_ms,
            diverged,
            body,
            kind,
        },
    )
}

fn arb_copies() -> impl Strategy<Value = Vec<KeyState>> {
    vec((arb_key(), arb_state()).prop_map(|(key, state)| KeyState { key, state }), 0..4)
}

fn arb_limit() -> impl Strategy<Value = (Rule, Hit)> {
    (0_u8..3, 1..=LIMIT_MAX, 1..=WINDOW_MS_MAX, any::<i64>(), any::<bool>()).prop_map(
        |(policy, limit, window_ms, cost, counts)| {
            let policy = Policy::from_code(policy).unwrap();
            (Rule { limit, window_ms, policy }, Hit { cost, counts })
        },
    )
}

fn arb_decision() -> impl Strategy<Value = Decision> {
    any::<(bool, u64, u64, u64)>().prop_map(|(allowed, remaining, reset_ms, retry_ms)| Decision {
        allowed,
        remaining,
        reset_ms,
        retry_ms,
    })
}

fn arb_refusal() -> impl Strategy<Value = Refusal> {
    (0_u8..8).prop_map(|code| Refusal::from_code(code).unwrap())
}

fn arb_slots() -> impl Strategy<Value = Vec<SlotRange>> {
    vec((0_u16..12_288, 1_u16..=4_096).prop_map(|(first, count)| SlotRange { first, count }), 0..5)
}

fn arb_op() -> impl Strategy<Value = Op> {
    prop_oneof![
        (vec(any::<i64>(), 1..6), arb_ttl_and_kind()).prop_map(|(deltas, (ttl_ms, kind))| Op::Incr {
            deltas,
            ttl_ms,
            kind
        }),
        (arb_bytes(60), arb_ttl_and_kind(), proptest::option::of(arb_incarnation()))
            .prop_map(|(value, (ttl_ms, kind), over)| Op::Set { value, ttl_ms, kind, over }),
        (arb_bytes(60), arb_ttl_and_kind()).prop_map(|(value, (ttl_ms, kind))| Op::SetNx { value, ttl_ms, kind }),
        (arb_bytes(60), option::of(arb_kind())).prop_map(|(value, kind)| Op::Append { value, kind }),
        (any::<[i64; 3]>(), arb_ttl_and_kind()).prop_map(|([by, min, max], (ttl_ms, kind))| Op::IncrWithin {
            by,
            bounds: min..=max,
            ttl_ms,
            kind
        }),
        (option::of(arb_bytes(60)), option::of(arb_bytes(60)), arb_ttl_and_kind())
            .prop_map(|(expected, new, (ttl_ms, kind))| Op::Cas { expected, new, ttl_ms, kind }),
        arb_limit().prop_map(|(rule, hit)| Op::Limit { rule, hit }),
        vec((arb_key(), arb_limit()).prop_map(|(key, (rule, hit))| Limited { key, rule, hit }), 0..4)
            .prop_map(Op::LimitAll),
        Just(Op::Del),
        option::of(arb_number()).prop_map(|ttl_ms| Op::Expire { ttl_ms }),
        any::<bool>().prop_map(|bytes| Op::Get { bytes }),
    ]
}

fn arb_direct_calls() -> impl Strategy<Value = DirectCalls> {
    let op = arb_op()
        .prop_map(|op| if matches!(op, Op::Incr { .. } | Op::Limit { .. } | Op::LimitAll(_)) { Op::Del } else { op });
    (arb_key(), op, 1..=2_usize, any::<u32>(), proptest::option::of(arb_incarnation()), 0..4_usize).prop_map(
        |(key, op, count, within_ms, reads_unless, mode)| {
            use Confirmation::{Independent, OwnerAlone, Quorum, WithCaller};
            let confirmation = [OwnerAlone, Quorum, WithCaller, Independent][mode];
            let fill = Op::SetNx { value: "x".into(), ttl_ms: None, kind: Some(Kind::Cache) };
            let has_fills = confirmation == Independent && op.is_conditional();
            let ops = if has_fills { [fill.clone(), fill] } else { [op, Op::Expire { ttl_ms: None }] };
            let calls = ops.map(|op| Call::new(key.clone(), op))[..count].to_vec();
            DirectCalls { calls, within_ms, reads_unless, confirmation }
        },
    )
}

fn arb_direct_replies() -> impl Strategy<Value = DirectReplies> {
    (arb_state(), 0..3_usize, any::<bool>()).prop_map(|(state, count, is_witness)| {
        let (request, write) = (RequestId { stream: state.stamp.to_bits(), id: 1 }, state.write_id());
        let receipt =
            Receipt { request, before: WriteId::default(), after: write, ttl_ms: state.ttl_ms, kind: state.kind };
        let reply = Reply { outcome: Outcome::Done(true), state: Some(state), degraded: false };
        let keeps = [Keeps::Whole, Keeps::Placeholder, Keeps::Nothing][count - usize::from(is_witness && count != 0)];
        DirectReplies {
            replies: vec![(reply, keeps); count],
            to_witness: is_witness.then_some(receipt),
            second_witness: is_witness.then_some(count as u64),
        }
    })
}

fn arb_mark() -> impl Strategy<Value = Mark> {
    vec(any::<u32>(), Mark::LEN).prop_map(|revisions| Mark(revisions.try_into().unwrap()))
}

fn arb_cell() -> impl Strategy<Value = u32> {
    0..(SLOTS * CELLS_PER_SLOT) as u32
}

fn arb_takeover_request() -> impl Strategy<Value = Request> {
    let raised = (arb_key(), any::<u64>(), any::<bool>()).prop_map(|(key, fingerprint, is_whole)| RaisedKey {
        key,
        fingerprint,
        is_whole,
    });
    prop_oneof![
        (arb_slots(), arb_cell()).prop_map(|(slots, first)| Request::Survey { slots, first }),
        (any::<u64>(), arb_mark(), vec((0..SLOTS as u16, any::<u16>()), 0..4))
            .prop_map(|(cursor, mark, cells)| Request::Differences(Differences { cursor, mark, cells })),
        (any::<Option<u64>>(), arb_cell(), option::of(arb_slots().prop_map(Wants::Slots)))
            .prop_map(|(entries, first, wants)| Request::Compare(Compare { entries, first, wants })),
        (any::<u64>(), vec((0..SLOTS as u16, any::<u16>()), 0..4))
            .prop_map(|(cursor, cells)| Request::SyncCells { cursor, cells }),
        Just(Request::Prolong),
        Just(Request::Unclaim),
        any::<u32>()
            .prop_map(|left_ms| Request::Unwitnessed { slots: vec![SlotRange { first: 7, count: 2 }], left_ms }),
        (arb_term(), vec(raised, 0..4)).prop_map(|(term, keys)| Request::Raise { term, keys }),
    ]
}

fn arb_request() -> impl Strategy<Value = Request> {
    let wants = prop_oneof![Just(Wants::All), arb_slots().prop_map(Wants::Slots)];
    let applied = (any::<u64>(), vec(any::<u64>(), 0..5)).prop_map(|(stream, ids)| AppliedIds { stream, ids });
    prop_oneof![
        Just(Request::Ping),
        (arb_key(), arb_op()).prop_map(|(key, op)| call(key, op)),
        (arb_number(), any::<u64>(), arb_copies(), vec(applied, 0..3)).prop_map(
            |(position, after, copies, applied)| Request::Replicate(Batch { position, after, copies, applied })
        ),
        (any::<u64>(), arb_slots(), any::<bool>(), option::of(wants))
            .prop_map(|(cursor, slots, owned, wants)| Request::Sync { cursor, slots, owned, wants }),
        (vec(arb_key(), 0..4), any::<bool>()).prop_map(|(keys, older)| Request::Fetch { keys, older }),
        (arb_slots(), arb_number()).prop_map(|(slots, synced_to)| Request::Claim { slots, synced_to }),
        (arb_slots(), arb_term(), any::<bool>()).prop_map(|(slots, term, provisional)| Request::Announce {
            slots,
            term,
            provisional
        }),
        arb_takeover_request(),
        arb_copies().prop_map(Request::Handoff),
        (any::<u64>(), vec(any::<u64>(), 0..5), (".{0,20}", any::<u64>()))
            .prop_map(|(stream, ids, of)| Request::Resolve { stream, ids, of }),
        arb_bytes(64).prop_map(|namespace| Request::Flush { namespace }),
        prop_oneof![Just(Request::WasConnected), arb_standing().prop_map(Request::Meet)],
        (any::<u32>(), vec((0_u16..16_384, any::<u64>()), 0..5))
            .prop_map(|(small_max, slots)| Request::Digest { small_max, slots }),
        arb_copies().prop_map(Request::Offer),
        (arb_copies(), any::<(u64, u32, u32)>()).prop_map(|(copies, (at, owner, detached))| {
            let fold = |copy| Fold { copy, marks: Watermarks { owner, detached } };
            Request::Seal(Stamp::from_bits(at), copies.into_iter().map(fold).collect())
        }),
        (arb_copies(), arb_term()).prop_map(|(copies, term)| Request::Witness(copies, term)),
        (any::<[u64; 8]>(), arb_ttl_and_kind()).prop_map(|(n, (ttl_ms, kind))| {
            let write = |n: &[u64]| WriteId {
                incarnation: Incarnation { stamp: Stamp::from_bits(n[0]), origin: n[1] },
                deleted_at: Stamp::from_bits(n[2]),
            };
            let request = RequestId { stream: n[0], id: n[1] };
            Request::Receipt(Receipt { request, before: write(&n[2..]), after: write(&n[5..]), ttl_ms, kind })
        }),
        (any::<(u64, u64)>(), arb_key(), any::<Vec<u8>>()).prop_map(|((stream, id), key, value)| {
            Request::Undo(RequestId { stream, id }, Call::new(key, Op::Append { value: value.into(), kind: None }))
        }),
        (arb_key(), any::<Vec<u8>>()).prop_map(|(key, value)| Request::LockWanted(key, value.into())),
        any::<(u64, u64)>().prop_map(|(stream, id)| Request::Abandon(RequestId { stream, id })),
        arb_key().prop_map(Request::Reconcile),
        (any::<u32>(), arb_key(), arb_stamp()).prop_map(|(ms, key, stamp)| Request::CallWithin(
            ms,
            Call {
                key,
                op: Op::Del,
                stamp,
                made_at: if stamp == Stamp::NONE { stamp } else { stamp.plus_ms(u64::from(ms % 2)) }
            }
        )),
        vec("[a-z:0-9]{1,20}", 0..4).prop_map(Request::Forget),
        (any::<u64>(), arb_bytes(40)).prop_map(|(origin, query)| Request::Inspect(origin, query)),
        arb_direct_calls().prop_map(Request::Direct),
        (arb_key(), arb_term()).prop_map(|(key, term)| Request::Confirm(key, term)),
        Just(Request::Allowance),
        Just(Request::Behind),
        Just(Request::CatchUp),
        (arb_copies(), any::<bool>()).prop_map(|(copies, is_late)| Request::Check { copies, is_late }),
        proptest::option::of((arb_key(), arb_number())).prop_map(Request::Recall),
    ]
}

fn arb_response() -> impl Strategy<Value = Response> {
    let value = prop_oneof![any::<i64>().prop_map(Ok), arb_refusal().prop_map(Err)];
    let outcome = prop_oneof![
        vec(value, 0..5).prop_map(Outcome::Values),
        any::<bool>().prop_map(Outcome::Done),
        arb_decision().prop_map(Outcome::Decided),
        vec(arb_decision(), 0..4).prop_map(Outcome::DecidedAll),
        arb_refusal().prop_map(Outcome::Refused),
    ];
    let handoff_result = prop_oneof![
        arb_state().prop_map(HandoffResult::Merged),
        option::of(arb_state()).prop_map(HandoffResult::Ended),
        Just(HandoffResult::NotOwner),
        Just(HandoffResult::Full),
    ];
    let result =
        prop_oneof![Just(Ok(())), Just(Err(NotApplied(Cause::Rejected))), Just(Err(Unknown(Cause::Forgotten)))];
    prop_oneof![
        any::<bool>().prop_map(|vouches| Response::Pong { vouches }),
        (outcome, option::of(arb_state()), any::<bool>())
            .prop_map(|(outcome, state, degraded)| Response::Reply(Reply { outcome, state, degraded })),
        arb_direct_replies().prop_map(Response::Direct),
        any::<(u16, Option<u64>)>().prop_map(|(hosts, lost_ago_ms)| Response::Granted { hosts, lost_ago_ms }),
        (option::of(".{0,20}"), arb_term()).prop_map(|(owner, term)| Response::NotOwner { owner, term }),
        (arb_mark(), vec((arb_cell(), any::<u64>()), 0..4), option::of(arb_cell()))
            .prop_map(|(mark, digests, next)| Response::Surveyed(SurveyPage { mark, digests, next })),
        (any::<u64>(), vec((arb_cell(), any::<u64>(), arb_term(), option::of(arb_number())), 0..4), arb_cell())
            .prop_map(|(followed, cells, next)| {
                let cells =
                    cells.into_iter().map(|(number, digest, term, expiry)| Cell { number, digest, term, expiry });
                let followed = Stamp::from_bits(followed);
                Response::Compared(ComparedPage { followed, cells: cells.collect(), next: Some(next) })
            }),
        vec(any::<u32>(), 0..4).prop_map(|differing| Response::Raised { differing }),
        Just(Response::Voided),
        vec(proptest::sample::select(FINDINGS.to_vec()), 0..8).prop_map(Response::Checked),
        ((arb_number(), any::<bool>()), vec(any::<u32>(), 0..4), option::of((arb_kind(), any::<u32>()))).prop_map(
            |((position, vouches), full, shortage)| {
                let shortage = shortage.map(|(kind, bytes)| Shortage { kind, bytes });
                Response::Acked { position, full, vouches, shortage }
            }
        ),
        (arb_copies(), any::<Option<u64>>()).prop_map(|(copies, next)| Response::Page { copies, next }),
        (arb_term(), arb_slots(), vec(".{0,20}", 0..3), any::<bool>()).prop_map(
            |(term, released, owners, has_dropped)| Response::Claimed { term, released, owners, has_dropped }
        ),
        Just(Response::Done),
        arb_slots().prop_map(|contested| Response::Announced { contested }),
        vec(handoff_result, 0..4).prop_map(Response::Shares),
        (vec(result, 0..6), any::<(bool, Option<u64>)>()).prop_map(|(results, (left, from))| Response::Results {
            results,
            left,
            kept_from: Stamp::from_bits(from.unwrap_or(0))
        }),
        arb_standing().prop_map(Response::Met),
        any::<(bool, Option<u64>)>().prop_map(|(connected, stamp)| Response::WasConnected {
            connected,
            forgotten_delete: Stamp::from_bits(stamp.unwrap_or(0))
        }),
        ".{0,40}".prop_map(Response::Error),
    ]
}

fn one_frame(bytes: &BytesMut) -> Frame {
    let mut bytes = bytes.clone();
    let frame = decode_frame(&mut bytes, 1 << 20).unwrap().expect("a whole frame");
    assert!(bytes.is_empty());
    frame
}

/// `frame` with its body cut to `len` or made longer by zeros.
fn resized(frame: &Frame, len: usize) -> Frame {
    let mut body = frame.body.to_vec();
    body.resize(len, 0);
    Frame { body: body.into(), ..frame.clone() }
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn requests_round_trip(id: u64, request in arb_request()) {
        let mut out = BytesMut::new();
        encode_request(id, &request, &mut out);
        let frame = one_frame(&out);
        prop_assert!(is_request(frame.kind));
        for len in 0..frame.body.len() {
            prop_assert!(decode_request(resized(&frame, len)).is_err(), "cut at {}", len);
        }
        let long = resized(&frame, frame.body.len() + 1);
        prop_assert_eq!(decode_request(long), Err(WireError::Trailing { kind: frame.kind, left: 1 }));
        prop_assert_eq!(decode_request(frame), Ok((id, request)));
    }

    #[test]
    fn unanswered_calls_round_trip(
        key in arb_key(), op in arb_op(), node_id in ".{0,20}", origin: u64, stream: u64, id: u64
    ) {
        let call = Call::new(key, op);
        let unanswered = Unanswered { call, of: (node_id, origin), stream, id, sent_ms: origin ^ id, expected: if id % 2 == 0 { Expected::ANY } else { Expected::ENDED } };
        let mut out = BytesMut::new();
        encode_unanswered(&unanswered, &mut out);
        for len in 0..out.len() {
            prop_assert_eq!(decode_unanswered(BytesMut::from(&out[..len])), None);
        }
        prop_assert_eq!(decode_unanswered(out), Some(unanswered));
    }

    #[test]
    fn responses_round_trip(id: u64, response in arb_response()) {
        let mut out = BytesMut::new();
        encode_response(id, &response, &mut out);
        let frame = one_frame(&out);
        for len in 0..frame.body.len() {
            prop_assert!(decode_response(resized(&frame, len)).is_err(), "cut at {}", len);
        }
        let long = resized(&frame, frame.body.len() + 1);
        prop_assert_eq!(decode_response(long), Err(WireError::Trailing { kind: frame.kind, left: 1 }));
        prop_assert_eq!(decode_response(frame), Ok((id, response)));
    }

    #[test]
    fn random_bytes_never_panic(kind: u8, id: u64, body in vec(any::<u8>(), 0..200)) {
        let frame = Frame { kind, id, body: body.into() };
        // The encoding is canonical: a decoded message must encode to the same bytes.
        let mut out = BytesMut::new();
        if let Ok((id, request)) = decode_request(frame.clone()) {
            encode_request(id, &request, &mut out);
            let kind = if kind == kind::REPLAY { kind::SHARE } else { kind };
            prop_assert_eq!(one_frame(&out), Frame { kind, ..frame });
        } else if let Ok((id, response)) = decode_response(frame.clone()) {
            encode_response(id, &response, &mut out);
            prop_assert_eq!(one_frame(&out), frame);
        }
    }

    #[test]
    fn a_damaged_message_never_panics(request in arb_request(), response in arb_response(), at: usize, byte: u8) {
        let mut out = BytesMut::new();
        encode_request(1, &request, &mut out);
        let position = at % out.len();
        out[position] = byte;
        if let Ok(Some(frame)) = decode_frame(&mut out, 1 << 20) {
            let _ = decode_request(frame);
        }
        out.clear();
        encode_response(1, &response, &mut out);
        let position = at % out.len();
        out[position] = byte;
        if let Ok(Some(frame)) = decode_frame(&mut out, 1 << 20) {
            let _ = decode_response(frame);
        }
    }
}

#[test]
fn all_256_types_are_known_or_refused() {
    for kind in 0..=u8::MAX {
        let frame = Frame { kind, id: 1, body: Bytes::from_static(&[0xee; 3]) };
        let unknown = Err(WireError::UnknownType(kind));
        assert_eq!(decode_request(frame.clone()) == unknown.clone().map(|()| (0, Request::Ping)), !is_request(kind));
        let known = RESPONSES.contains(&kind)
            || (kind::SURVEYED..=kind::CLAIMED_AFTER_DROP).contains(&kind)
            || kind == kind::ERROR
            || (kind::WAS_CONNECTED_REPLY..=kind::MET).contains(&kind);
        assert_eq!(
            decode_response(frame) == unknown.map(|()| (0, Response::Pong { vouches: true })),
            !known,
            "{kind:#x}"
        );
    }
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

fn key(name: &'static [u8]) -> KeyBuf {
    KeyBuf::from_parts(name, 0).unwrap()
}

/// A change here is a new protocol version.
#[test]
fn golden_bytes() {
    let mut out = BytesMut::new();
    let deltas = vec![1, -2];
    encode_request(7, &call(key(b"hits"), Op::Incr { deltas, ttl_ms: Some(60_000), kind: None }), &mut out);
    assert_eq!(
        hex(&out),
        concat!(
            "2d000000",         // 45 bytes follow
            "02",               // Incr
            "0700000000000000", // id
            "00",               // no namespace
            "0400",             // name
            "68697473",
            "01", // a TTL
            "60ea000000000000",
            "02000000", // two deltas
            "0100000000000000",
            "feffffffffffffff",
        )
    );
    let state = State {
        term: Term::from_bits(1),
        stamp: Stamp::from_bits(2),
        incarnation: Incarnation { stamp: Stamp::from_bits(3), origin: 4 },
        ttl_ms: None,
        diverged: Some(Diverged::new(Stamp::from_bits(7), -1, true)),
        body: Body::Counter(
            [Share::new(
                Incarnation { stamp: Stamp::from_bits(3), origin: 4 },
                Name::Plain(5),
                Stamp::from_bits(6),
                -1,
            )]
            .into_iter()
            .collect(),
        ),
        kind: None,
    };
    out.clear();
    let reply = Reply { outcome: Outcome::Values(vec![Ok(-1)]), state: Some(state), degraded: false };
    encode_response(7, &Response::Reply(reply), &mut out);
    assert_eq!(
        hex(&out),
        concat!(
            "79000000820700000000000000",
            "0001000000",
            "00ffffffffffffffff",
            "01",
            "0100000000000000",
            "0200000000000000",
            "03000000000000000400000000000000",
            "00",
            "01",
            "0700000000000000",
            "ffffffffffffffff",
            "01",
            "0001000000",
            "0500000000000000",
            "03000000000000000400000000000000",
            "0600000000000000",
            "ffffffffffffffff",
            "00",
        )
    );
}

#[test]
fn byte_counts_are_pinned() {
    let request_len = |request| {
        let mut out = BytesMut::new();
        encode_request(u64::MAX, &request, &mut out);
        out.len() - HEADER_LEN
    };
    let response_len = |response| {
        let mut out = BytesMut::new();
        encode_response(u64::MAX, &response, &mut out);
        out.len() - HEADER_LEN
    };
    assert_eq!(HEADER_LEN, 13);
    assert_eq!(request_len(Request::Ping), 0);
    assert_eq!(request_len(call(key(b"k"), Op::Incr { deltas: vec![1], ttl_ms: None, kind: None })), 3 + 1 + 1 + 4 + 8);
    assert_eq!(request_len(call(key(b"k"), Op::Get { bytes: true })), 3 + 1 + 1);
    let everything = vec![SlotRange { first: 0, count: 16_384 }];
    assert_eq!(request_len(Request::Claim { slots: everything, synced_to: 1 }), 8 + 4 + 4);
    let state = |body| State {
        term: Term::NONE,
        stamp: Stamp::NONE,
        incarnation: Incarnation::default(),
        ttl_ms: None,
        diverged: None,
        body,
        kind: None,
    };
    let copy = KeyState { key: key(b"k"), state: state(Body::Bytes(Bytes::new())) };
    assert_eq!(request_len(Request::Handoff(vec![copy.clone()])), 4 + COPY_LEN_MIN);
    let placeholder = KeyState { key: key(b"k"), state: state(Body::Placeholder { len: 1 << 20 }) };
    assert_eq!(request_len(Request::Handoff(vec![placeholder])), 4 + COPY_LEN_MIN);
    let sync = Request::Sync { cursor: 0, slots: Vec::new(), owned: true, wants: Some(Wants::All) };
    assert_eq!(request_len(sync), 8 + 4 + 1 + 1);
    let batch =
        Batch { position: 1, after: 0, copies: vec![copy], applied: vec![AppliedIds { stream: 1, ids: vec![1, 2] }] };
    assert_eq!(request_len(Request::Replicate(batch)), 8 + 8 + 4 + COPY_LEN_MIN + 4 + 12 + 16);
    assert_eq!(
        response_len(Response::Acked { position: 1, full: vec![3], vouches: true, shortage: None }),
        8 + 4 + 4 + 1
    );
    assert_eq!(
        response_len(Response::Results { results: vec![Ok(()); 3], left: true, kept_from: Stamp::NONE }),
        1 + 4 + 3
    );
    assert_eq!(response_len(Response::Shares(vec![HandoffResult::Full])), 4 + 1);
}

#[test]
fn both_kinds_of_a_handoff_of_release_0_4_are_read() {
    for kind in [kind::SHARE, kind::REPLAY] {
        let frame = Frame { kind, id: 1, body: vec![0; 4].into() };
        assert_eq!(decode_request(frame), Ok((1, Request::Handoff(Vec::new()))));
    }
}

#[test]
fn a_count_beyond_the_remaining_bytes_is_refused() {
    // Each message announces 4 billion items in a few bytes. Allocating for them would abort the process.
    for (kind, prefix) in [
        (kind::SHARE, 0),
        (kind::FETCH, 1),
        (kind::SYNC, 8),
        (kind::CLAIM, 8),
        (kind::RESOLVE, 8),
        (kind::REPLICATE, 16),
    ] {
        let mut body = vec![0; prefix];
        body.extend_from_slice(&u32::MAX.to_le_bytes());
        body.extend_from_slice(&[0; 100]);
        let frame = Frame { kind, id: 1, body: body.into() };
        assert_eq!(decode_request(frame), Err(WireError::Truncated { kind }));
    }
    for (kind, prefix) in [(kind::PAGE, 0), (kind::SHARES, 0), (kind::RESULTS, 1)] {
        let mut body = vec![0; prefix];
        body.extend_from_slice(b"\xff\xff\xff\xff\x02\x02\x02");
        let frame = Frame { kind, id: 1, body: body.into() };
        assert_eq!(decode_response(frame), Err(WireError::Truncated { kind }));
    }
    let mut body = BytesMut::from(&(SHARES_MAX as u32 + 1).to_le_bytes()[..]);
    body.resize(4 + SHARES_MAX + 1, 3);
    let frame = Frame { kind: kind::SHARES, id: 1, body: body.freeze() };
    assert!(matches!(decode_response(frame), Err(WireError::Invalid { what: "length of a list", .. })));
}

#[test]
fn meaningless_fields_are_refused() {
    let mut out = BytesMut::new();
    encode_request(1, &call(key(b"k"), Op::Incr { deltas: vec![], ttl_ms: None, kind: None }), &mut out);
    assert!(matches!(decode_request(one_frame(&out)), Err(WireError::Invalid { what: "list of deltas", .. })));
    let bad = |kind, body: &'static [u8]| decode_request(Frame { kind, id: 1, body: Bytes::from_static(body) });
    // An empty key, a namespace longer than the key, a range of no slots, one that wraps around, a flag of 2.
    assert!(matches!(bad(kind::GET, b"\0\0\0"), Err(WireError::Invalid { what: "key", .. })));
    assert!(matches!(bad(kind::GET, b"\x02\x01\0k"), Err(WireError::Invalid { what: "key", .. })));
    assert!(matches!(
        bad(kind::CLAIM, b"\0\0\0\0\0\0\0\0\x01\0\0\0\x05\0\0\0"),
        Err(WireError::Invalid { what: "slot range", .. })
    ));
    assert!(matches!(
        bad(kind::CLAIM, b"\0\0\0\0\0\0\0\0\x01\0\0\0\xff\xff\x02\0"),
        Err(WireError::Invalid { what: "slot range", .. })
    ));
    assert!(matches!(bad(kind::EXPIRE, b"\0\x01\0k\x02"), Err(WireError::Invalid { what: "flag", .. })));
    let no_wants = b"\0\0\0\0\0\0\0\0\0\0\0\0\x01\x03";
    assert!(matches!(bad(kind::SYNC, no_wants), Err(WireError::Invalid { what: "wants", .. })));
    let frame = Frame { kind: kind::ERROR, id: 1, body: Bytes::from_static(b"\x01\0\xff") };
    assert!(matches!(decode_response(frame), Err(WireError::Invalid { what: "text", .. })));
    // The flag announces a stamp, and the stamp is none.
    let frame = Frame { kind: kind::RESULTS, id: 1, body: [&[2][..], &[0; 8 + 4]].concat().into() };
    assert!(matches!(decode_response(frame), Err(WireError::Invalid { what: "stamp", .. })));
}

#[test]
fn keys_and_values_are_not_copied() {
    let mut out = BytesMut::new();
    let value = Bytes::from(vec![7; 1_000]);
    encode_request(1, &call(key(b"k"), Op::Set { value, ttl_ms: None, kind: None, over: None }), &mut out);
    let range = out.as_ptr_range();
    let frame = decode_frame(&mut out, 1 << 20).unwrap().unwrap();
    let Ok((1, Request::Call(Call { op: Op::Set { value, .. }, .. }))) = decode_request(frame) else {
        panic!("not a set");
    };
    assert!(range.contains(&value.as_ptr()));
}

#[test]
fn numbers_out_of_range_are_refused() {
    let range = |first, count| SlotRange { first, count };
    let claim = |slots| Request::Claim { slots, synced_to: 0 };
    let batch =
        |position| Request::Replicate(Batch { position, after: u64::MAX, copies: Vec::new(), applied: Vec::new() });
    for (request, is_valid) in [
        (Request::Digest { small_max: 0, slots: vec![(16_383, 0)] }, true),
        (Request::Digest { small_max: 0, slots: vec![(16_384, 0)] }, false),
        (Request::Digest { small_max: 0, slots: vec![(0, 0); 16_385] }, false),
        (claim(vec![range(0, 16_384)]), true),
        (claim(vec![range(1, 16_384)]), false),
        (claim(vec![range(0, 16_384), range(0, 1)]), false),
        (Request::Announce { slots: Vec::new(), term: Term::from_bits(u64::MAX), provisional: false }, false),
        (batch(NUMBER_END - 1), true),
        (batch(u64::MAX), false),
    ] {
        let mut out = BytesMut::new();
        encode_request(1, &request, &mut out);
        assert_eq!(decode_request(one_frame(&out)).is_ok(), is_valid, "{request:?}");
    }
}
