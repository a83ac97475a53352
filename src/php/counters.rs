//! Handlers of the functions that bound and drain counters.

use ext_php_rs::types::Zval;
use ext_php_rs::zend::ExecuteData;
use kv_node::drain::{Batch, PREFIX_LEN_MAX};

use super::args::{in_namespace, value_error};
use super::functions::{decide, functions};
use super::handler::{emit, run};
use super::host;
use super::text::{Shown, StackText};
use super::ttl::ArgError;
use super::value::PhpValue;
use crate::bridge::{DrainError, Drained};

functions! {
    /// `ephpm_kv_incr_within(string $key, int $by, int $min, int $max, int|float $ttl = 0, ?string $kind = null): int|false`
    fn incr_within(args, result) {
        let (given, kind) = args.with_kind(5, |args| args.by_spec(c"Slll|n"))?;
        let (key, ttl_ms) = (given.key()?, given.milliseconds(4)?);
        let [by, min, max] = [1, 2, 3].map(|index| given.int(index).unwrap_or(0));
        if min > max {
            return Err(value_error(4, ArgError(c"must be greater than or equal to argument #3 ($min)")));
        }
        match host().incr_within(kind, in_namespace(key), by, min..=max, ttl_ms) {
            Ok(Some(value)) => result.set_long(value),
            other => decide(result, key, other.map(|_| false)),
        }
    }

    /// `ephpm_kv_drain(string $prefix, int $committed): array|false`
    fn drain(args, result) {
        let (prefix, committed) = args.key_and_int()?;
        if prefix.len() > PREFIX_LEN_MAX {
            return Err(value_error(1, ArgError(c"must be at most 1000 bytes long")));
        }
        if !(0..i64::MAX).contains(&committed) {
            return Err(value_error(2, ArgError(c"must be 0 or the number of a batch")));
        }
        let warn = |why: std::fmt::Arguments<'_>| emit(&StackText::new(format_args!("prefix \"{}\": {why}", Shown(prefix))));
        result.set_bool(false);
        match host().drain(in_namespace(prefix), committed as u64) {
            Ok(Drained { batch, last, lacks_room, lacks_cover }) => {
                as_value(batch).return_in(result);
                if last < committed as u64 {
                    warn(format_args!("the store has lost the batches after {last}, so some amounts may come again"));
                }
                if lacks_cover {
                    warn(format_args!("too many prefixes are drained, so its counters lose their last gains when they expire"));
                }
                if lacks_room {
                    warn(format_args!("new counters wait, because their marks have no room (ephpm_kv.memory)"));
                }
            }
            Err(DrainError::Outdated { last }) => warn(format_args!("$committed is too old: the last batch is {last}")),
            Err(DrainError::Overwritten) => warn(format_args!("a script has overwritten a key of this drain")),
            Err(DrainError::Refused(refusal)) => decide(result, prefix, Err(refusal)),
        }
    }
}

fn as_value(batch: Batch) -> PhpValue {
    let amounts = batch.gains.into_iter().map(|gain| (gain.name, PhpValue::Signed(gain.amount)));
    PhpValue::Map(vec![
        ("batch", PhpValue::Int(batch.number)),
        ("amounts", PhpValue::Table(amounts.collect())),
        ("more", PhpValue::Bool(batch.cursor.is_some())),
    ])
}
