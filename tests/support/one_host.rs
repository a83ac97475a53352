//! What calls do to a counter on a single host. It shares no code with the store.
//!
//! Times are milliseconds on one clock.

use std::collections::BTreeSet;

/// A counter may end so much earlier or later than on one host: copies of its TTL take time on their way.
pub const SLACK_MS: u64 = 250;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Function {
    /// The TTL applies if the call creates the counter.
    Incr {
        by: i64,
        ttl_ms: Option<u64>,
    },
    /// Without a TTL it removes the expiry.
    Expire {
        ttl_ms: Option<u64>,
    },
    Del,
    Set {
        value: i64,
        ttl_ms: Option<u64>,
    },
    /// A fresh read.
    Get,
    /// It sets `new` without an expiry if the key has `expected`.
    Swap {
        expected: i64,
        new: i64,
    },
    /// It appends a digit. The answer is the new length.
    Append {
        digit: i64,
    },
    /// It counts 1 in a fixed window if that has room. The answer says whether it had; a degraded one says that it had.
    Hit {
        limit: i64,
        window_ms: u64,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Answer {
    /// The new value.
    Value(i64),
    /// Whether the key was there.
    Found(bool),
    /// The call must take effect, and may have answered anything.
    Degraded,
    /// The same for an increment that had no result when it returned. Later answers may lack its amount.
    Estimate,
    /// The same for one that waits on its host until this time. If its counter expires before, it may count in the next.
    Waits(u64),
    /// The call must not take effect.
    Refused,
    /// The caller has ended meanwhile, so the call may or may not take effect.
    Unknown,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Call {
    pub function: Function,
    pub from: u64,
    pub until: u64,
    pub answer: Answer,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Counter {
    pub value: i64,
    /// The earliest and the latest moment of its expiry.
    pub expiry: Option<(u64, u64)>,
    /// The sums of the negative and of the positive amounts that have got estimates.
    estimated: (i64, i64),
    /// See [`Answer::Waits`].
    waits_until: u64,
}

impl Call {
    /// The state after the call, and the right answer.
    fn apply(&self, before: Option<Counter>, slack_ms: u64) -> (Option<Counter>, Answer) {
        let until = if let Answer::Waits(until) = self.answer { until } else { self.until };
        let expiry = |ttl_ms: Option<u64>| {
            ttl_ms.map(|ttl_ms| ((self.from + ttl_ms).saturating_sub(slack_ms), until + ttl_ms + slack_ms))
        };
        let new = |value, ttl_ms| Counter { value, expiry: expiry(ttl_ms), estimated: (0, 0), waits_until: 0 };
        match self.function {
            Function::Incr { by, ttl_ms } => {
                let mut counter = before.unwrap_or(new(0, ttl_ms));
                counter.value += by;
                if let Answer::Waits(until) = self.answer {
                    counter.waits_until = until;
                }
                if matches!(self.answer, Answer::Estimate | Answer::Waits(_)) {
                    counter.estimated = (counter.estimated.0 + by.min(0), counter.estimated.1 + by.max(0));
                }
                (Some(counter), Answer::Value(counter.value))
            }
            Function::Expire { ttl_ms } => {
                (before.map(|counter| Counter { expiry: expiry(ttl_ms), ..counter }), Answer::Found(before.is_some()))
            }
            // A hit may be allowed while earlier ones wait for their results.
            Function::Hit { limit, .. }
                if before.is_some_and(|it| match self.answer {
                    Answer::Found(true) => it.value - it.estimated.1 >= limit,
                    answer => answer == Answer::Found(false) && it.value >= limit,
                }) =>
            {
                (before, Answer::Found(false))
            }
            Function::Hit { window_ms, .. } => {
                let function = Function::Incr { by: 1, ttl_ms: Some(window_ms) };
                (Self { function, ..*self }.apply(before, slack_ms).0, Answer::Found(true))
            }
            Function::Swap { expected, new: value } if before.is_some_and(|it| it.value == expected) => {
                (Some(new(value, None)), Answer::Found(true))
            }
            Function::Swap { .. } => (before, Answer::Found(false)),
            Function::Append { digit } => {
                let text = format!("{}{digit}", before.map_or(String::new(), |it| it.value.to_string()));
                let value = text.parse().expect("a number");
                (Some(Counter { value, ..before.unwrap_or(new(0, None)) }), Answer::Value(text.len() as i64))
            }
            Function::Del => (None, Answer::Found(before.is_some())),
            Function::Set { value, ttl_ms } => (Some(new(value, ttl_ms)), Answer::Found(true)),
            Function::Get => (before, before.map_or(Answer::Found(false), |counter| Answer::Value(counter.value))),
        }
    }

    fn has_answered(&self, after: Option<Counter>, right: Answer) -> bool {
        match (self.answer, right, after) {
            (Answer::Value(value), Answer::Value(right), Some(Counter { estimated: (least, most), .. })) => {
                (least..=most).contains(&(right - value))
            }
            _ => self.answer == right,
        }
    }
}

/// Every state that a key can have. There are several only around an expiry, or after a call without an answer.
#[derive(Clone, Debug)]
pub struct Key {
    states: BTreeSet<Option<Counter>>,
    slack_ms: u64,
}

impl Default for Key {
    fn default() -> Self {
        Self::with_slack(SLACK_MS)
    }
}

impl Key {
    /// A missing key, whose counters may end so much earlier or later than on one host.
    pub fn with_slack(slack_ms: u64) -> Self {
        Self { states: [None].into(), slack_ms }
    }

    /// Its states at some moment between two times.
    fn between(&self, from: u64, until: u64) -> BTreeSet<Option<Counter>> {
        let expiries = || self.states.iter().flatten().filter_map(|counter| counter.expiry);
        let has_ended = |state: &Option<Counter>| state.and_then(|it| it.expiry).is_some_and(|(_, last)| last < from);
        let living = self.states.iter().copied().filter(|state| !has_ended(state));
        living.chain(expiries().any(|(first, _)| first <= until).then_some(None)).collect()
    }

    /// Whether an increment may have missed its counter by `now`. No later call can be judged then.
    pub fn may_have_slipped(&self, now: u64) -> bool {
        self.states.iter().flatten().any(|it| it.expiry.is_some_and(|(first, _)| first < it.waits_until.min(now)))
    }

    /// Plays the next call. Errors: no state gives its answer.
    pub fn play(&mut self, call: &Call) -> Result<(), String> {
        let before = self.between(call.from, call.until);
        let applied = before.iter().map(|state| call.apply(*state, self.slack_ms));
        let after: BTreeSet<Option<Counter>> = match call.answer {
            Answer::Refused => before.clone(),
            Answer::Degraded | Answer::Waits(_) => applied.map(|(state, _)| state).collect(),
            Answer::Estimate => applied.map(|(state, _)| state).chain(self.left_empty(call, &before)).collect(),
            Answer::Unknown => applied.map(|(state, _)| state).chain(before.iter().copied()).collect(),
            _ => applied.filter(|(state, right)| call.has_answered(*state, *right)).map(|(state, _)| state).collect(),
        };
        if after.is_empty() {
            return Err(format!("{call:?}, but one host has {before:?}"));
        }
        self.states = after;
        Ok(())
    }

    /// The state after an increment without an answer, if the owner has counted it and the counter has expired during the
    /// call. The caller cannot tell that from a call that has not arrived, so it has begun the next counter.
    fn left_empty(&self, call: &Call, before: &BTreeSet<Option<Counter>>) -> Option<Option<Counter>> {
        let Function::Incr { ttl_ms, .. } = call.function else { return None };
        let may_expire = |it: &Counter| it.expiry.is_some_and(|(first, _)| first <= call.until);
        let empty = Call { function: Function::Incr { by: 0, ttl_ms }, ..*call };
        before.iter().flatten().any(may_expire).then(|| empty.apply(None, self.slack_ms).0)
    }

    /// The key after either of two orders of the same calls. Errors: neither gives their answers.
    pub fn either(one: Result<Self, String>, other: Result<Self, String>) -> Result<Self, String> {
        match (one, other) {
            (Ok(one), Ok(other)) => Ok(Self { states: &one.states | &other.states, ..one }),
            (one, other) => other.or(one),
        }
    }

    /// A missing key, if this one may be missing at some moment between two times.
    pub fn if_missing(&self, from: u64, until: u64) -> Option<Self> {
        self.between(from, until).contains(&None).then(|| Self::with_slack(self.slack_ms))
    }

    /// Lets the amount `by` of the last call be lost, although its counter has begun.
    pub fn excuse(&mut self, by: i64) {
        let without: Vec<_> =
            self.states.iter().flatten().map(|it| Some(Counter { value: it.value - by, ..*it })).collect();
        self.states.extend(without);
    }

    /// The value, if the key can have only one at any moment between two times, and no amount of it waits.
    pub fn sure_value(&self, from: u64, until: u64) -> Option<i64> {
        let states = self.between(from, until);
        (*states.first()?).filter(|it| states.len() == 1 && it.estimated == (0, 0)).map(|it| it.value)
    }

    /// Compares the value and the remaining TTL that were read `at` the end. Errors: no state has them.
    pub fn ends_as(&self, found: Option<(i64, Option<u64>)>, at: u64) -> Result<(), String> {
        let is_it = |state: &Option<Counter>| match (state, found) {
            (Some(Counter { value, expiry: Some((first, last)), .. }), Some((found, Some(ttl_ms)))) => {
                *value == found && (*first..=*last).contains(&(at + ttl_ms))
            }
            (Some(Counter { value, expiry: None, .. }), Some((found, None))) => *value == found,
            (state, found) => state.is_none() && found.is_none(),
        };
        let states = self.between(at, at);
        if states.iter().any(is_it) {
            Ok(())
        } else {
            Err(format!("it is {found:?} at {at}, but one host has {states:?}"))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const INCR: Function = Function::Incr { by: 1, ttl_ms: None };
    const EXPIRE: Function = Function::Expire { ttl_ms: Some(1_000) };

    fn after(calls: &[(u64, Function, Answer)]) -> Result<Key, String> {
        let mut key = Key::default();
        for (at, function, answer) in calls.iter().copied() {
            key.play(&Call { function, from: at, until: at, answer })?;
        }
        Ok(key)
    }

    #[test]
    fn degraded_calls_must_take_effect_in_their_order() {
        let key = after(&[(0, INCR, Answer::Degraded), (1, EXPIRE, Answer::Degraded)]).unwrap();
        assert!(key.ends_as(Some((1, Some(900))), 100).is_ok());
        for wrong in [None, Some((1, None)), Some((2, Some(900))), Some((1, Some(5_000)))] {
            assert!(key.ends_as(wrong, 100).is_err(), "{wrong:?}");
        }
    }

    #[test]
    fn an_answer_may_lack_an_estimated_amount_but_the_end_may_not() {
        for (first, right) in [(Answer::Degraded, &[2][..]), (Answer::Estimate, &[1, 2])] {
            for value in 0..=3 {
                let key = after(&[(0, INCR, first), (1, INCR, Answer::Value(value))]);
                assert_eq!(key.is_ok(), right.contains(&value), "{value} after {first:?}");
                assert!(key.iter().all(|key| key.ends_as(Some((1, None)), 2).is_err()));
            }
        }
    }

    #[test]
    fn only_around_its_expiry_may_a_counter_go_on_or_begin_again() {
        for (at, right) in [(500, &[2][..]), (1_000, &[1, 2]), (1_500, &[1])] {
            for value in 1..=3 {
                let calls =
                    [(0, INCR, Answer::Value(1)), (0, EXPIRE, Answer::Found(true)), (at, INCR, Answer::Value(value))];
                assert_eq!(after(&calls).is_ok(), right.contains(&value), "{value} at {at}");
            }
        }
    }

    #[test]
    fn only_an_estimate_around_the_expiry_may_leave_an_empty_counter() {
        for (at, answer, is_right) in [
            (500, Answer::Estimate, false),
            (1_000, Answer::Estimate, true),
            (1_000, Answer::Degraded, false),
            (1_500, Answer::Estimate, false),
        ] {
            let key = after(&[(0, INCR, Answer::Value(1)), (0, EXPIRE, Answer::Found(true)), (at, INCR, answer)]);
            assert_eq!(key.unwrap().ends_as(Some((0, None)), 9_000).is_ok(), is_right, "{answer:?} at {at}");
        }
    }

    #[test]
    fn a_refused_call_changes_nothing_and_an_unanswered_one_may() {
        let key =
            after(&[(0, INCR, Answer::Value(1)), (1, Function::Del, Answer::Refused), (2, INCR, Answer::Unknown)]);
        let is_right = |value| key.as_ref().unwrap().ends_as(Some((value, None)), 3).is_ok();
        assert_eq!([0, 1, 2, 3].map(is_right), [false, true, true, false]);
    }
}
