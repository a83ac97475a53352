//! `ephpm_kv_incr_multi`: many increments in one call.

use std::ptr;

use ext_php_rs::boxed::ZBox;
use ext_php_rs::ffi::{
    _zend_new_array, HashTable, ext_php_rs_executor_globals, zend_array_count, zend_hash_get_current_data_ex,
    zend_hash_index_update, zend_hash_move_forward_ex, zend_hash_update, zend_string,
};
use ext_php_rs::types::Zval;
use ext_php_rs::zend::ExecuteData;

use super::args::{Args, Parsed, Thrown, in_namespace, key_error};
use super::ffi::bytes_of;
use super::text::{Shown, StackText};
use super::{ffi, handler, host, memory_limit};

/// `ephpm_kv_incr_multi(array $deltas, int|float|null $ttl = null, ?string $kind = null): array`
///
/// # Safety
/// Only PHP calls it.
pub unsafe extern "C" fn incr_multi(frame: *mut ExecuteData, result: *mut Zval) {
    handler::run(frame, result, |args, result| {
        let ((deltas, ttl_ms), kind) = args.with_kind(2, Args::table_and_optional_ttl)?;
        // Validates all elements before the first increment.
        each(deltas, |item| item.check().map(|_| ()))?;
        let counts = new_table(deltas);
        // SAFETY: the table is new and has no other reference. From here on the result owns it.
        result.set_hashtable(unsafe { ZBox::from_raw(counts) });
        let mut is_degraded = false;
        each(deltas, |item| {
            // Checked again: an element may be a reference, and a warning below may have run a script's handler.
            let delta = item.check()?;
            let mut value = Zval::new();
            let counted = item.with_name(|name| {
                let counted = match kind {
                    Some(kind) => host().incr_as(kind, in_namespace(name), delta, ttl_ms),
                    None => host().incr(in_namespace(name), delta, ttl_ms),
                };
                host().carry_degraded(&mut is_degraded);
                counted.map_err(|refusal| handler::warn(name, refusal))
            });
            match counted {
                Ok(count) => value.set_long(count),
                Err(()) => value.set_bool(false),
            }
            item.store(counts, &mut value);
            if exception_pending() { Err(Thrown) } else { Ok(()) }
        })
    });
}

/// One element of an array.
pub(super) struct ArrayElement<'a> {
    /// The string key; null if the key is `number`.
    string: *mut zend_string,
    number: u64,
    pub(super) value: &'a Zval,
}

impl ArrayElement<'_> {
    /// Calls `body` with the key as bytes. An integer key is formatted in decimal.
    pub(super) fn with_name<R>(&self, body: impl FnOnce(&[u8]) -> R) -> R {
        if self.string.is_null() {
            return body(StackText::<24>::new(format_args!("{}", self.number as i64)).as_bytes());
        }
        // SAFETY: a key of the array, which the call's frame keeps alive.
        body(unsafe { bytes_of(self.string) })
    }

    /// Returns the delta. Throws if the key or the delta is invalid.
    fn check(&self) -> Parsed<i64> {
        self.with_name(check_name)?;
        let delta = self.value.dereference();
        delta.long().ok_or_else(|| {
            let key = self.with_name(|name| StackText::<512>::new(format_args!("{}", Shown(name))));
            // SAFETY: called from within a function call; the format takes two C strings.
            unsafe {
                let kind = ffi::zend_zval_type_name(delta);
                let format = c"must contain only values of type int, %s given for key \"%s\"";
                ffi::zend_argument_type_error(1, format.as_ptr(), kind, key.as_ptr());
            }
            Thrown
        })
    }

    /// Puts `value` under this item's key.
    pub(super) fn store(&self, table: *mut HashTable, value: &mut Zval) {
        // SAFETY: `table` has room, and the key is alive; the table takes its own reference to it.
        unsafe {
            if self.string.is_null() {
                zend_hash_index_update(table, self.number, value);
            } else {
                zend_hash_update(table, self.string, value);
            }
        }
    }
}

/// Throws unless `name`, from the array in the first argument, is a valid key.
pub(super) fn check_name(name: &[u8]) -> Parsed<()> {
    let Some(fault) = key_error(name) else { return Ok(()) };
    // SAFETY: called from within a function call; the format takes one C string.
    unsafe { ffi::zend_argument_value_error(1, c"keys %s".as_ptr(), fault.0.as_ptr()) };
    Err(Thrown)
}

/// Calls `body` with every element until it fails or exceeds `memory_limit`.
/// The table is an argument of the running call.
pub(super) fn each(table: *mut HashTable, mut body: impl FnMut(ArrayElement<'_>) -> Parsed<()>) -> Parsed<()> {
    let mut position = 0u32;
    loop {
        let mut string = ptr::null_mut();
        let mut number = 0;
        // SAFETY: the table is an argument, so the call's frame keeps it alive and it cannot change. Only Zend moves
        // `position`.
        let element = unsafe {
            let kind = ffi::zend_hash_get_current_key_ex(table, &mut string, &mut number, &position);
            if kind != ffi::HASH_KEY_IS_STRING && kind != ffi::HASH_KEY_IS_LONG {
                return Ok(());
            }
            if kind == ffi::HASH_KEY_IS_LONG {
                string = ptr::null_mut();
            }
            zend_hash_get_current_data_ex(table, &mut position).as_ref()
        };
        let Some(value) = element else { return Ok(()) };
        body(ArrayElement { string, number, value })?;
        if memory_limit::is_exceeded() {
            return Err(Thrown);
        }
        // SAFETY: as above.
        unsafe { zend_hash_move_forward_ex(table, &mut position) };
    }
}

/// A table with room for as many elements as `model` has: no allocation can fail once counting has begun.
pub(super) fn new_table(model: *mut HashTable) -> *mut HashTable {
    // SAFETY: `model` is alive; the new table is initialised once, while it is empty.
    unsafe {
        let table = _zend_new_array(zend_array_count(model));
        ffi::zend_hash_real_init_mixed(table);
        table
    }
}

pub(super) fn exception_pending() -> bool {
    // SAFETY: the globals of this thread exist while PHP calls us.
    unsafe { !(*ext_php_rs_executor_globals()).exception.is_null() }
}
