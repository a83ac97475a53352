//! The forms of the values that messages consist of, and the checks of their ranges.

use std::ops::RangeInclusive;

use bytes::{BufMut, BytesMut};
use kv_store::error::NoReply::{NotApplied, Unknown};
use kv_store::error::{CallResult, Cause, Refusal};
use kv_store::kind::Kind;
use kv_store::placement::SLOTS;
use kv_store::ratelimit::{Decision, Hit, LIMIT_MAX, Policy, RULES_MAX, Rule, WINDOW_MS_MAX};
use kv_store::record::{
    Body, Diverged, Incarnation, KeyState, Limited, RequestId, Row, Series, Shares, Stamp, State, Term, Watermarks,
    WriteId,
};
use kv_store::store::{CELLS_PER_SLOT, Cell, Fold, Mark, Outcome, Shortage};

use crate::wire::WireError;
use crate::wire::body::{Decoded, Field, Reader, Variants, write_list};
use crate::wire::message::{
    AppliedIds, Batch, Compare, ComparedPage, Differences, Finding, HandoffResult, RaisedKey, Receipt, Reply,
    SlotRange, Standing, SurveyPage, Wants,
};

/// No real term, position or TTL is as large. Below it, their sums cannot overflow.
pub const NUMBER_END: u64 = 1 << 62;

/// No entry has so many rows.
const ROWS_MAX: usize = 1_024;

const COUNTER: u8 = 0;
const BYTES: u8 = 1;
const TOMBSTONE: u8 = 2;
const PLACEHOLDER: u8 = 3;

conversions! {
    Stamp as u64: |stamp| stamp.to_bits(), |bits| Ok(Stamp::from_bits(bits));
    Term as u64: |term| term.to_bits(), |bits| (bits < NUMBER_END).then_some(Term::from_bits(bits)).ok_or("term");
    Kind as u8: |kind| *kind as u8, |code| Kind::from_code(code).ok_or("kind");
    Policy as u8: |policy| *policy as u8, |code| Policy::from_code(code).ok_or("policy");
    Refusal as u8: |refusal| refusal.code(), |code| Refusal::from_code(code).ok_or("refusal");
    Row as [u64; 5]: |row| row.to_words(), |words| Ok(Row::from_words(words));
    Mark as [u32; Mark::LEN]: |mark| *mark.0, |revisions| Ok(Mark(Box::new(revisions)));
    RangeInclusive<i64> as (i64, i64): |range| (*range.start(), *range.end()), |(start, end)| Ok(start..=end);
    CallResult as u8:
        |result| match result {
            Ok(()) => 0,
            Err(NotApplied(_)) => 1,
            Err(Unknown(_)) => 2,
        },
        |code| match code {
            0 => Ok(Ok(())),
            1 => Ok(Err(NotApplied(Cause::Rejected))),
            2 => Ok(Err(Unknown(Cause::Forgotten))),
            _ => Err("call result"),
        };
}

structs! {
    Incarnation { stamp, origin }
    Series { first, later, follows_gap, is_undo }
    KeyState { key, state }
    RequestId { stream, id }
    WriteId { incarnation, deleted_at }

    Rule { policy, limit = read_limit(LIMIT_MAX), window_ms = read_limit(WINDOW_MS_MAX) }
    Hit { cost, counts }
    Limited { key, rule, hit }
    Decision { allowed, remaining, reset_ms, retry_ms }
    Reply { outcome, state, degraded }

    // `after` is only compared. `u64::MAX` forces a pull.
    Batch { position = read_position, after, copies, applied }
    AppliedIds { stream, ids }
    Shortage { kind, bytes }
    Fold { copy, marks }
    Watermarks { owner, detached }

    SurveyPage { mark, digests = read_cell_digests, next = optional(read_cell) }
    Differences { cursor, mark, cells = read_by_slot }
    Compare { entries, first = read_cell, wants }
    ComparedPage { followed, cells, next = optional(read_cell) }
    Cell { number = read_cell, digest, term, expiry = optional(read_ttl) }
    RaisedKey { key, fingerprint, is_whole }

    Standing {
        now, aged_to, followed, saved, stopped, horizon, missed,
        floor, identity, monotonic_ms, cluster_time, timeline,
        is_following, is_behind, has_keys, had_all_keys, has_failed_over, is_merging
    }
}

variants! {
    Outcome as "outcome" {
        0 => Values(values): values;
        1 => Done(done): done;
        2 => Refused(refusal): refusal;
        3 => Decided(decision): decision;
        4 => DecidedAll(decisions): decisions = up_to(RULES_MAX);
    }
}

variants! {
    Result<i64, Refusal> as "flag" {
        0 => Ok(value): value;
        1 => Err(refusal): refusal;
    }
}

