//! Warns if a long-running server answers requests that the limit of php.ini has not seen.
//!
//! To PHP, such a server is one script, like a cron job. So this module waits for the calls with which the known
//! servers send a response. By then a middleware has called `ephpm_ratelimit_request()`, if there is one. Each watched
//! function gets its own handler back after one call.

use std::ffi::c_void;
use std::panic::catch_unwind;
use std::ptr;
use std::sync::atomic::{AtomicBool, AtomicPtr, Ordering};

use ext_php_rs::ffi::{
    HashTable, ZEND_INTERNAL_FUNCTION, ext_php_rs_executor_globals, zend_class_entry, zend_function,
    zend_hash_str_find_ptr_lc, zif_handler,
};
use ext_php_rs::types::Zval;
use ext_php_rs::zend::ExecuteData;
use kv_store::ratelimit::{Hit, Policy, Rule};

use super::handler::FunctionHandler;
use super::limit::limit_key;
use super::{host, ini, log};

/// A function of PHP or of another extension, and what its next successful call means.
struct Step {
    function: &'static str,
    /// Takes the place of the function's handler.
    wrapper: FunctionHandler,
    /// The step to wait for then. `None`: the server has sent a response.
    next: Option<&'static Self>,
    /// The function's own handler; null until it is wrapped.
    original: AtomicPtr<c_void>,
    is_awaited: AtomicBool,
}

macro_rules! steps {
    ($($(#[$doc:meta])* $name:ident: $function:literal, $next:expr;)*) => {
        $(
            $(#[$doc])*
            static $name: Step = {
                unsafe extern "C" fn wrapper(frame: *mut ExecuteData, result: *mut Zval) {
                    // SAFETY: only PHP calls a handler.
                    unsafe { $name.call(frame, result) }
                }
                Step {
                    function: $function,
                    wrapper,
                    next: $next,
                    original: AtomicPtr::new(ptr::null_mut()),
                    is_awaited: AtomicBool::new(false),
                }
            };
        )*
        static STEPS: &[&Step] = &[$(&$name),*];
    };
}

steps! {
    SWOOLE: "Swoole\\Http\\Response::end", None;
    OPEN_SWOOLE: "OpenSwoole\\Http\\Response::end", None;
    FRANKENPHP: "frankenphp_handle_request", None;
    /// Servers in plain PHP, such as Workerman and ReactPHP, accept a connection and then write.
    STREAM_ACCEPT: "stream_socket_accept", Some(&STREAM_RESPONSE);
    STREAM_RESPONSE: "fwrite", None;
    /// A worker of RoadRunner sends its process id first. Each frame that it sends has a checksum.
    ROADRUNNER_PID: "getmypid", Some(&ROADRUNNER_PID_FRAME);
    ROADRUNNER_PID_FRAME: "crc32", Some(&ROADRUNNER_RESPONSE);
    ROADRUNNER_RESPONSE: "crc32", None;
}

/// Whether this process has called `ephpm_ratelimit_request()`.
static HAS_MIDDLEWARE: AtomicBool = AtomicBool::new(false);

/// How often a host logs the warning.
const ONCE_A_DAY: Rule = Rule { limit: 1, window_ms: 86_400_000, policy: Policy::Fixed };

/// Call it at every module startup, when PHP has new functions.
pub fn start() {
    STEPS.iter().for_each(|step| step.original.store(ptr::null_mut(), Ordering::Release));
}

/// A script without a client begins. It may be a server.
pub fn watch() {
    if !ini::request_limits().has_limit() {
        return;
    }
    if std::env::var_os("RR_MODE").is_some_and(|mode| mode == "http") {
        ROADRUNNER_PID.wrap();
    }
    [&SWOOLE, &OPEN_SWOOLE, &FRANKENPHP, &STREAM_ACCEPT].into_iter().for_each(Step::wrap);
}

/// This process applies the limit itself.
pub fn note_middleware() {
    HAS_MIDDLEWARE.store(true, Ordering::Relaxed);
}

impl Step {
    /// Where PHP keeps the function's handler; `None`: it has no such function.
    fn handler(&self) -> Option<*mut zif_handler> {
        // SAFETY: a script runs, so this thread's tables exist. They hold classes and functions, as their names say.
        unsafe {
            let find = |table: *const HashTable, name: &str| {
                zend_hash_str_find_ptr_lc(table, name.as_ptr().cast(), name.len())
            };
            let globals = ext_php_rs_executor_globals();
            let function = match self.function.split_once("::") {
                Some((class, method)) => {
                    let class = find((*globals).class_table, class).cast::<zend_class_entry>().as_ref()?;
                    find(&class.function_table, method)
                }
                None => find((*globals).function_table, self.function),
            };
            let function = function.cast::<zend_function>();
            // No reference: PHP allocates only the part of the union that an internal function uses.
            let is_internal = !function.is_null() && u32::from((*function).type_) == ZEND_INTERNAL_FUNCTION;
            is_internal.then(|| &raw mut (*function).internal_function.handler)
        }
    }

    /// Wraps the function, at most once after a module startup.
    fn wrap(&self) {
        let Some(handler) = self.handler() else { return };
        // SAFETY: the handler is one pointer, so a concurrent thread reads either the old or the new value. The old
        // one is saved before the new one can be called.
        unsafe {
            let Some(original) = *handler else { return };
            let saved =
                self.original.compare_exchange(ptr::null_mut(), original as _, Ordering::AcqRel, Ordering::Acquire);
            if saved.is_ok() {
                self.is_awaited.store(true, Ordering::Release);
                *handler = Some(self.wrapper);
            }
        }
    }

    /// Calls the function. This frame owns nothing meanwhile: the function may `longjmp` or switch coroutines.
    ///
    /// # Safety
    /// The arguments are those that PHP has passed to the wrapper.
    unsafe fn call(&self, frame: *mut ExecuteData, result: *mut Zval) {
        // SAFETY: `wrap` saved this handler before it installed the wrapper. The result is live after the call.
        let (original, has_failed) = unsafe {
            let original: FunctionHandler = std::mem::transmute(self.original.load(Ordering::Acquire));
            original(frame, result);
            (original, (*result).is_false())
        };
        // A closure or a subclass may keep a copy of the wrapper.
        if has_failed || !self.is_awaited.swap(false, Ordering::AcqRel) {
            return;
        }
        // SAFETY: as in `wrap`. The wrapper of another extension stays in place.
        unsafe {
            let is_ours = |handler: &*mut zif_handler| (**handler).is_some_and(|it| ptr::fn_addr_eq(it, self.wrapper));
            self.handler().filter(is_ours).inspect(|handler| handler.write(Some(original)));
        }
        match self.next {
            Some(next) => next.wrap(),
            None => warn(),
        }
    }
}

fn warn() {
    if !HAS_MIDDLEWARE.load(Ordering::Relaxed) && catch_unwind(is_due).unwrap_or(false) {
        log(
            libc::LOG_WARNING,
            "ephpm_ratelimit.limit cannot act in a long-running server: add the middleware LimitRequests, or call ephpm_ratelimit_request()",
        );
    }
}

/// Whether this process is the one that logs. Workers may share only the store, so a rate limit decides.
fn is_due() -> bool {
    host().touch();
    let key = format!("log:unlimited server:{}", host().info().node_id);
    // The peek keeps the other workers out of the list of refused clients.
    let allows = |hit| host().limit(limit_key(key.as_bytes()), &ONCE_A_DAY, hit).is_ok_and(|it| it.allowed);
    allows(Hit::PEEK) && allows(Hit::ONE)
}
