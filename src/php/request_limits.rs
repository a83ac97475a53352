//! The limiter that needs no code: a request over its limit is answered before its script runs.
//!
//! PHP has no hook for that: refusing a request in RINIT ends the worker. But every script has to be compiled, so the
//! compiler is wrapped, outside of OPcache. A request is decided when its first file is due (which may be a prepended
//! one, or a router); one that is refused gets an empty script for every file until it ends.

use std::cell::Cell;
use std::ffi::{CStr, c_int, c_void};
use std::panic::catch_unwind;
use std::ptr;
use std::sync::atomic::{AtomicBool, AtomicPtr, Ordering};

use ext_php_rs::ffi::{
    _zend_compile_position_ZEND_COMPILE_POSITION_AFTER_OPEN_TAG as AFTER_OPEN_TAG, TRACK_VARS_SERVER,
    ext_php_rs_process_globals, ext_php_rs_sapi_globals, ext_php_rs_sapi_module, php_output_write, sapi_header_line,
    sapi_header_op, sapi_header_op_enum_SAPI_HEADER_DELETE_ALL as DELETE_ALL,
    sapi_header_op_enum_SAPI_HEADER_REPLACE as REPLACE, sapi_header_op_enum_SAPI_HEADER_SET_STATUS as SET_STATUS,
    zend_compile_string, zend_is_auto_global, zend_op_array,
};
use ext_php_rs::types::{ZendHashTable, ZendStr, Zval};
use parking_lot::Mutex;

use super::limit::{of_limits, undecided};
use super::text::{Shown, StackText};
use super::{ffi, host, ini, log_rarely};
use crate::error::Refusal;
use crate::log_throttle::LogThrottle;
use crate::request_limits::fields::{RateLimit, RateLimitPolicy, RetryAfter};
use crate::request_limits::location::Location;
use crate::request_limits::settings::{Degraded, Part};

#[derive(Clone, Copy, PartialEq, Eq)]
enum Stage {
    /// Nothing has been compiled.
    New,
    /// Its scripts run, or there is no request.
    Allowed,
    /// It has been answered.
    Refused,
}

thread_local! {
    /// This thread's request.
    static STAGE: Cell<Stage> = const { Cell::new(Stage::Allowed) };
}

/// Whether the compiler of this start of the module is wrapped.
static WRAPPED: AtomicBool = AtomicBool::new(false);

/// The wrapped compiler: an [`ffi::Compiler`].
static COMPILER: AtomicPtr<c_void> = AtomicPtr::new(ptr::null_mut());

/// To be called whenever the module starts: PHP has its own compiler again.
pub fn start() {
    WRAPPED.store(false, Ordering::Release);
}

/// A request begins; `asked`: a client has made it.
pub fn begin(asked: bool) {
    STAGE.set(if asked { Stage::New } else { Stage::Allowed });
    // Not at module start: OPcache installs its hook later, and does not call the one below it for cached scripts.
    if asked && !WRAPPED.swap(true, Ordering::AcqRel) {
        // SAFETY: the variable is a pointer, which a thread that compiles meanwhile reads whole: the old one or the new one.
        // The old one is kept before the new one can be called.
        unsafe {
            COMPILER.store(ffi::zend_compile_file as *mut c_void, Ordering::Release);
            ffi::zend_compile_file = compile_file;
        }
    }
}

/// The request ends.
pub fn end() {
    STAGE.set(Stage::Allowed);
}

unsafe extern "C" fn compile_file(file: *mut c_void, kind: c_int) -> *mut zend_op_array {
    if STAGE.get() == Stage::New {
        STAGE.set(Stage::Allowed);
        if let Ok(Some(answer)) = catch_unwind(decide) {
            if answer.refused.is_some() {
                STAGE.set(Stage::Refused);
            }
            answer.give();
        }
    }
    if STAGE.get() == Stage::Refused {
        return empty_script();
    }
    // SAFETY: kept by `begin`, which has put this function in its place; the arguments are PHP's.
    unsafe {
        let compiler: ffi::Compiler = std::mem::transmute(COMPILER.load(Ordering::Acquire));
        compiler(file, kind)
    }
}

fn empty_script() -> *mut zend_op_array {
    let mut source = ZendStr::new("return;", false);
    // SAFETY: the string outlives the call, which returns a script that belongs to the caller.
    unsafe {
        zend_compile_string.map_or(ptr::null_mut(), |compile| {
            compile(source.as_mut_ptr(), c"ephpm_ratelimit".as_ptr(), AFTER_OPEN_TAG)
        })
    }
}

/// The response to a client. It lies on the stack, because PHP may `longjmp` while it is sent.
struct HttpAnswer {
    /// The status of a refusal.
    refused: Option<u16>,
    fields: [StackText<160>; 3],
}

