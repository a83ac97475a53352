//! Catches panics and emits warnings for all function handlers.

use std::panic::{AssertUnwindSafe, catch_unwind};

use ext_php_rs::ffi::{E_WARNING, php_error_docref, zend_throw_error};
use ext_php_rs::types::Zval;
use ext_php_rs::zend::ExecuteData;
use kv_store::error::Refusal;

use super::args::{Args, Parsed};
use super::text::{Shown, StackText};

/// The C signature of a PHP function.
pub type FunctionHandler = unsafe extern "C" fn(frame: *mut ExecuteData, result: *mut Zval);

/// Runs the body of a function. The result is null unless the body sets it. A panic becomes a PHP `Error`.
#[inline]
pub fn run(frame: *mut ExecuteData, result: *mut Zval, body: impl FnOnce(Args<'_>, &mut Zval) -> Parsed<()>) {
    // SAFETY: PHP passes a live frame and result zval, and nothing else accesses them during the call.
    let (frame, result) = unsafe { (&mut *frame, &mut *result) };
    let outcome = catch_unwind(AssertUnwindSafe(|| {
        // `Thrown` needs no handling: the exception is already pending.
        let _ = body(Args::of(frame), result);
    }));
    if outcome.is_err() {
        // Frees the panic's payload first, because Zend may `longjmp`.
        drop(outcome);
        // SAFETY: called from within a function call; a null class is Error; the format has no conversions.
        unsafe { zend_throw_error(std::ptr::null_mut(), c"ephpm_kv: internal error".as_ptr()) };
    }
}

/// Warns that an operation on `key` was refused. Calls to a disabled extension do not warn: switching it off must not
/// break pages, and a failed set-up has already warned at startup.
#[cold]
pub fn warn(key: &[u8], refusal: Refusal) {
    if refusal != Refusal::Disabled {
        let text = StackText::<512>::new(format_args!(
            "key \"{}\": {refusal}",
            Shown(&super::host().redact(super::args::in_namespace(key)))
        ));
        emit(&text);
    }
}

/// Like [`warn`], for an operation without a key.
#[cold]
pub fn warn_without_key(refusal: Refusal) {
    if refusal != Refusal::Disabled {
        emit(&StackText::<512>::new(format_args!("{refusal}")));
    }
}

/// Raises an `E_WARNING`. This may run a script's error handler.
pub fn emit(text: &StackText<512>) {
    let text = StackText::<1024>::new(format_args!("{}", without_entities(&String::from_utf8_lossy(text.as_bytes()))));
    // SAFETY: called from within a function call; the format takes one C string.
    unsafe { php_error_docref(std::ptr::null(), E_WARNING as i32, c"%s".as_ptr(), text.as_ptr()) };
}

/// With `html_errors`, PHP writes entities such as `&quot;` into its log too. This replaces the characters that get one.
pub fn without_entities(text: &str) -> String {
    if !super::ini::is_on("html_errors") {
        return text.to_owned();
    }
    text.replace('"', "'").replace('&', "\\x26").replace('<', "\\x3C").replace('>', "\\x3E")
}
