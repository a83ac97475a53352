//! Compares the keys of the scripts with the model of one host. An excuse covers the amount of one call, and follows from
//! that call's record and the plan. The nodes' reports of losses are then compared with the excuses.

use std::collections::BTreeSet;

use kv_net::cluster::membership::remember_ms;
use kv_store::record::canonical_integer;
use kv_store::store::counter_value;

use super::*;
use crate::history::How;
use crate::one_host::{self, Answer, Function};

/// An increment lies in the buffer or in the queue of a stalled node for at most this long.
const WAIT_MAX_MS: u64 = 1_200;

/// After a cut, a host sends amounts to the other side for at most this long.
const NOTICED_MS: u64 = 3_000;

/// An owner's lease outlasts a cut by this much, and its last news of a quorum may be this old.
pub(super) const LAST_SECOND_MS: u64 = 1_200;

impl Scripts {
    /// Whether the amount of this call may be lost.
    fn is_excused(&self, record: &Record) -> bool {
        let has_timed_out = has_timed_out(record);
        // An owner keeps no id of a hit, so none is resolved.
        if has_timed_out && matches!(record.op, Op::Limit { .. }) {
            return true;
        }
        (has_timed_out || record.is_buffered()) && self.may_stay_unresolved(record)
            || (self.absence.lasted_ms >= 36 * remember_ms() || self.may_begin_unheard(record.key))
                && self.is_in_last_second(record)
    }

    /// Whether only the other side may know the result of this call, and its caller stops asking.
    fn may_stay_unresolved(&self, record: &Record) -> bool {
        let Absence { cuts, woken, lasted_ms, has_stop, .. } = &self.absence;
        // A woken host soon gets the result, unless the owner has stopped during the pause.
        let woken_at = woken.iter().filter(|(place, _)| *place == record.place && *has_stop).map(|(_, at)| at);
        let is_near = cuts.iter().chain(woken_at).any(|at| record.done + 100 >= *at && record.at <= at + NOTICED_MS);
        is_near && (*has_stop || lasted_ms + NOTICED_MS >= remember_ms())
    }

    fn is_in_last_second(&self, record: &Record) -> bool {
        self.absence.cuts.iter().any(|at| record.done + LAST_SECOND_MS >= *at && record.at <= at + LAST_SECOND_MS)
    }

    /// Whether a side may drop its copies when it returns.
    fn drops_copies(&self) -> bool {
        let Absence { lasted_ms, has_stop, has_failed_over, has_lost_track, .. } = self.absence;
        has_stop || has_lost_track || has_failed_over || lasted_ms + NOTICED_MS >= remember_ms() * 9 / 10
    }

    /// Whether an owner may have begun this counter in its last second. On its return that looks like a deleted one.
    fn may_begin_unheard(&self, key: usize) -> bool {
        // After a cut, the calls of the other side do not reach that owner.
        let reaches = |it: &&Record| self.absence.stranded.contains(&it.place) || !it.degraded;
        let first_at = self.calls_on(key).find(reaches).map(|it| it.at);
        let may_begin = |(at, record): (usize, &Record)| {
            let is_first = at == 0 || Some(record.at) == first_at || record.ret == Ret::Value(amount_of(record));
            let is_unknown = key >= SHARED_KEYS && (record.is_buffered() || matches!(record.op, Op::Limit { .. }));
            let is_away = self.absence.has_failed_over || self.absence.stranded.contains(&record.place);
            let had_no_owner = record.degraded && record.how == How::Inline;
            (is_first || is_unknown) && is_away && !had_no_owner && self.is_in_last_second(record)
        };
        self.drops_copies() && self.calls_on(key).enumerate().any(may_begin)
    }

    /// Whether this call has found a counter on a host that cannot know yet that its clocks have stood still. If that
    /// counter had expired, the call ends with it.
    fn may_find_ended_counter(&self, record: &Record) -> bool {
        let Absence { woken, cuts, .. } = &self.absence;
        let unaware_ms = if record.degraded { NOTICED_MS } else { LAST_SECOND_MS };
        let has_just_woken = |(place, at): (HostIndex, u64)| {
            place == record.place && cuts.contains(&at) && (at..at + unaware_ms).contains(&record.at)
        };
        let has_found_counter = match record.op {
            Op::Incr { .. } => record.ret != Ret::Value(amount_of(record)),
            Op::Get { .. } | Op::Limit { .. } => true,
            _ => false,
        };
        woken.is_some_and(has_just_woken) && has_found_counter
    }

