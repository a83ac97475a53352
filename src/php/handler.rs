//! The steps that all functions share: parse the arguments, run the handler, and report its failure or its panic.

use std::borrow::Cow;
use std::fmt::Display;
use std::panic::{AssertUnwindSafe, catch_unwind};

use ext_php_rs::ffi::zend_throw_error;
use ext_php_rs::types::{ZendHashTable, Zval};
use ext_php_rs::zend::ExecuteData;
use kv_store::error::Refusal;

use super::arg_info::{ARRAY, FALSE, Function, INT};
use super::args::{Args, in_namespace};
use super::text::{Shown, StackText};
use super::{ffi, host, ini};

/// The C signature of a PHP function.
pub type FunctionHandler = unsafe extern "C" fn(frame: *mut ExecuteData, result: *mut Zval);

/// Why a handler has ended early. PHP hears of it once the handler has freed its memory, because Zend may `longjmp`.
///
/// After a warning, the function returns what the handler has set. Otherwise it returns `false` if its
/// type allows that, 0 for `int`, `[]` for `array`, and else null.
pub enum Failure {
    /// An exception or a fatal error is pending.
    Thrown,
    /// Throws a `ValueError` about the argument at this position, from 1.
    Argument(usize, Cow<'static, str>),
    /// Warns, and names the key if the first parameter is `$key`.
    Refused(Refusal),
    /// Warns with this text.
    Warning(String),
}

impl From<Refusal> for Failure {
    #[inline]
    fn from(refusal: Refusal) -> Self {
        Self::Refused(refusal)
    }
}

/// The result of a handler, or of one of its steps.
pub type Fallible<T = ()> = Result<T, Failure>;

/// A [`Failure::Argument`]. It is inlined so that the result of a valid argument can stay in registers.
#[inline(always)]
pub fn value_error(position: usize, why: impl Into<Cow<'static, str>>) -> Failure {
    Failure::Argument(position, why.into())
}

/// Defines handlers for the table in `functions`. The result is null unless the body sets it,
/// and `?` ends the body with a [`Failure`].
macro_rules! handlers {
    ($($(#[$attribute:meta])* fn $name:ident($args:ident, $result:ident) $body:block)*) => {$(
        $(#[$attribute])*
        #[inline(always)]
        pub fn $name($args: &super::args::Args<'_>, $result: &mut ext_php_rs::types::Zval) -> super::handler::Fallible {
            $body
            Ok(())
        }
    )*};
}

pub(super) use handlers;

/// Turns a panic in `body` into a PHP `Error`.
#[inline]
pub fn catch_panic(body: impl FnOnce()) {
    // The panic's payload is freed before Zend may `longjmp`.
    let has_panicked = catch_unwind(AssertUnwindSafe(body)).is_err();
    if has_panicked {
        // SAFETY: called from within a function call; a null class is Error; the format has no conversions.
        unsafe { zend_throw_error(std::ptr::null_mut(), c"ephpm_kv: internal error".as_ptr()) };
    }
}

/// Runs one call of `function`.
#[inline(always)]
pub fn run(
    function: &Function,
    frame: &mut ExecuteData,
    result: &mut Zval,
    handler: impl FnOnce(&Args<'_>, &mut Zval) -> Fallible,
) {
    if let Some(args) = Args::parse(frame, function.parameters)
        && let Err(failure) = handler(&args, result)
    {
        report(failure, function, args.text(0), result);
    }
}

#[cold]
fn report(failure: Failure, function: &Function, first_argument: Option<&[u8]>, result: &mut Zval) {
    match failure {
        Failure::Thrown => {}
        Failure::Argument(position, why) => {
            let why = StackText::<1024>::new(why);
            // SAFETY: called from within a function call; the format takes one C string.
            unsafe { ffi::zend_argument_value_error(position as u32, c"%s".as_ptr(), why.as_ptr()) };
        }
        Failure::Refused(refusal) => {
            set_empty(function, result);
            match first_argument {
                Some(key) if function.parameters[0].name == "key" => warn(key, refusal),
                _ => warn_without_key(refusal),
            }
        }
        Failure::Warning(text) => {
            set_empty(function, result);
            emit(text);
        }
    }
}

fn set_empty(function: &Function, result: &mut Zval) {
    match function.returns {
        _ if !result.is_null() => {}
        types if types & FALSE != 0 => result.set_bool(false),
        INT => result.set_long(0),
        ARRAY => result.set_hashtable(ZendHashTable::new()),
        _ => {}
    }
}

/// The result of a conditional write. An unreachable owner gives `false` or `None`, without a warning.
pub fn decided<T: Default>(written: Result<T, Refusal>) -> Result<T, Refusal> {
    if matches!(written, Err(Refusal::NoOwner)) { Ok(T::default()) } else { written }
}

/// Warns that an operation on `key` was refused. Calls to a disabled extension do not warn: switching it off must not
/// break pages, and a failed set-up has already warned at startup.
#[cold]
pub fn warn(key: &[u8], refusal: Refusal) {
    if refusal != Refusal::Disabled {
        let text = format!("key \"{}\": {refusal}", Shown(&host().redact(in_namespace(key))));
        emit(text);
    }
}

/// Like [`warn`], for an operation without a key.
#[cold]
pub fn warn_without_key(refusal: Refusal) {
    if refusal != Refusal::Disabled {
        emit(refusal);
    }
}

/// Raises an `E_WARNING`, after it has dropped `text`. This may run a script's error handler.
pub fn emit(text: impl Display) {
    let text = StackText::<512>::new(text);
    ffi::raise_warning(StackText::<1024>::new(without_entities(text.as_str())).as_c_str());
}

/// With `html_errors`, PHP writes entities such as `&quot;` into its log too. This replaces the characters that get one.
pub fn without_entities(text: &str) -> String {
    if !ini::is_on(c"html_errors") {
        return text.to_owned();
    }
    text.replace('"', "'").replace('&', "\\x26").replace('<', "\\x3C").replace('>', "\\x3E")
}
