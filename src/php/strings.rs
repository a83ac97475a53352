//! Handlers of the functions that ePHPm has for strings, beside `get` and `set`.

use std::ptr;

use bytes::Bytes;
use ext_php_rs::boxed::ZBox;
use ext_php_rs::ffi::HashTable;
use ext_php_rs::types::{ZendHashTable, ZendStr, Zval};
use ext_php_rs::zend::ExecuteData;
use kv_store::error::Refusal;
use kv_store::record::KeyBuf;
use kv_store::store::{KEEP_TTL, text_of};

use super::args::{Parsed, Thrown, in_namespace, key_error, value_error};
use super::functions::{count_read, decide, functions, refuse};
use super::handler::{emit, run, warn, warn_without_key};
use super::long_lists::{push, texts};
use super::multi::{check_name, each};
use super::text::{Shown, StackText};
use super::ttl::{ArgError, Number};
use super::value::PhpValue;
use super::{ffi, host, ini, long_lists};
use crate::bridge::Taken;

functions! {
    /// `ephpm_kv_mget(array $keys): array|false`
    fn mget(args, result) {
        let table = args.table()?;
        let converted;
        // SAFETY: the table is an argument, so the call's frame keeps it alive and it cannot change.
        let mut names = unsafe { &*table };
        if !is_list_of_keys(names) {
            converted = as_strings(table)?;
            names = &converted;
            texts(names).try_for_each(check_name)?;
        }
        match long_lists::values(names) {
            Ok(values) => result.set_hashtable(values),
            Err(refusal) => {
                result.set_bool(false);
                warn_without_key(refusal);
            }
        }
    }

    /// `ephpm_kv_mset(array $values, int|float $ttl = 0, ?string $kind = null): bool`
    fn mset(args, result) {
        let (given, kind) = args.with_kind(2, |args| args.by_spec(c"h|n"))?;
        let (ttl_ms, values) = (given.milliseconds(1)?, as_strings(given.table(0))?);
        each(given.table(0), |item| item.with_name(check_name))?;
        if texts(&values).any(|value| value.len() > ini::value_max()) {
            return Err(value_error(1, ArgError(c"must contain no value that is longer than ephpm_kv.value_max")));
        }
        let mut keys = Vec::new();
        each(given.table(0), |item| {
            keys.push(item.with_name(key_of));
            Ok(())
        })?;
        let stored = host().set_all(kind, keys.into_iter().zip(texts(&values)), ttl_ms);
        result.set_bool(stored.is_ok());
        if let Err((at, refusal)) = stored {
            let mut indexes = 0..;
            each(given.table(0), |item| {
                if indexes.next() == Some(at) {
                    item.with_name(|name| warn(name, refusal));
                }
                Ok(())
            })?;
        }
    }

    /// `ephpm_kv_getdel(string $key): ?string`
    fn getdel(args, result) {
        let key = args.key()?;
        match host().get_and_delete(in_namespace(key)) {
            Ok(Taken::Value(value)) => counted(Some(value)).return_in(result),
            Ok(Taken::Nothing) => counted(None).return_in(result),
            Err(Refusal::NoOwner) => {}
            Ok(Taken::Changing) => emit(&StackText::new(format_args!("key \"{}\": it changes too often to be taken", Shown(key)))),
            Err(refusal) => warn(key, refusal),
        }
    }

    /// `ephpm_kv_getex(string $key, int|float $ttl): ?string`
    fn getex(args, result) {
        let (key, ttl_ms) = args.key_and_ttl()?;
        match host().get_and_expire(in_namespace(key), ttl_ms) {
            Ok(state) => counted(state.as_ref().and_then(text_of)).return_in(result),
            Err(refusal) => warn(key, refusal),
        }
    }

    /// `ephpm_kv_persist(string $key): bool`
    fn persist(args, result) {
        let key = args.key()?;
        match host().persist(in_namespace(key)) {
            Ok(had_expiry) => result.set_bool(had_expiry),
            Err(refusal) => refuse(result, key, refusal),
        }
    }

    /// `ephpm_kv_strlen(string $key): int`
    fn strlen(args, result) {
        let key = args.key()?;
        let len = host().len(in_namespace(key));
        result.set_long(len.unwrap_or(0));
        len.err().into_iter().for_each(|refusal| warn(key, refusal));
    }

    /// `ephpm_kv_type(string $key): string`
    fn type_of(args, result) {
        let key = args.key()?;
        let exists = host().exists(in_namespace(key));
        result.set_zend_string(ZendStr::new(if exists == Ok(true) { "string" } else { "none" }, false));
        exists.err().into_iter().for_each(|refusal| warn(key, refusal));
    }

    /// `ephpm_kv_set_if_eq(string $key, string $expected, string $value, int|float $ttl = 0, ?string $kind = null): bool`
    fn set_if_eq(args, result) {
        let (given, kind) = args.with_kind(4, |args| args.by_spec(c"SSS|n"))?;
        let (key, expected, value) = (given.key()?, given.value(1)?, given.value(2)?);
        let keeps = matches!(given.number(3), Some(Number::Int(-1) | Number::Float(-1.0)));
        let ttl_ms = if keeps { Some(KEEP_TTL) } else { given.milliseconds(3)? };
        decide(result, key, host().cas_as(kind, in_namespace(key), Some(expected), Some(value), ttl_ms));
    }

    /// `ephpm_kv_del_if_eq(string $key, string $expected): bool`
    fn del_if_eq(args, result) {
        let (key, expected) = args.key_and_value()?;
        decide(result, key, host().cas(in_namespace(key), Some(expected), None, None));
    }
}

/// Whether `table` has only valid keys, under the indices from 0 in their order.
fn is_list_of_keys(table: &ZendHashTable) -> bool {
    const HASH_FLAG_PACKED: u32 = 1 << 2;
    // SAFETY: all members of the union are plain integers.
    let is_packed = unsafe { table.u.flags } & HASH_FLAG_PACKED != 0;
    is_packed && texts(table).filter(|name| key_error(name).is_none()).count() == table.len()
}

fn key_of(name: &[u8]) -> KeyBuf {
    KeyBuf::new(in_namespace(name))
}

/// The result of a read, which counts as a hit or a miss.
fn counted(value: Option<Bytes>) -> PhpValue {
    count_read(&value);
    value.map_or(PhpValue::Null, PhpValue::text)
}

/// Converts the values of the first argument to strings. PHP's memory holds them, because `__toString()` may `longjmp`.
fn as_strings(table: *mut HashTable) -> Parsed<ZBox<ZendHashTable>> {
    let mut strings = ZendHashTable::new();
    each(table, |item| {
        // Strings are copied too, so that `memory_limit` bounds the copies that a write makes of them.
        let mut string = Zval::new();
        // SAFETY: called from within a function call; the format has no conversions. A converted string is the caller's.
        unsafe {
            if item.value.dereference().is_array() {
                ffi::zend_argument_type_error(1, c"must contain no array".as_ptr());
                return Err(Thrown);
            }
            let converted = ptr::NonNull::new(ffi::zval_try_get_string_func(item.value)).ok_or(Thrown)?;
            string.set_zend_string(ZendStr::new(ZBox::<ZendStr>::from_raw(converted.as_ptr()).as_bytes(), false));
        }
        push(&mut strings, string);
        Ok(())
    })?;
    Ok(strings)
}