    /// Whether an owner may report this amount although it has arrived. It was cut off before the acknowledgement, and finds
    /// the counter ended on its return. Shared keys never end.
    fn may_be_reported(&self, record: &Record) -> bool {
        let is_unacknowledged = |at: &u64| record.at <= *at && record.done + LAST_SECOND_MS >= *at;
        record.key >= SHARED_KEYS && self.drops_copies() && self.absence.cuts.iter().any(is_unacknowledged)
    }

    /// Whether a set, a delete or a new expiry may be undone, of a key that both sides know. After a failover the higher
    /// term wins. A host without a quorum cannot bring such a write through an isolation, or leave it with a neighbour.
    fn may_lose_a_write(&self, key: usize) -> bool {
        let Absence { cuts, stranded, has_failed_over, .. } = &self.absence;
        let Some((first, last)) = cuts.first().zip(cuts.last()) else { return false };
        let is_known = self.calls_on(key).any(|record| record.at <= last + LAST_SECOND_MS);
        is_known
            && self.calls_on(key).any(|record| {
                !matches!(record.op, Op::Incr { .. } | Op::Limit { .. } | Op::Get { .. })
                    && record.done + LAST_SECOND_MS >= *first
                    && (*has_failed_over || self.drops_copies() && stranded.contains(&record.place))
            })
    }

    /// The model after the calls on `key`. `None`: an increment may have missed its counter.
    fn model_of(&self, key: usize, excuses: impl Fn(&Record) -> bool) -> Result<Option<one_host::Key>, String> {
        let play_as_on_one_host = |mut model: one_host::Key, record: &&Record| {
            let mut call = call_of(record);
            if record.op.is_conditional() && call.answer == Answer::Refused && self.may_stay_unresolved(record) {
                call.answer = Answer::Unknown;
            }
            let is_refused_hit = matches!((&record.op, &record.ret), (Op::Limit { .. }, Ret::Done(false)));
            if let Err(why) = model.play(&call) {
                // A copy may have come without the answer. The hit itself has then filled the window of its estimate.
                (is_refused_hit && has_timed_out(record)).then_some(()).ok_or(why)?;
                model.play(&one_host::Call { answer: Answer::Found(true), ..call })?;
                model.play(&call)?;
            } else if excuses(record) {
                // The owner may have counted a hit whose estimate was a refusal.
                model.excuse(if is_refused_hit { -1 } else { amount_of(record) });
            }
            Ok(model)
        };
        let play = |model: one_host::Key, record: &&Record| {
            let ended = model.if_missing(record.at, record.done).filter(|_| self.may_find_ended_counter(record));
            ended.into_iter().map(Ok).fold(play_as_on_one_host(model, record), one_host::Key::either)
        };
        let mut model = one_host::Key::default();
        let calls: Vec<&Record> = self.calls_on(key).collect();
        for calls in calls.chunk_by(|_, next| next.is_concurrent && key >= SHARED_KEYS) {
            if calls.iter().any(|record| model.may_have_slipped(record.done)) {
                return Ok(None);
            }
            let reversed = (calls.len() > 1).then(|| calls.iter().rev().try_fold(model.clone(), play));
            model = reversed.into_iter().fold(calls.iter().try_fold(model, play), one_host::Key::either)?;
        }
        Ok(Some(model).filter(|model| !model.may_have_slipped(self.run.now)))
    }

    /// The value that a conditional call must find now, if the model knows it.
    pub(super) fn sure_value(&self, key: usize) -> Option<i64> {
        self.model_of(key, |_| false).ok()??.sure_value(self.run.now, self.run.now + WAIT_MAX_MS)
    }

    fn end_of(&self, key: usize) -> Option<(i64, Option<u64>)> {
        let (_, machine) = check::keepers(&self.run, key).next()?;
        let state = machine.store.state(self.run.workload.keys[key].key.as_key()).unwrap()?;
        Some((counter_value(&state)?, state.ttl_ms))
    }

    /// Returns whether the key had to be exact.
    fn judge_key(&self, key: usize) -> Result<bool, String> {
        if self.may_lose_a_write(key) || key >= SHARED_KEYS && self.may_begin_unheard(key) {
            return Ok(false);
        }
        let Some(model) = self.model_of(key, |record| self.is_excused(record))? else { return Ok(false) };
        // A new counter that has lost all its amounts leaves no key.
        let is_all_excused = self.may_begin_unheard(key) && self.calls_on(key).all(|record| self.is_excused(record));
        let end = self.end_of(key);
        if !(end.is_none() && is_all_excused && model.ends_as(Some((0, None)), self.run.now).is_ok()) {
            model.ends_as(end, self.run.now)?;
        }
        Ok(!self.calls_on(key).any(|record| self.is_excused(record) && amount_of(record) != 0))
    }