/// Decides this request; `None`: the response gets no fields.
fn decide() -> Option<HttpAnswer> {
    let settings = ini::request_limits();
    let location = location();
    if location.is_none() && settings.limit == 0 {
        return None;
    }
    let server = server_variables(settings.key.iter().any(|part| *part != Part::Ip));
    let limited = settings.limited(location, &|name| variable(server, name))?;
    let decided = host().limit_request(of_limits(&limited.key), &limited.rule);
    if let Err(refusal) = decided {
        if refusal == Refusal::Disabled {
            return None;
        }
        static TOLD: Mutex<LogThrottle> = Mutex::new(LogThrottle::new());
        log_rarely(&TOLD, format_args!("requests are not limited: {refusal}"));
    }
    let (mut decision, degraded) = decided.unwrap_or_else(|_| (undecided(&limited.rule), true));
    match settings.degraded {
        Degraded::Open if degraded => decision.allowed = true,
        Degraded::Closed if degraded => (decision.allowed, decision.remaining) = (false, 0),
        _ => {}
    }
    let allowed = decision.allowed;
    if !settings.enforce || allowed && !settings.headers {
        return None;
    }
    let retry = if allowed {
        StackText::new(format_args!(""))
    } else {
        StackText::new(format_args!("{}", RetryAfter(&decision)))
    };
    let fields = [
        StackText::new(format_args!("{}", RateLimitPolicy(&limited))),
        StackText::new(format_args!("{}", RateLimit(&limited, &decision))),
        retry,
    ];
    Some(HttpAnswer { refused: (!allowed).then_some(settings.status), fields })
}

/// The web server's rule for this request's location. Clients cannot set it, since their variables start with `HTTP_`.
fn location() -> Option<Location> {
    let [name, _] = Location::VARIABLES;
    let text = Location::VARIABLES.into_iter().find_map(sapi_variable).filter(|text| !text.is_empty())?;
    let location = std::str::from_utf8(&text).ok().and_then(Location::parse);
    if location.is_none() {
        static TOLD: Mutex<LogThrottle> = Mutex::new(LogThrottle::new());
        log_rarely(&TOLD, format_args!("{name}: \"{}\" is not allowed ({})", Shown(&text), Location::ALLOWED));
    }
    location
}

/// A variable of the request, where the server can be asked for a single one.
fn sapi_variable(name: &str) -> Option<Vec<u8>> {
    let name = StackText::<128>::new(format_args!("{name}"));
    // SAFETY: the server's module exists as long as the process; it is given a C string and its length, and its result
    // is NULL or a C string that lives as long as the request.
    unsafe {
        let value = ((*ext_php_rs_sapi_module()).getenv?)(name.as_ptr(), name.as_bytes().len());
        (!value.is_null()).then(|| CStr::from_ptr(value).to_bytes().to_vec())
    }
}

/// `$_SERVER`, if `all` variables are needed (PHP makes some of them), or where single ones cannot be asked for.
fn server_variables(all: bool) -> Option<&'static ZendHashTable> {
    if !all && sapi_variable("REMOTE_ADDR").is_some() {
        return None;
    }
    let mut name = ZendStr::new("_SERVER", false);
    // SAFETY: PHP fills the variable when it is first asked for, and keeps it until the request ends; it is not read
    // later than that.
    unsafe {
        zend_is_auto_global(name.as_mut_ptr());
        (*ext_php_rs_process_globals()).http_globals[TRACK_VARS_SERVER as usize].array()
    }
}

fn variable(server: Option<&ZendHashTable>, name: &str) -> Option<Vec<u8>> {
    match server {
        Some(server) => server.get(name).and_then(Zval::zend_str).map(|text| text.as_bytes().to_vec()),
        None => sapi_variable(name),
    }
}

impl HttpAnswer {
    fn give(&self) {
        let header = |line: &[u8]| {
            // SAFETY: all zero is a valid value; the fields after these two differ between versions of PHP.
            let mut field: sapi_header_line = unsafe { std::mem::zeroed() };
            (field.line, field.line_len) = (line.as_ptr().cast(), line.len());
            // SAFETY: PHP copies the line.
            unsafe { sapi_header_op(REPLACE, (&raw mut field).cast()) };
        };
        // Something may have been printed before: a warning about the request itself.
        // SAFETY: PHP's globals of this thread exist while PHP calls the extension.
        if unsafe { (*ext_php_rs_sapi_globals()).headers_sent } == 0 {
            self.set_headers(header);
        }
        if self.refused.is_some() {
            const BODY: &[u8] = b"Too many requests. Please try again later.\n";
            // SAFETY: PHP copies the text, or sends it at once.
            unsafe { php_output_write(BODY.as_ptr().cast(), BODY.len()) };
        }
    }

    fn set_headers(&self, header: impl Fn(&[u8])) {
        if let Some(status) = self.refused {
            // SAFETY: the first takes no argument, the second a number in the place of a pointer.
            unsafe {
                sapi_header_op(DELETE_ALL, ptr::null_mut());
                sapi_header_op(SET_STATUS, ptr::without_provenance_mut(status.into()));
            }
            header(b"Content-Type: text/plain; charset=utf-8");
            header(b"Cache-Control: no-store");
        }
        self.fields.iter().map(StackText::as_bytes).filter(|line| !line.is_empty()).for_each(header);
    }
}
