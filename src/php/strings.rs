//! Handlers of the functions that ePHPm has for strings, beside `get` and `set`.

use std::ptr;

use ext_php_rs::boxed::ZBox;
use ext_php_rs::types::{ZendHashTable, ZendStr};
use kv_store::error::Refusal;
use kv_store::record::KeyBuf;
use kv_store::store::{KEEP_TTL, text_of};

use super::args::{in_namespace, key_error};
use super::functions::give_read;
use super::handler::{Failure, Fallible, decided, emit, handlers, value_error, warn};
use super::long_lists::{push, string, texts};
use super::multi::{check_name, each};
use super::text::Shown;
use super::ttl::Number;
use super::value::set_text;
use super::{ffi, host, ini, long_lists};
use crate::bridge::Taken;

handlers! {
    /// `ephpm_kv_mget(array $keys): array|false`
    fn ephpm_kv_mget(args, result) {
        let converted;
        let mut names = args.table(0);
        if !is_list_of_keys(names) {
            converted = as_strings(names)?;
            names = &converted;
            texts(names).try_for_each(check_name)?;
        }
        result.set_hashtable(long_lists::values(names)?);
    }

    /// `ephpm_kv_mset(array $values, int|float $ttl = 0, ?string $kind = null): bool`
    fn ephpm_kv_mset(args, result) {
        let kind = args.kind(2)?;
        let ttl_ms = args.milliseconds(1)?;
        let table = args.table(0);
        let values = as_strings(table)?;
        each(table, |item| item.with_name(check_name))?;
        if texts(&values).any(|value| value.len() > ini::value_max()) {
            return Err(value_error(1, "must contain no value that is longer than ephpm_kv.value_max"));
        }
        let keys = each(table, |item| Ok(item.with_name(|name| KeyBuf::new(in_namespace(name)))))?;
        let stored = host().set_all(kind, keys.into_iter().zip(texts(&values)), ttl_ms);
        result.set_bool(stored.is_ok());
        if let Err((at, refusal)) = stored {
            each(table, |item| {
                if item.at == at {
                    item.with_name(|name| warn(name, refusal));
                }
                Ok(())
            })?;
        }
    }

    /// `ephpm_kv_getdel(string $key): ?string`
    fn ephpm_kv_getdel(args, result) {
        let key = args.key()?;
        match host().get_and_delete(key) {
            Ok(Taken::Value(value)) => give_read(result, value),
            Err(Refusal::NoOwner) => {}
            Ok(Taken::Changing) => emit(format_args!("key \"{}\": it changes too often to be taken", Shown(key.name))),
            Err(refusal) => warn(key.name, refusal),
        }
    }

    /// `ephpm_kv_getex(string $key, int|float $ttl): ?string`
    fn ephpm_kv_getex(args, result) {
        let state = host().get_and_expire(args.key()?, args.milliseconds(1)?)?;
        give_read(result, state.as_ref().and_then(text_of));
    }

    /// `ephpm_kv_persist(string $key): bool`
    fn ephpm_kv_persist(args, result) {
        result.set_bool(host().persist(args.key()?)?);
    }

    /// `ephpm_kv_strlen(string $key): int`
    fn ephpm_kv_strlen(args, result) {
        result.set_long(host().len(args.key()?)?);
    }

    /// `ephpm_kv_type(string $key): string`
    fn ephpm_kv_type(args, result) {
        let exists = host().exists(args.key()?);
        set_text(result, if exists == Ok(true) { "string" } else { "none" });
        exists?;
    }

    /// `ephpm_kv_set_if_eq(string $key, string $expected, string $value, int|float $ttl = 0, ?string $kind = null): bool`
    fn ephpm_kv_set_if_eq(args, result) {
        let kind = args.kind(4)?;
        let key = args.key()?;
        let expected = args.value(1)?;
        let value = args.value(2)?;
        let keeps = matches!(args.number(3), Some(Number::Int(-1) | Number::Float(-1.0)));
        let ttl_ms = if keeps { Some(KEEP_TTL) } else { args.milliseconds(3)? };
        result.set_bool(decided(host().cas_as(kind, key, Some(expected), Some(value), ttl_ms))?);
    }

    /// `ephpm_kv_del_if_eq(string $key, string $expected): bool`
    fn ephpm_kv_del_if_eq(args, result) {
        result.set_bool(decided(host().cas(args.key()?, Some(args.value(1)?), None, None))?);
    }
}

/// Whether `table` has only valid keys, under the indices from 0 in their order.
fn is_list_of_keys(table: &ZendHashTable) -> bool {
    const HASH_FLAG_PACKED: u32 = 1 << 2;
    // SAFETY: all members of the union are plain integers.
    let is_packed = unsafe { table.u.flags } & HASH_FLAG_PACKED != 0;
    is_packed && texts(table).filter(|name| key_error(name).is_none()).count() == table.len()
}

/// Converts the values of the first argument to strings. PHP's memory holds them, because `__toString()` may `longjmp`.
fn as_strings(table: &ZendHashTable) -> Fallible<ZBox<ZendHashTable>> {
    let mut strings = ZendHashTable::new();
    each(table, |item| {
        // SAFETY: called from within a function call; the format has no conversions.
        // A converted string is the caller's.
        let converted = unsafe {
            if item.value.array().is_some() {
                ffi::zend_argument_type_error(1, c"must contain no array".as_ptr());
                return Err(Failure::Thrown);
            }
            let converted = ptr::NonNull::new(ffi::zval_try_get_string_func(item.value)).ok_or(Failure::Thrown)?;
            ZBox::<ZendStr>::from_raw(converted.as_ptr())
        };
        // Strings are copied too, so that `memory_limit` bounds the copies that a write makes of them.
        push(&mut strings, string(converted.as_bytes()));
        Ok(())
    })?;
    Ok(strings)
}