    pub(super) fn judge(&self, verdict: &mut Verdict) {
        let records = &self.run.workload.records;
        for key in records.iter().map(|record| record.key).collect::<BTreeSet<usize>>() {
            if self.tokens().contains(&key) {
                let is_session = self.run.workload.keys[key].key.as_key().is_session();
                let Verdict { tokens, tokens_exact, sessions, sessions_exact, .. } = verdict;
                let (all, exact) = if is_session { (sessions, sessions_exact) } else { (tokens, tokens_exact) };
                *all += 1;
                match self.judge_token(key) {
                    Ok(is_exact) => *exact += u64::from(is_exact),
                    Err(why) => verdict.violations.push(format!("{}: {why}", self.name_of(key))),
                }
                continue;
            }
            verdict.counters += 1;
            match self.judge_key(key) {
                Ok(is_exact) => verdict.counters_exact += u64::from(is_exact),
                Err(why) => verdict.violations.push(format!("{}: {why}", self.name_of(key))),
            }
        }
        let lack_of =
            |key| self.calls_on(key).map(amount_of).sum::<i64>().abs_diff(self.end_of(key).map_or(0, |it| it.0));
        let missing: u64 = (0..SHARED_KEYS).map(lack_of).sum();
        let reportable = records.iter().filter(|it| self.is_excused(it) || self.may_be_reported(it));
        let excused: u64 = reportable.map(|it| amount_of(it).unsigned_abs()).sum();
        let open: u64 = self.run.running().map(|(_, machine, _)| crate::php::unresolved(machine)).sum();
        let lost = self.run.lost(Lost::Unresolved) + self.run.lost(Lost::Absent) + open;
        if !(missing..=excused).contains(&lost) {
            let lacks: Vec<_> = (0..SHARED_KEYS).map(|key| (self.name_of(key), lack_of(key))).collect();
            let counts = format!("{lost} are reported as lost: {missing} are missing, {excused} are excused");
            verdict.violations.push(format!("{counts}; by key {lacks:?}"));
        }
        verdict.lost = lost;
    }

    fn name_of(&self, key: usize) -> String {
        let name = String::from_utf8_lossy(self.run.workload.keys[key].key.as_key().name);
        match key.checked_sub(SHARED_KEYS) {
            _ if self.tokens().contains(&key) => format!("{name} (a token)"),
            Some(own) => format!("{name} (of n{})", own / OWN_KEYS),
            None if key < SHARED_KEYS / 2 => format!("{name} (shared, only grows)"),
            None => format!("{name} (shared)"),
        }
    }
}

pub(super) fn has_timed_out(record: &Record) -> bool {
    record.degraded && record.done > record.at + STEP_MS
}

fn amount_of(record: &Record) -> i64 {
    if matches!(record.op, Op::Limit { .. }) { 1 } else { record.delta() as i64 }
}

fn call_of(record: &Record) -> one_host::Call {
    let number = |text: &[u8]| canonical_integer(text).expect("a number");
    let function = match record.op {
        Op::Incr { ttl_ms, .. } => Function::Incr { by: record.delta() as i64, ttl_ms },
        Op::Expire { ttl_ms } => Function::Expire { ttl_ms },
        Op::Del => Function::Del,
        Op::Set { ref value, ttl_ms, .. } => Function::Set { value: number(value), ttl_ms },
        Op::Get { .. } => Function::Get,
        Op::Cas { expected: Some(ref expected), new: Some(ref new), .. } => {
            Function::Swap { expected: number(expected), new: number(new) }
        }
        Op::Append { ref value, .. } => Function::Append { digit: number(value) },
        Op::Limit { rule, .. } => Function::Hit { limit: rule.limit as i64, window_ms: rule.window_ms },
        ref other => unreachable!("no script calls {other:?}"),
    };
    let has_amount = matches!(function, Function::Incr { .. } | Function::Hit { .. });
    let answer = match record.ret {
        Ret::Nothing => Answer::Unknown,
        Ret::Refused(_) => Answer::Refused,
        // Also a degraded hit is refused only in a full window.
        Ret::Done(false) if has_amount => Answer::Found(false),
        _ if has_amount && (record.how == How::Undecided || record.is_buffered()) => {
            Answer::Waits(record.done + WAIT_MAX_MS)
        }
        // The answers on a shared key depend on the order of the hosts.
        _ if record.key < SHARED_KEYS => Answer::Degraded,
        _ if has_amount && record.degraded && record.how != How::Inline => Answer::Estimate,
        _ if record.degraded => Answer::Degraded,
        Ret::Value(value) => Answer::Value(value),
        Ret::Done(found) => Answer::Found(found),
    };
    one_host::Call { function, from: record.at, until: record.done, answer }
}
