//! *Tokens* are texts and locks that every host sets, deletes, shortens and reads. Each is judged by its own calls.
//!
//! A write is *sure* if it is not degraded, and was not made in the last second of a lease. It replaces every state that it
//! could know. Any other write only adds a possible state.

use std::ops::{Range, RangeInclusive};

use bytes::Bytes;
use kv_store::kind::Kind;
use kv_store::store::text_of;

use super::judge::{LAST_SECOND_MS, has_timed_out};
use super::*;
use crate::history::How;

pub(super) const KEYS: usize = 30;

/// The chance of a call in each step, on each host.
pub(super) const PERCENT: u64 = 1;

/// Every so many tokens are locks.
const LOCK_EVERY: usize = 5;

const TTLS_MS: [Option<u64>; 6] = [None, None, None, Some(4_000), Some(20_000), Some(1 << 30)];

/// A copy expires later than its owner's entry by the time that it has travelled.
const EXPIRY_SLACK_MS: u64 = 1_000;

/// An owner has sent a write to the other hosts after so many milliseconds.
const UNSENT_MS: u64 = 60;

/// Which later writes replace a state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Known {
    Everywhere,
    /// A sure write has made it on one side of a failover. That is the side behind the link, or the other.
    OnSide(bool),
    /// The hosts may deliver it after any later write.
    Nowhere,
}

/// A state that a token may have.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Possible {
    text: Option<Bytes>,
    expires: RangeInclusive<u64>,
    known: Known,
}

const NEVER: RangeInclusive<u64> = u64::MAX..=u64::MAX;

/// The value that `op` writes, with its TTL.
fn text_to_write(op: &Op) -> Option<(&Bytes, Option<u64>)> {
    match op {
        Op::Set { value, ttl_ms, .. } | Op::SetNx { value, ttl_ms, .. } => Some((value, *ttl_ms)),
        Op::Cas { new: Some(value), ttl_ms, .. } => Some((value, *ttl_ms)),
        _ => None,
    }
}

impl Possible {
    /// Whether a read at some time of `span` may return `text`.
    fn explains(&self, text: Option<&Bytes>, span: RangeInclusive<u64>) -> bool {
        match text {
            None => self.text.is_none() || self.expires.start() <= span.end(),
            Some(_) => self.text.as_ref() == text && span.start() <= self.expires.end(),
        }
    }

    /// The states that the write `record` can make of this one.
    fn after(&self, record: &Record, known: Known) -> Vec<Self> {
        let expiry = |ttl_ms: Option<u64>| {
            ttl_ms.map_or(NEVER, |ms| record.at + ms - EXPIRY_SLACK_MS..=record.done + ms + EXPIRY_SLACK_MS)
        };
        let missing = Self { text: None, expires: NEVER, known };
        if let Some((text, ttl_ms)) = text_to_write(&record.op) {
            return vec![Self { text: Some(text.clone()), expires: expiry(ttl_ms), known }];
        }
        match &record.op {
            Op::Expire { ttl_ms } => {
                let span = record.at..=record.done;
                let extended = Self { text: self.text.clone(), expires: expiry(*ttl_ms), known };
                let may_live = self.text.is_some() && self.explains(self.text.as_ref(), span.clone());
                may_live.then_some(extended).into_iter().chain(self.explains(None, span).then_some(missing)).collect()
            }
            _ => vec![missing],
        }
    }
}

impl Scripts {
    /// The tokens, and then the sessions, which are judged alike.
    pub(super) fn tokens(&self) -> Range<usize> {
        self.run.workload.keys.len() - KEYS - self.run.visitors.len()..self.run.workload.keys.len()
    }

    /// A call on a token that has no open one.
    pub(super) fn choose_token(&mut self, place: HostIndex) -> Option<(usize, Op)> {
        let (first, number) = (self.tokens().start, self.run.workload.records.len());
        let is_before = self.absence.cuts.is_empty();
        let random = &mut self.run.random;
        let (token, draw) = (random.below(KEYS), random.below(if is_before { 3 } else { 14 }));
        let is_others = self.absence.leaves_to_other_side(token, place);
        let (value, ttl_ms) = (Bytes::from(format!("t{number}")), *random.pick(&TTLS_MS));
        let op = match draw {
            _ if is_others => Op::Get { bytes: true },
            0..3 if token.is_multiple_of(LOCK_EVERY) => Op::SetNx { value, ttl_ms, kind: Some(Kind::Lock) },
            0..3 => Op::Set { value, ttl_ms, kind: Some(Kind::Keep), over: None },
            3..6 => Op::Del,
            6 => Op::Expire { ttl_ms },
            7..9 => Op::Cas { expected: self.last_text(first + token), new: Some(value), ttl_ms, kind: None },
            _ => Op::Get { bytes: true },
        };
        self.calls_on(first + token).all(|record| record.how != How::Open).then_some((first + token, op))
    }

    /// The value of the last call that has tried to write one.
    fn last_text(&self, key: usize) -> Option<Bytes> {
        self.calls_on(key).filter_map(|record| text_to_write(&record.op)).last().map(|(text, _)| text.clone())
    }