variants! {
    HandoffResult as "handoff result" {
        0 => Merged(state): state;
        1 => Ended(state): state;
        2 => NotOwner {};
        3 => Full {};
    }
}

variants! {
    Option<Wants> as "wants" {
        0 => None {};
        1 => Some(Wants::All);
        2 => Some(Wants::Slots(slots)): slots;
    }
}

variants! {
    Finding as "flag" {
        0 => Has {};
        1 => HasPart {};
        2 => Ended {};
        3 => Lacks {};
        4 => AskOwner {};
        5 => NoOwner {};
    }
}

/// Reads a list of at most `count_max` items.
pub fn up_to<T: Field>(count_max: usize) -> impl Fn(&mut Reader) -> Decoded<Vec<T>> {
    move |r| r.list(count_max, T::read)
}

pub fn optional<T>(read: fn(&mut Reader) -> Decoded<T>) -> impl Fn(&mut Reader) -> Decoded<Option<T>> {
    move |r| r.option(read)
}

/// Reads a number of a rate limit, from 1 to `max`.
fn read_limit(max: u64) -> impl Fn(&mut Reader) -> Decoded<u64> {
    move |r| r.read_if(|number| (1..=max).contains(&number), "rate limit")
}

/// Reads the position of a batch.
pub fn read_position(r: &mut Reader) -> Decoded<u64> {
    r.read_if(|position| position < NUMBER_END, "position")
}

pub fn read_ttl(r: &mut Reader) -> Decoded<u64> {
    r.read_if(|ttl_ms| ttl_ms < NUMBER_END, "TTL")
}

pub fn read_cell(r: &mut Reader) -> Decoded<u32> {
    r.read_if(|cell: u32| (cell as usize) < SLOTS * CELLS_PER_SLOT, "cell")
}

fn read_cell_digests(r: &mut Reader) -> Decoded<Vec<(u32, u64)>> {
    r.list(usize::MAX, |r| Ok((read_cell(r)?, r.read()?)))
}

/// Reads a list of existing slots, each with a value.
pub fn read_by_slot<T: Field>(r: &mut Reader) -> Decoded<Vec<(u16, T)>> {
    r.list(SLOTS, |r| Ok((r.read_if(|slot: u16| usize::from(slot) < SLOTS, "slot")?, r.read()?)))
}

/// A host's slots are thousands of ranges, so they are written and read as one block.
impl Field for Vec<SlotRange> {
    fn write(&self, out: &mut BytesMut) {
        let encode = |range: &SlotRange| (u32::from(range.first) | u32::from(range.count) << 16).to_le_bytes();
        out.put_u32_le(self.len() as u32);
        out.put_slice(Vec::from_iter(self.iter().map(encode)).as_flattened());
    }

    /// Reads ranges of existing slots. Together they are no longer than all slots, so that listing them takes little
    /// memory.
    fn read(r: &mut Reader) -> Decoded<Self> {
        let count = u32::read(r)? as usize;
        let block = r.take(count.saturating_mul(4))?;
        let words = block.as_chunks().0.iter().map(|bytes| u32::from_le_bytes(*bytes));
        let ranges = words.map(|word| SlotRange { first: word as u16, count: (word >> 16) as u16 });
        let exists =
            |range: SlotRange| range.count != 0 && usize::from(range.first) + usize::from(range.count) <= SLOTS;
        let total: usize = ranges.clone().map(|range| usize::from(range.count)).sum();
        r.check(total <= SLOTS && ranges.clone().all(exists), "slot range")?;
        Ok(ranges.collect())
    }
}

impl Field for Receipt {
    fn write(&self, out: &mut BytesMut) {
        self.request.write(out);
        self.before.write(out);
        self.after.write(out);
        ttl_and_kind::write((&self.ttl_ms, &self.kind), out);
    }

    fn read(r: &mut Reader) -> Decoded<Self> {
        let request = r.read()?;
        let before = r.read()?;
        let after = r.read()?;
        let (ttl_ms, kind) = ttl_and_kind::read(r)?;
        Ok(Self { request, before, after, ttl_ms, kind })
    }
}

/// Unlike other terms, the term of a state keeps the bit that says whether it is raised.
impl Field for State {
    const LEN_MIN: usize = 8 + 8 + Incarnation::LEN_MIN + 1 + 1 + 1 + 4;

