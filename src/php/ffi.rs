//! Declares the parts of the Zend API that ext-php-rs does not bind, as they are in PHP 8.2 to 8.6.

use std::ffi::{CStr, CString, c_char, c_int, c_void};

use ext_php_rs::ffi::{
    E_WARNING, HashTable, dtor_func_t, ext_php_rs_executor_globals, php_error_docref, zend_long, zend_module_entry,
    zend_op_array, zend_string, zend_ulong, zval,
};

/// `ZEND_INI_STAGE_STARTUP`
pub const INI_STAGE_STARTUP: c_int = 1 << 0;
/// `ZEND_INI_STAGE_SHUTDOWN`
pub const INI_STAGE_SHUTDOWN: c_int = 1 << 1;
/// `ZEND_INI_STAGE_ACTIVATE`: before a request, also where fpm applies a pool's settings.
pub const INI_STAGE_ACTIVATE: c_int = 1 << 2;
/// `ZEND_INI_STAGE_DEACTIVATE`
pub const INI_STAGE_DEACTIVATE: c_int = 1 << 3;
/// `SUCCESS`
pub const SUCCESS: c_int = 0;
/// `FAILURE`
pub const FAILURE: c_int = -1;

/// Compiles a file, given its handle and the kind of include. The caller owns the result.
pub type Compiler = unsafe extern "C" fn(*mut c_void, c_int) -> *mut zend_op_array;

unsafe extern "C" {
    /// The files that PHP has read after php.ini, separated by a comma and a line break; NULL: none.
    pub static php_ini_scanned_files: *const c_char;
    /// The interned empty string.
    pub static zend_empty_string: *mut zend_string;
    /// The hook that compiles files; extensions wrap it.
    pub static mut zend_compile_file: Compiler;
    /// Writes a line to PHP's error log, with a syslog severity.
    pub fn php_log_err_with_severity(text: *const c_char, severity: c_int);
    /// Parses the arguments of the running function by PHP's rules; throws and returns FAILURE where they are wrong.
    pub fn zend_parse_parameters(num_args: u32, type_spec: *const c_char, ...) -> c_int;
    /// Throws a `ValueError` about argument `arg_num` of the running function.
    pub fn zend_argument_value_error(arg_num: u32, format: *const c_char, ...);
    /// Throws a `TypeError` about argument `arg_num` of the running function.
    pub fn zend_argument_type_error(arg_num: u32, format: *const c_char, ...);
    /// Drops the pending exception.
    pub fn zend_clear_exception();
    /// The PHP name of a value's type.
    pub fn zend_zval_type_name(value: *const zval) -> *const c_char;
    /// Converts as `(string)` does. NULL: that has thrown.
    pub fn zval_try_get_string_func(value: *const zval) -> *mut zend_string;
    /// Initialises a table; `persistent`: it outlives requests.
    pub fn _zend_hash_init(table: *mut HashTable, size: u32, destructor: dtor_func_t, persistent: bool);
    /// Allocates the storage of a new table as a hash, not as a packed array.
    pub fn zend_hash_real_init_mixed(table: *mut HashTable);
    /// Writes the key at `position` to either `string` or `number`, and returns its kind.
    pub fn zend_hash_get_current_key_ex(
        table: *const HashTable,
        string: *mut *mut zend_string,
        number: *mut zend_ulong,
        position: *const u32,
    ) -> c_int;
    /// Text of an ini entry, NULL when it has none.
    pub fn zend_ini_string_ex(name: *const c_char, len: usize, orig: c_int, exists: *mut bool) -> *mut c_char;
    /// The current value of an ini entry as an integer.
    pub fn zend_ini_long(name: *const c_char, len: usize, orig: c_int) -> zend_long;
    /// The raw values from php.ini and the command line. `get_cfg_var` reads this table.
    pub fn php_ini_get_configuration_hash() -> *mut HashTable;
    /// Whether PHP is still starting. A request during that time is OPcache's preloading.
    pub fn php_during_module_startup() -> bool;
    /// Frees the heap of this thread. With `full_shutdown`, nothing can be allocated on it afterwards.
    pub fn shutdown_memory_manager(silent: bool, full_shutdown: bool);
    /// Removes a module's ini entries.
    pub fn zend_unregister_ini_entries_ex(module_number: c_int, module_type: c_int);
    /// Prints a module's ini entries as phpinfo does.
    pub fn display_ini_entries(module: *mut zend_module_entry);
}

/// `zend_long` of the platform, so that varargs get the size that PHP expects.
pub type Long = zend_long;

/// Reads a flag that is a `bool` since PHP 8.6, and a byte before.
pub fn is_set(flag: impl Into<u8>) -> bool {
    flag.into() != 0
}

/// The bytes of a string.
///
/// # Safety
/// `string` is a live `zend_string` and stays one for `'a`.
#[inline]
pub unsafe fn bytes_of<'a>(string: *const zend_string) -> &'a [u8] {
    // SAFETY: the caller vouches for the string; its bytes follow its header.
    unsafe { std::slice::from_raw_parts((&raw const (*string).val).cast::<u8>(), (*string).len) }
}

/// The bytes of a C string; `None` for NULL.
///
/// # Safety
/// `text` is NULL, or a C string that stays one for `'a`.
pub unsafe fn c_bytes<'a>(text: *const c_char) -> Option<&'a [u8]> {
    // SAFETY: the caller vouches for the string.
    (!text.is_null()).then(|| unsafe { CStr::from_ptr(text) }.to_bytes())
}

/// A name or a default of a parameter or a setting. PHP keeps pointers to those for the life of the process.
pub fn leak_c_str(text: &str) -> &'static CStr {
    Box::leak(CString::new(text).expect("names and defaults hold no NUL").into_boxed_c_str())
}

/// [`SUCCESS`] or [`FAILURE`].
pub fn status(has_succeeded: bool) -> c_int {
    if has_succeeded { SUCCESS } else { FAILURE }
}

/// Raises an `E_WARNING`. This may run a script's error handler.
pub fn raise_warning(text: &CStr) {
    // SAFETY: PHP is calling this module; the format takes one C string.
    unsafe { php_error_docref(std::ptr::null(), E_WARNING as c_int, c"%s".as_ptr(), text.as_ptr()) };
}

/// Whether an exception waits for the return to PHP.
pub fn exception_pending() -> bool {
    // SAFETY: the globals of this thread exist while PHP calls us.
    unsafe { !(*ext_php_rs_executor_globals()).exception.is_null() }
}
