//! Builds results of any size part by part in PHP's memory, so that `memory_limit` bounds them.
//!
//! PHP may leave by `longjmp` at that limit. So between two parts, all state lies on the stack or in PHP's memory.

use std::mem::ManuallyDrop;

use ext_php_rs::boxed::ZBox;
use ext_php_rs::ffi::zend_hash_next_index_insert;
use ext_php_rs::types::{ZendHashTable, Zval};
use kv_store::error::Refusal;
use kv_store::record::{Key, KeyBuf};

use super::args::in_namespace;
use super::functions::{Got, count_read};
use super::host;
use super::memory_limit::{bounded, is_exceeded};
use super::value::{parked, set_text, text_in};
use crate::bridge::{Scope, Walk};

/// The most keys that are read together.
const WINDOW: usize = 16_384;

/// The values of the keys in `names`, a list of strings. A missing key gives null. Errors: the store's refusals.
pub fn values(names: &ZendHashTable) -> Result<ZBox<ZendHashTable>, Refusal> {
    let mut values = ZendHashTable::with_capacity(names.len() as u32);
    let mut first = names.len();
    let mut is_degraded = false;
    for (at, name) in texts(names).enumerate() {
        let mut value = Zval::new();
        match host().get_here(in_namespace(name), Got::of)? {
            Some(got) => {
                host().carry_degraded(&mut is_degraded);
                Got::give(&mut value, got);
            }
            // `false` marks a key that is not read yet.
            None => {
                value.set_bool(false);
                first = first.min(at);
            }
        }
        push(&mut values, value);
        if is_exceeded() {
            return Ok(values);
        }
    }
    // An empty list goes on, so that a disabled extension refuses it too.
    if first == names.len() && first != 0 {
        return Ok(values);
    }
    let is_unread = |values: &ZendHashTable, at: usize| values.get_index(at as i64).is_some_and(Zval::is_false);
    let key = |at: usize| Some((at, KeyBuf::new(in_namespace(text_in(names.get_index(at as i64)?)?))));
    loop {
        let unread = (first..names.len().min(first + WINDOW)).filter(|at| is_unread(&values, *at));
        let part = host().some_values(unread.filter_map(key), &mut is_degraded)?;
        parked(part, |part| {
            for (at, text) in bounded(part) {
                count_read(text);
                _ = values.insert_at_index(*at as i64, text.as_deref().map_or_else(Zval::new, string));
            }
        });
        match (first..names.len()).find(|at| is_unread(&values, *at)) {
            Some(next) if !is_exceeded() => first = next,
            _ => return Ok(values),
        }
    }
}

/// The names of all keys that match `pattern`. Errors: the store's refusals.
pub fn names(pattern: Key<'_>, scope: Scope) -> Result<ZBox<ZendHashTable>, Refusal> {
    let mut names = ZendHashTable::new();
    let mut walk = Walk::new(scope);
    while !walk.is_done() && !is_exceeded() {
        match host().more_keys(pattern, &mut walk)? {
            Some(found) => parked(found, |found| bounded(found).for_each(|it| _ = names.push(string(&it.name)))),
            None => names.clear(),
        }
    }
    Ok(names)
}

/// A PHP string with a copy of `bytes`.
pub fn string(bytes: &[u8]) -> Zval {
    let mut value = Zval::new();
    set_text(&mut value, bytes);
    value
}

/// The bytes of a list of strings.
pub fn texts(strings: &ZendHashTable) -> impl Iterator<Item = &[u8]> {
    (0..strings.len()).filter_map(|at| text_in(strings.get_index(at as i64)?))
}

/// Appends `value`. [`ZendHashTable::push`] would convert it, and call destructors.
pub fn push(list: &mut ZendHashTable, value: Zval) {
    // SAFETY: both are valid, and the list takes over the value's reference.
    unsafe { zend_hash_next_index_insert(list, &mut *ManuallyDrop::new(value)) };
}
