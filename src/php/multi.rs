//! `ephpm_kv_incr_multi`: many increments in one call.

use std::mem::ManuallyDrop;
use std::ptr;

use ext_php_rs::boxed::ZBox;
use ext_php_rs::ffi::{
    zend_hash_get_current_data_ex, zend_hash_index_update, zend_hash_move_forward_ex, zend_hash_update, zend_string,
};
use ext_php_rs::types::{ZendHashTable, Zval};

use super::args::key_error;
use super::functions::count;
use super::handler::{Failure, Fallible, handlers, value_error, warn};
use super::text::{Shown, StackText};
use super::{ffi, host, memory_limit};

handlers! {
    /// `ephpm_kv_incr_multi(array $deltas, int|float|null $ttl = null, ?string $kind = null): array`
    fn ephpm_kv_incr_multi(args, result) {
        let deltas = args.table(0);
        let ttl_ms = args.positive_milliseconds(1)?;
        let kind = args.kind(2)?;
        // Validates all elements before the first increment.
        each(deltas, |item| item.delta().map(drop))?;
        let counts = return_table(result, deltas);
        let mut is_degraded = false;
        each(deltas, |item| {
            // Checked again: an element may be a reference, and a warning below may have run a script's handler.
            let delta = item.delta()?;
            let counted = item.with_name(|name| {
                let counted = count(name, delta, ttl_ms, kind);
                host().carry_degraded(&mut is_degraded);
                counted.inspect_err(|refusal| warn(name, *refusal))
            });
            item.store(counts, |value| match counted {
                Ok(count) => value.set_long(count),
                Err(_) => value.set_bool(false),
            });
            stop_if_thrown()
        })?;
    }
}

/// One element of an array.
pub struct ArrayElement<'a> {
    /// The number of elements before it.
    pub at: usize,
    /// The string key; null if the key is `number`.
    string: *mut zend_string,
    number: u64,
    pub value: &'a Zval,
}

impl ArrayElement<'_> {
    /// Calls `body` with the key as bytes. An integer key is formatted in decimal.
    pub fn with_name<R>(&self, body: impl FnOnce(&[u8]) -> R) -> R {
        if self.string.is_null() {
            return body(StackText::<24>::new(self.number as i64).as_bytes());
        }
        // SAFETY: a key of the array, which the call's frame keeps alive.
        body(unsafe { ffi::bytes_of(self.string) })
    }

    /// The value as an amount to add. Fails if the key or the value is invalid.
    fn delta(&self) -> Fallible<i64> {
        self.with_name(check_name)?;
        let delta = self.value.dereference();
        delta.long().ok_or_else(|| {
            let key = self.with_name(|name| StackText::<512>::new(Shown(name)));
            // SAFETY: called from within a function call; the format takes two C strings.
            unsafe {
                let kind = ffi::zend_zval_type_name(delta);
                let format = c"must contain only values of type int, %s given for key \"%s\"";
                ffi::zend_argument_type_error(1, format.as_ptr(), kind, key.as_ptr());
            }
            Failure::Thrown
        })
    }

    /// Puts a value under this element's key. It is null unless `set` changes it.
    pub fn store(&self, table: &mut ZendHashTable, set: impl FnOnce(&mut Zval)) {
        let value = &mut *ManuallyDrop::new(Zval::new());
        set(value);
        // SAFETY: the key is alive, and the table takes its own reference to it. It takes the value over.
        unsafe {
            if self.string.is_null() {
                zend_hash_index_update(table, self.number, value);
            } else {
                zend_hash_update(table, self.string, value);
            }
        }
    }
}

/// Fails unless `name`, from the array in the first argument, is a valid key.
pub fn check_name(name: &[u8]) -> Fallible {
    key_error(name).map_or(Ok(()), |why| Err(value_error(1, format!("keys {why}"))))
}

/// Calls `body` with every element until it fails or exceeds `memory_limit`, and collects its results. A list of `()`
/// takes no memory.
pub fn each<T>(table: &ZendHashTable, mut body: impl FnMut(ArrayElement<'_>) -> Fallible<T>) -> Fallible<Vec<T>> {
    let table = ptr::from_ref(table).cast_mut();
    let mut position = 0;
    let mut results = Vec::new();
    // SAFETY: the table is borrowed, so its elements cannot change. Only Zend moves `position`.
    while let Some(value) = unsafe { zend_hash_get_current_data_ex(table, &raw mut position).as_ref() } {
        let mut element = ArrayElement { at: results.len(), string: ptr::null_mut(), number: 0, value };
        // SAFETY: as above.
        unsafe {
            ffi::zend_hash_get_current_key_ex(table, &mut element.string, &mut element.number, &position);
            zend_hash_move_forward_ex(table, &mut position);
        }
        results.push(body(element)?);
        if memory_limit::is_exceeded() {
            return Err(Failure::Thrown);
        }
    }
    Ok(results)
}

/// A table with room for as many elements as `model` has: no allocation can fail once counting has begun.
pub fn new_table(model: &ZendHashTable) -> ZBox<ZendHashTable> {
    let mut table = ZendHashTable::with_capacity(model.len() as u32);
    // SAFETY: the table is new, so it is empty and has no storage yet.
    unsafe { ffi::zend_hash_real_init_mixed(&mut *table) };
    table
}

/// Makes a [`new_table`] the result of the running function, and lends it.
pub fn return_table<'a>(result: &'a mut Zval, model: &ZendHashTable) -> &'a mut ZendHashTable {
    result.set_hashtable(new_table(model));
    result.array_mut().expect("it was just set")
}

/// Fails if a script's error handler has thrown.
pub fn stop_if_thrown() -> Fallible {
    if ffi::exception_pending() { Err(Failure::Thrown) } else { Ok(()) }
}