    /// Which later writes replace what this one has made.
    fn known_after(&self, record: &Record) -> Known {
        let Absence { cuts, flaps, side, has_failed_over, .. } = &self.absence;
        let is_apart = *has_failed_over && cuts.first().is_some_and(|cut| record.done >= *cut);
        let is_in_flap = flaps.iter().any(|(from, until)| record.done >= *from && record.at <= *until);
        let is_unsent = cuts.iter().any(|cut| record.done + UNSENT_MS >= *cut && record.at <= cut + LAST_SECOND_MS);
        if record.degraded || is_unsent || is_apart && is_in_flap {
            Known::Nowhere
        } else if is_apart {
            Known::OnSide(side.contains(&record.place))
        } else {
            Known::Everywhere
        }
    }

    /// Whether this is a session whose logout wins over every change, also over a later one behind a cut. A degraded login
    /// may be delivered again, and the other side of a failover goes on by itself.
    fn is_logout_final(&self, key: usize) -> bool {
        let login = self.calls_on(key).find(|record| matches!(record.op, Op::Set { .. }));
        self.run.workload.keys[key].key.as_key().is_session()
            && login.is_some_and(|record| !record.degraded)
            && !self.absence.has_failed_over
    }

    /// Returns whether the token had one possible end.
    pub(super) fn judge_token(&self, key: usize) -> Result<bool, String> {
        let mut possible = vec![Possible { text: None, expires: NEVER, known: Known::Everywhere }];
        // What a side of a failover has replaced, the other one may still extend.
        let mut replaced: Vec<(Known, Possible)> = Vec::new();
        let mut is_logged_out = false;
        for record in self.calls_on(key) {
            let known = self.known_after(record);
            let is_read = matches!(record.op, Op::Get { .. });
            let expected = if let Op::Cas { expected, .. } = &record.op { expected } else { &None };
            let text = if is_read { &record.text } else { expected };
            let text = text.as_ref().filter(|_| record.ret == Ret::Done(true));
            let has_won = record.op.is_conditional() && record.ret == Ret::Done(true);
            let explains = |it: &Possible| it.explains(text, record.at..=record.done);
            if (is_read || has_won) && known == Known::Everywhere && !possible.iter().any(explains) {
                return Err(format!("{record:?} has found none of {possible:?}"));
            }
            let is_refused = record.op.is_conditional() && record.ret == Ret::Done(false) && !record.degraded;
            if is_read || is_refused || is_logged_out {
                continue;
            }
            is_logged_out = record.op == Op::Del && known == Known::Everywhere && self.is_logout_final(key);
            if is_logged_out {
                possible = vec![Possible { text: None, expires: NEVER, known }];
            }
            let unseen = replaced.iter().filter(|(by, _)| matches!(by, Known::OnSide(_)) && *by != known);
            let bases = possible.iter().chain(unseen.map(|(_, it)| it));
            let mut next: Vec<Possible> = bases.flat_map(|it| it.after(record, known)).collect();
            // A call without an answer and its undo are two writes of their side of a failover.
            let is_undone = matches!(record.ret, Ret::Refused(_)) && has_timed_out(record);
            if is_undone && self.absence.has_failed_over {
                let restored =
                    possible.iter().chain(replaced.iter().map(|(_, it)| it)).filter(|it| it.text == *expected);
                next.extend(restored.map(|it| Possible { known, ..it.clone() }));
                next.extend(expected.is_none().then_some(Possible { text: None, expires: NEVER, known }));
            }
            let is_void = matches!(record.op, Op::Del | Op::Expire { .. }) && record.ret != Ret::Done(true);
            if known != Known::Nowhere && !(is_void && known != Known::Everywhere) {
                let is_replaced = |it: &mut Possible| it.known == Known::Everywhere || it.known == known;
                replaced.extend(possible.extract_if(.., is_replaced).map(|it| (known, it)));
            }
            for state in next {
                possible.extend((!possible.contains(&state)).then_some(state));
            }
        }
        let (keepers, key) = (check::keepers(&self.run, key), self.run.workload.keys[key].key.as_key());
        let with_bytes = keepers.map(|(_, machine)| &machine.store).find(|store| store.lacks_bytes(key) == Ok(false));
        let state = with_bytes.ok_or("no host has its bytes")?.state(key).unwrap();
        // A session is empty until its first write, and outlasts the run.
        let (text, now) = (state.as_ref().and_then(text_of).filter(|it| !it.is_empty()), self.run.now);
        let expires =
            state.filter(|_| text.is_some() && !key.is_session()).map(|it| it.ttl_ms.map_or(u64::MAX, |ms| now + ms));
        let is_end =
            |it: &Possible| it.explains(text.as_ref(), now..=now) && expires.is_none_or(|at| it.expires.contains(&at));
        if !possible.iter().any(is_end) {
            return Err(format!("it ends as {text:?} until {expires:?}, which is none of {possible:?}"));
        }
        Ok(possible.len() == 1)
    }
}