    fn write(&self, out: &mut BytesMut) {
        self.term.to_word().write(out);
        self.stamp.write(out);
        self.incarnation.write(out);
        ttl_and_kind::write((&self.ttl_ms, &self.kind), out);
        self.diverged.write(out);
        match &self.body {
            Body::Counter(shares) => {
                COUNTER.write(out);
                write_list(&shares.to_rows(), out);
            }
            Body::Bytes(bytes) => {
                BYTES.write(out);
                bytes.write(out);
            }
            Body::Tombstone(shares) => {
                TOMBSTONE.write(out);
                write_list(&shares.to_rows(), out);
            }
            Body::Placeholder { len } => (PLACEHOLDER, *len).write(out),
        }
    }

    fn read(r: &mut Reader) -> Decoded<Self> {
        let term = Term::from_bits(r.read()?);
        r.check(term <= Term::MAX, "term")?;
        let stamp = r.read()?;
        let incarnation = r.read()?;
        let (ttl_ms, kind) = ttl_and_kind::read(r)?;
        let diverged = r.read()?;
        let body = match r.read()? {
            COUNTER => Body::Counter(read_shares(r, incarnation)?),
            BYTES => Body::Bytes(r.read()?),
            TOMBSTONE => Body::Tombstone(read_shares(r, incarnation)?),
            PLACEHOLDER => Body::Placeholder { len: r.read()? },
            _ => return Err(r.invalid("body")),
        };
        Ok(Self { term, stamp, incarnation, ttl_ms, kind, diverged, body })
    }
}

fn read_shares(r: &mut Reader, current: Incarnation) -> Decoded<Shares> {
    // Most counters have one row, which needs no list.
    if r.left().starts_with(&1_u32.to_le_bytes()) {
        u32::read(r)?;
        return Ok(Shares::from_rows(&[r.read()?], current));
    }
    Ok(Shares::from_rows(&r.list(ROWS_MAX, Row::read)?, current))
}

impl Field for Diverged {
    fn write(&self, out: &mut BytesMut) {
        self.at.write(out);
        self.amount.write(out);
        let series = Some(self.series).filter(|series| *series != Series::default());
        flag_and_option::write((&self.sets, &series), out);
    }

    fn read(r: &mut Reader) -> Decoded<Self> {
        let at = r.read()?;
        let amount = r.read()?;
        let (sets, series) = flag_and_option::read(r)?;
        r.check(series != Some(Series::default()), "series")?;
        Ok(Self { at, amount, sets, series: series.unwrap_or_default() })
    }
}

/// An optional TTL. The byte that says whether there is one has the kind plus one in its upper bits.
pub mod ttl_and_kind {
    use super::{BytesMut, Decoded, Field, Kind, Reader, read_ttl};

    pub fn write((ttl_ms, kind): (&Option<u64>, &Option<Kind>), out: &mut BytesMut) {
        let flags = u8::from(ttl_ms.is_some()) | kind.map_or(0, |kind| kind as u8 + 1) << 1;
        flags.write(out);
        ttl_ms.inspect(|ttl_ms| ttl_ms.write(out));
    }

    pub fn read(r: &mut Reader) -> Decoded<(Option<u64>, Option<Kind>)> {
        let flags = u8::read(r)?;
        let kind = (flags >> 1).checked_sub(1).map(|code| Kind::from_code(code).ok_or_else(|| r.invalid("kind")));
        let kind = kind.transpose()?;
        Ok(((flags & 1 != 0).then(|| read_ttl(r)).transpose()?, kind))
    }
}

/// One byte has a flag (bit 0), and says whether a value follows (bit 1).
pub mod flag_and_option {
    use super::{BytesMut, Decoded, Field, Reader};

    pub fn write((flag, value): (&bool, &Option<impl Field>), out: &mut BytesMut) {
        let flags = u8::from(*flag) | u8::from(value.is_some()) << 1;
        flags.write(out);
        value.iter().for_each(|value| value.write(out));
    }

    pub fn read<T: Field>(r: &mut Reader) -> Decoded<(bool, Option<T>)> {
        let flags = r.read_if(|flags: u8| flags < 4, "flag")?;
        Ok((flags & 1 != 0, (flags & 2 != 0).then(|| r.read()).transpose()?))
    }
}

/// Like [`flag_and_option`], with [`Stamp::NONE`] for no value.
pub mod flag_and_stamp {
    use super::{BytesMut, Decoded, Reader, Stamp, flag_and_option};

    pub fn write((flag, stamp): (&bool, &Stamp), out: &mut BytesMut) {
        flag_and_option::write((flag, &Some(*stamp).filter(|stamp| *stamp != Stamp::NONE)), out);
    }

    pub fn read(r: &mut Reader) -> Decoded<(bool, Stamp)> {
        let (flag, stamp) = flag_and_option::read(r)?;
        r.check(stamp != Some(Stamp::NONE), "stamp")?;
        Ok((flag, stamp.unwrap_or(Stamp::NONE)))
    }
}
