//! Calls into PHP, and keeps the call's warnings and exceptions from the script.

use std::mem::{replace, zeroed};
use std::ptr;

use ext_php_rs::ffi::{
    ZEND_INTERNAL_FUNCTION, ext_php_rs_executor_globals, zend_execute_data, zend_function, zend_read_property,
};
use ext_php_rs::types::Zval;

use super::ffi;
use super::text::lossy;
use super::value::text_in;

/// The mode of `zend_error_handling_t` in which a warning becomes an exception.
const EH_THROW: u32 = 1;

/// Runs `call` during a request. Errors: the text of its warning or exception.
pub fn catch<T>(call: impl FnOnce() -> T) -> Result<T, String> {
    // SAFETY: the globals of this thread exist during a request. The frame is that of an internal function without
    // arguments. PHP has no pointer to it afterwards: a bailout clears the current frame too.
    unsafe {
        let globals = ext_php_rs_executor_globals();
        if !(*globals).exception.is_null() {
            // The script must get its own exception.
            return Ok(call());
        }
        let mut function: zend_function = zeroed();
        function.type_ = ZEND_INTERNAL_FUNCTION as u8;
        // A warning reads the name.
        function.common.function_name = ffi::zend_empty_string;
        let mut frame: zend_execute_data = zeroed();
        frame.func = &raw mut function;
        let caller = (*globals).current_execute_data;
        if caller.is_null() {
            // After the script's end there is no frame, and without one an exception is a fatal error.
            (*globals).current_execute_data = &raw mut frame;
        }
        let mode = replace(&mut (*globals).error_handling, EH_THROW);
        let class = replace(&mut (*globals).exception_class, ptr::null_mut());
        let mut result = Ok(call());
        ((*globals).error_handling, (*globals).exception_class) = (mode, class);
        let thrown = (*globals).exception;
        if !thrown.is_null() {
            let name = c"message";
            let mut spare = Zval::new();
            let text = zend_read_property((*thrown).ce, thrown, name.as_ptr(), name.count_bytes(), true, &mut spare);
            result = Err(lossy(text_in(&*text).unwrap_or_default()));
            ffi::zend_clear_exception();
        }
        (*globals).current_execute_data = caller;
        result
    }
}
