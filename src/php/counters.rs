//! Handlers of the functions that bound and drain counters.

use kv_node::drain::{Batch, PREFIX_LEN_MAX};
use kv_store::error::Refusal;

use super::handler::{decided, emit, handlers, value_error, warn};
use super::host;
use super::text::Shown;
use super::value::{Fields, PhpValue, fields, give};
use crate::bridge::{DrainError, Drained};

handlers! {
    /// `ephpm_kv_incr_within(string $key, int $by, int $min, int $max, int|float $ttl = 0, ?string $kind = null): int|false`
    fn ephpm_kv_incr_within(args, result) {
        let kind = args.kind(5)?;
        let key = args.key()?;
        let ttl_ms = args.milliseconds(4)?;
        let bounds = args.int(2)..=args.int(3);
        if bounds.is_empty() {
            return Err(value_error(4, "must be greater than or equal to argument #3 ($min)"));
        }
        match decided(host().incr_within(kind, key, args.int(1), bounds, ttl_ms))? {
            Some(value) => result.set_long(value),
            None => result.set_bool(false),
        }
    }

    /// `ephpm_kv_drain(string $prefix, int $committed): array|false`
    fn ephpm_kv_drain(args, result) {
        let prefix = args.key()?;
        let committed = args.int(1);
        if prefix.name.len() > PREFIX_LEN_MAX {
            return Err(value_error(1, "must be at most 1000 bytes long"));
        }
        if !(0..i64::MAX).contains(&committed) {
            return Err(value_error(2, "must be 0 or the number of a batch"));
        }
        let tell = |why: std::fmt::Arguments<'_>| emit(format_args!("prefix \"{}\": {why}", Shown(prefix.name)));
        result.set_bool(false);
        match host().drain(prefix, committed as u64) {
            Ok(Drained { batch, last, lacks_room, lacks_cover }) => {
                give(result, as_fields(batch));
                if last < committed as u64 {
                    tell(format_args!("the store has lost the batches after {last}, so some amounts may come again"));
                }
                if lacks_cover {
                    tell(format_args!("too many prefixes are drained, so its counters lose their last gains when they expire"));
                }
                if lacks_room {
                    tell(format_args!("new counters wait, because their marks have no room (ephpm_kv.memory)"));
                }
            }
            Err(DrainError::Outdated { last }) => tell(format_args!("$committed is too old: the last batch is {last}")),
            Err(DrainError::Overwritten) => tell(format_args!("a script has overwritten a key of this drain")),
            Err(DrainError::Refused(Refusal::NoOwner)) => {}
            Err(DrainError::Refused(refusal)) => warn(prefix.name, refusal),
        }
    }
}

fn as_fields(batch: Batch) -> Fields {
    let amounts = batch.gains.into_iter().map(|gain| (gain.name, PhpValue::Signed(gain.amount)));
    fields! { batch: batch.number, amounts: PhpValue::Table(amounts.collect()), more: batch.cursor.is_some() }
}
