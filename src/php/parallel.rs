//! `ephpm_kv_parallel`: different calls on different keys in one round trip.
//!
//! It works in parts, so that `memory_limit` bounds it. Between two parts, all state lies on the stack or in PHP's memory.

use bytes::Bytes;
use ext_php_rs::types::{ZendHashTable, Zval};
use kv_store::error::Refusal;
use kv_store::kind::Kind;
use kv_store::record::KeyBuf;
use kv_store::store::Op;

use super::args::in_namespace;
use super::functions::count_read;
use super::handler::{Fallible, handlers, value_error, warn};
use super::multi::{check_name, each, return_table, stop_if_thrown};
use super::text::Shown;
use super::ttl::milliseconds_or_none;
use super::value::{number_in, parked, set_text, text_in};
use super::{host, ini};
use crate::bridge::{Answer, PART_BYTES, Read, Step};

const CALLS_MAX: usize = 4_096;

/// What a call must do, as the end of an error message.
type Fault = &'static str;

const NO_CALL: Fault = "be a list of a known name and its arguments";

handlers! {
    /// `ephpm_kv_parallel(array $calls): array`
    fn ephpm_kv_parallel(args, result) {
        let calls = args.table(0);
        each(calls, |item| {
            if item.at == CALLS_MAX {
                return Err(value_error(1, "must contain at most 4096 calls"));
            }
            item.with_name(check_name)?;
            let Err(fault) = step_of(item.value, |_| Bytes::new()) else { return Ok(()) };
            let key = item.with_name(|name| host().redact(in_namespace(name)));
            Err(value_error(1, format!("is invalid: the call for key \"{}\" must {fault}", Shown(&key))))
        })?;
        let results = return_table(result, calls);
        let mut ends = [None; CALLS_MAX];
        let mut is_degraded = false;
        while ends[..calls.len()].contains(&None) {
            run_part(calls, results, &mut ends, &mut is_degraded)?;
        }
        // A warning may run a script, which could change a call through a reference. So the warnings come last.
        each(calls, |item| {
            if let Some(Err(refusal)) = ends[item.at].filter(|end| *end != Err(Refusal::NoOwner)) {
                item.with_name(|name| warn(name, refusal));
            }
            stop_if_thrown()
        })?;
    }
}

/// Runs some of the `calls` that have no end yet.
fn run_part(
    calls: &ZendHashTable,
    results: &mut ZendHashTable,
    ends: &mut [Option<Result<(), Refusal>>],
    is_degraded: &mut bool,
) -> Fallible {
    let mut steps = Vec::new();
    let mut bytes = 0;
    each(calls, |item| {
        if ends[item.at].is_none() && bytes < PART_BYTES {
            let step = step_of(item.value, |value| {
                bytes += value.len();
                Bytes::copy_from_slice(value)
            });
            let key = item.with_name(|name| KeyBuf::new(in_namespace(name)));
            steps.push((item.at, key, step.expect("it was checked")));
        }
        Ok(())
    })?;
    parked(host().parallel(steps, is_degraded), |answers| {
        each(calls, |item| {
            if ends[item.at].is_none() {
                let answer = answers.get(&item.at);
                // A call of a later part gets a null, which keeps its place in the order.
                item.store(results, |value| match answer {
                    Some(Ok(Answer::Value(text))) => {
                        count_read(text);
                        if let Some(text) = text {
                            set_text(value, text);
                        }
                    }
                    Some(Ok(Answer::Done(done))) => value.set_bool(*done),
                    _ => {}
                });
                ends[item.at] = answer.map(|answer| answer.as_ref().map(drop).map_err(|refusal| *refusal));
            }
            Ok(())
        })
    })?;
    Ok(())
}

/// Parses a call. `copy` takes each of its values out of PHP's memory.
fn step_of(call: &Zval, mut copy: impl FnMut(&[u8]) -> Bytes) -> Result<Step, Fault> {
    let is_list = |list: &&ZendHashTable| (0..list.len()).all(|at| list.get_index(at as i64).is_some());
    let list = call.array().filter(is_list).ok_or(NO_CALL)?;
    let given = |at: i64| list.get_index(at).map(Zval::dereference).filter(|it| !it.is_null());
    let text = |at| given(at).and_then(text_in);
    let mut value = |at| {
        let fitting = text(at).filter(|value| value.len() <= ini::value_max());
        fitting.map(&mut copy).ok_or("have values that are strings no longer than ephpm_kv.value_max")
    };
    let ttl_ms = |at| {
        let Some(ttl) = given(at) else { return Ok(None) };
        number_in(ttl).and_then(|it| milliseconds_or_none(it).ok()).ok_or("have a TTL of 0 to 315576000 seconds")
    };
    let kind = |at| given(at).map(|_| text(at).and_then(Kind::asked_as).ok_or("have a known kind")).transpose();
    Ok(match (text(0).ok_or(NO_CALL)?, list.len() - 1) {
        (b"get", 0) => Step::Get(Read::VALUE),
        (b"get_fresh", 0) => Step::Get(Read::FRESH_VALUE),
        (b"get_copy", 0) => Step::GetCopy,
        (b"set", 1..=3) => Step::Write(Op::Set { value: value(1)?, ttl_ms: ttl_ms(2)?, kind: kind(3)?, over: None }),
        (b"fill", 1..=2) => Step::Write(Op::SetNx { value: value(1)?, ttl_ms: ttl_ms(2)?, kind: Some(Kind::Cache) }),
        (b"cas", 2..=4) => {
            let [expected, new] = [1, 2].map(|at| given(at).map(|_| value(at)).transpose());
            Step::Write(Op::Cas { expected: expected?, new: new?, ttl_ms: ttl_ms(3)?, kind: kind(4)? })
        }
        (b"del", 0) => Step::Write(Op::Del),
        (b"unlock_async", 1) => Step::UnlockAsync(value(1)?),
        _ => return Err(NO_CALL),
    })
}
