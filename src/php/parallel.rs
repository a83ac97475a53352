//! `ephpm_kv_parallel`: different calls on different keys in one round trip.
//!
//! It works in parts, so that `memory_limit` bounds it. Between two parts, all state lies on the stack or in PHP's memory.

use std::mem::ManuallyDrop;

use bytes::Bytes;
use ext_php_rs::boxed::ZBox;
use ext_php_rs::ffi::HashTable;
use ext_php_rs::types::{ZendHashTable, ZendStr, Zval};
use ext_php_rs::zend::ExecuteData;
use kv_store::error::Refusal;
use kv_store::kind::Kind;
use kv_store::record::KeyBuf;
use kv_store::store::Op;

use super::args::{Parsed, Thrown, in_namespace, value_error};
use super::functions::{count_read, functions, parked};
use super::handler::{run, warn};
use super::multi::{ArrayElement, check_name, each, exception_pending, new_table};
use super::text::{Shown, StackText};
use super::ttl::{ArgError, Number, milliseconds_or_none};
use super::{ffi, host, ini};
use crate::bridge::{Answer, PART_BYTES, Read, Step};

const CALLS_MAX: usize = 4_096;

/// What a call must do, as the end of an error message.
type Fault = &'static str;

const NO_CALL: Fault = "be a list of a known name and its arguments";

functions! {
    /// `ephpm_kv_parallel(array $calls): array`
    fn parallel(args, result) {
        let (calls, mut count) = (args.table()?, 0);
        numbered(calls, |at, item| {
            count += 1;
            if at == CALLS_MAX {
                return Err(value_error(1, ArgError(c"must contain at most 4096 calls")));
            }
            item.with_name(check_name)?;
            step_of(item.value, |_| Bytes::new()).map(drop).map_err(|fault| reject(&item, fault))
        })?;
        let results = new_table(calls);
        // SAFETY: the table is new and has no other reference. From here on the result owns it.
        result.set_hashtable(unsafe { ZBox::from_raw(results) });
        let (mut ends, mut is_degraded) = ([None; CALLS_MAX], false);
        while ends[..count].contains(&None) {
            run_part(calls, results, &mut ends, &mut is_degraded)?;
        }
        // A warning may run a script, which could change a call through a reference. So the warnings come last.
        numbered(calls, |at, item| {
            if let Some(Err(refusal)) = ends[at].filter(|end| *end != Err(Refusal::NoOwner)) {
                item.with_name(|name| warn(name, refusal));
            }
            if exception_pending() { Err(Thrown) } else { Ok(()) }
        })?;
    }
}

/// Runs some of the `calls` that have no end yet.
fn run_part(
    calls: *mut HashTable,
    results: *mut HashTable,
    ends: &mut [Option<Result<(), Refusal>>],
    is_degraded: &mut bool,
) -> Parsed<()> {
    let (mut steps, mut bytes) = (Vec::new(), 0);
    numbered(calls, |at, item| {
        if ends[at].is_none() && bytes < PART_BYTES {
            let step = step_of(item.value, |value| {
                bytes += value.len();
                Bytes::copy_from_slice(value)
            });
            steps.push((at, item.with_name(|name| KeyBuf::new(in_namespace(name))), step.expect("it was checked")));
        }
        Ok(())
    })?;
    let mut stored = Ok(());
    parked(host().parallel(steps, is_degraded), |answers| {
        stored = numbered(calls, |at, item| {
            if ends[at].is_none() {
                // A call of a later part gets a null, which keeps its place in the order.
                let mut value = ManuallyDrop::new(Zval::new());
                match answers.get(&at) {
                    Some(Ok(Answer::Value(text))) => {
                        count_read(text);
                        text.iter().for_each(|text| value.set_zend_string(ZendStr::new(text, false)));
                    }
                    Some(Ok(Answer::Done(done))) => value.set_bool(*done),
                    _ => {}
                }
                item.store(results, &mut value);
                ends[at] = answers.get(&at).map(|answer| answer.as_ref().map(drop).map_err(|refusal| *refusal));
            }
            Ok(())
        });
    });
    stored
}

fn numbered(calls: *mut HashTable, mut body: impl FnMut(usize, ArrayElement<'_>) -> Parsed<()>) -> Parsed<()> {
    let mut count = 0;
    each(calls, |item| {
        count += 1;
        body(count - 1, item)
    })
}

/// Parses a call. `copy` takes each of its values out of PHP's memory.
fn step_of(call: &Zval, mut copy: impl FnMut(&[u8]) -> Bytes) -> Result<Step, Fault> {
    let is_list = |list: &&ZendHashTable| (0..list.len()).all(|at| list.get_index(at as i64).is_some());
    let list = call.dereference().array().filter(is_list).ok_or(NO_CALL)?;
    let given = |at: i64| list.get_index(at).map(Zval::dereference).filter(|it| !it.is_null());
    let text = |at| given(at).and_then(Zval::zend_str).map(ZendStr::as_bytes);
    let mut value = |at| {
        let fitting = text(at).filter(|value| value.len() <= ini::value_max());
        fitting.map(&mut copy).ok_or("have values that are strings no longer than ephpm_kv.value_max")
    };
    let ttl_ms = |at| {
        let Some(ttl) = given(at) else { return Ok(None) };
        let seconds = ttl.long().map(Number::Int).or_else(|| ttl.double().map(Number::Float));
        seconds.and_then(|it| milliseconds_or_none(it).ok()).ok_or("have a TTL of 0 to 315576000 seconds")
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

fn reject(item: &ArrayElement<'_>, fault: Fault) -> Thrown {
    let text = item.with_name(|name| {
        StackText::<512>::new(format_args!(
            "the call for key \"{}\" must {fault}",
            Shown(&host().redact(in_namespace(name)))
        ))
    });
    // SAFETY: called from within a function call; the format takes one C string.
    unsafe { ffi::zend_argument_value_error(1, c"is invalid: %s".as_ptr(), text.as_ptr()) };
    Thrown
}
