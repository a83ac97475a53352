//! Applies the configured request limits: a request over its limit is answered before its script runs.
//!
//! PHP has no hook for this, and a failure in RINIT ends the worker. So this module wraps the compiler, outside
//! OPcache's wrapper. It decides when PHP compiles the request's first file, which may be a prepended file or a router.
//! A refused request gets an empty script for every file.
//!
//! A long-running server compiles no file for a request. Its middleware gets the same answer from [`request`].

use std::cell::Cell;
use std::ffi::{CStr, c_int, c_void};
use std::fmt::Display;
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
use ext_php_rs::zend::ExecuteData;
use kv_request_limits::Variables;
use kv_request_limits::client::Client;
use kv_request_limits::fields::{RateLimit, RateLimitPolicy, RetryAfter};
use kv_request_limits::location::Location;
use kv_request_limits::proxy_watch::ProxyWatch;
use kv_request_limits::settings::{Degraded, Part, RequestLimitSettings};
use kv_store::error::Refusal;
use kv_store::log_throttle::LogThrottle;
use kv_store::ratelimit::Rule;
use parking_lot::Mutex;
use rustix::mm::{MapFlags, ProtFlags};

use super::handler::run;
use super::limit::{limit_key, undecided};
use super::text::{Shown, StackText};
use super::value::PhpValue;
use super::{ffi, host, ini, log, log_throttled, unlimited_server};

#[derive(Clone, Copy, PartialEq, Eq)]
enum Stage {
    /// Nothing has been compiled.
    New,
    /// The request may run its scripts.
    Allowed,
    /// The script has no client of its own, or there is no script.
    NoClient,
    /// The request has been answered with a refusal.
    Refused,
}

thread_local! {
    /// The stage of this thread's request.
    static STAGE: Cell<Stage> = const { Cell::new(Stage::NoClient) };
}

/// The headers and the body of every refusal.
const REFUSAL_FIELDS: [&[u8]; 2] = [b"Content-Type: text/plain; charset=utf-8", b"Cache-Control: no-store"];
const REFUSAL_BODY: &[u8] = b"Too many requests. Please try again later.\n";

/// Whether the compiler has been wrapped since the last module startup.
static WRAPPED: AtomicBool = AtomicBool::new(false);

/// The wrapped [`ffi::Compiler`].
static COMPILER: AtomicPtr<c_void> = AtomicPtr::new(ptr::null_mut());

/// Shared by the server's processes, so that the server logs its warning once.
static WATCH: AtomicPtr<ProxyWatch> = AtomicPtr::new(ptr::null_mut());

/// Call it at every module startup, when PHP has reset its compiler hook.
pub fn start() {
    WRAPPED.store(false, Ordering::Release);
    unlimited_server::start();
    let (size, protection) = (size_of::<ProxyWatch>(), ProtFlags::READ | ProtFlags::WRITE);
    // SAFETY: a fresh mapping, which is never unmapped.
    let page = unsafe { rustix::mm::mmap_anonymous(ptr::null_mut(), size, protection, MapFlags::SHARED) };
    WATCH.store(page.unwrap_or(ptr::null_mut()).cast(), Ordering::Release);
}

/// Starts a request. One that is not `real`, such as OPcache's preloading, is not limited.
pub fn begin(real: bool) {
    let from_client = real && super::sapi_name() != "cli";
    STAGE.set(if from_client { Stage::New } else { Stage::NoClient });
    if real && !from_client {
        unlimited_server::watch();
    }
    // Module startup is too early: OPcache installs its hook later, and would skip this one for cached scripts.
    if from_client && !WRAPPED.swap(true, Ordering::AcqRel) {
        // SAFETY: the variable is one pointer, so a concurrent thread reads either the old or the new value. The old
        // one is saved before the new one can be called.
        unsafe {
            COMPILER.store(ffi::zend_compile_file as *mut c_void, Ordering::Release);
            ffi::zend_compile_file = compile_file;
        }
    }
}

/// The request ends.
pub fn end() {
    STAGE.set(Stage::NoClient);
}

/// `ephpm_ratelimit_request(array $server): array`
///
/// # Safety
/// Only PHP calls it.
pub unsafe extern "C" fn request(frame: *mut ExecuteData, result: *mut Zval) {
    run(frame, result, |args, result| {
        // SAFETY: the frame keeps its argument alive.
        let server = unsafe { args.table()?.as_ref() };
        unlimited_server::note_middleware();
        let given = |name: &str| variable(server, name);
        // A request with a client of its own was decided at its start.
        let answer = (STAGE.get() == Stage::NoClient).then(|| decide(rule(&given)?, &given)).flatten();
        HttpAnswer::as_value(answer.as_ref()).return_in(result);
        Ok(())
    });
}

unsafe extern "C" fn compile_file(file: *mut c_void, kind: c_int) -> *mut zend_op_array {
    if STAGE.get() == Stage::New {
        STAGE.set(Stage::Allowed);
        if let Ok(Some(answer)) = catch_unwind(decide_at_start) {
            if answer.refused.is_some() {
                STAGE.set(Stage::Refused);
            }
            answer.send();
        }
    }
    if STAGE.get() == Stage::Refused {
        return empty_script();
    }
    // SAFETY: `begin` saved the compiler before it installed this function. The arguments come from PHP.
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

/// The status and headers for the client. They are on the stack, because PHP may `longjmp` while it sends them.
struct HttpAnswer {
    /// The status of a refusal.
    refused: Option<u16>,
    fields: [StackText<160>; 3],
}

/// Applies the limit to PHP's own request.
fn decide_at_start() -> Option<HttpAnswer> {
    let server = server_variables(false);
    if variable(server, "REMOTE_ADDR").is_none_or(|address| address.is_empty()) {
        // Such as the worker script of FrankenPHP.
        STAGE.set(Stage::NoClient);
        unlimited_server::watch();
        return None;
    }
    let rule = rule(&sapi_variable)?;
    let needs_all = ini::request_limits().key.iter().any(|part| *part != Part::Ip);
    let server = if needs_all { server_variables(true) } else { server };
    decide(rule, &|name| variable(server, name))
}

/// The rule of a request, and the location's limit that it comes from. `None`: unlimited.
fn rule(given: Variables) -> Option<(Rule, Option<Location>)> {
    let location = location(given).inspect_err(log_unlimited).ok()?;
    Some((ini::request_limits().rule(location.as_ref()).inspect_err(log_unlimited).ok()??, location))
}

/// Counts a request. `None`: the response stays unchanged.
fn decide((rule, location): (Rule, Option<Location>), given: Variables) -> Option<HttpAnswer> {
    let settings = ini::request_limits();
    let given = |name: &str| given(name).filter(|value| !value.is_empty());
    let client = Client::of(settings, &given)?;
    let Some(limited) = settings.limited(rule, location.as_ref().and_then(Location::name), &client, &given) else {
        watch(settings, &client, &given, false);
        return None;
    };
    let decided = host().limit_request(limit_key(&limited.key), &limited.rule);
    if let Err(refusal) = decided {
        if refusal == Refusal::Disabled {
            return None;
        }
        log_unlimited(&refusal);
    }
    let (mut decision, degraded) = decided.unwrap_or_else(|_| (undecided(&limited.rule), true));
    watch(settings, &client, &given, !decision.allowed);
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

fn log_unlimited(why: &impl Display) {
    static THROTTLE: Mutex<LogThrottle> = Mutex::new(LogThrottle::new());
    log_throttled(&THROTTLE, format_args!("requests are not limited: {why}"));
}

/// Warns once if the visitors of a proxy count as one client.
fn watch(settings: &RequestLimitSettings, client: &Client, given: Variables, is_over_limit: bool) {
    // SAFETY: null, or a page that stays mapped and is used only as this value, for which zeros are valid.
    let Some(watch) = (unsafe { WATCH.load(Ordering::Acquire).as_ref() }) else { return };
    if let Some(advice) = watch.observe(settings, client, given, is_over_limit) {
        let proxy = client.peer.network(128);
        let proxy = Shown(proxy.as_bytes());
        log(libc::LOG_WARNING, format_args!("all visitors behind {proxy} count as one client: {advice}"));
    }
}

/// Reads the limit that the web server sets for this location. A client cannot set it: its headers start with `HTTP_`.
/// Error: the value is invalid.
fn location(given: Variables) -> Result<Option<Location>, String> {
    let [name, _] = Location::VARIABLES;
    let text = Location::VARIABLES.into_iter().find_map(given).unwrap_or_default();
    if text.trim_ascii().is_empty() {
        return Ok(None);
    }
    let location = str::from_utf8(&text).ok().and_then(Location::parse);
    location.map(Some).ok_or_else(|| format!("{name}: \"{}\" is not allowed ({})", Shown(&text), Location::ALLOWED))
}

/// Reads one request variable, if the SAPI has `getenv`.
fn sapi_variable(name: &str) -> Option<Vec<u8>> {
    let name = StackText::<128>::new(format_args!("{name}"));
    // SAFETY: the SAPI module lives as long as the process. `getenv` takes a C string and its length. It returns NULL
    // or a C string that lives as long as the request.
    unsafe {
        let value = ((*ext_php_rs_sapi_module()).getenv?)(name.as_ptr(), name.as_bytes().len());
        (!value.is_null()).then(|| CStr::from_ptr(value).to_bytes().to_vec())
    }
}

/// Returns `$_SERVER` if `all` variables are needed (PHP computes some), or if the SAPI cannot supply single ones.
fn server_variables(all: bool) -> Option<&'static ZendHashTable> {
    if !all && sapi_variable("REMOTE_ADDR").is_some() {
        return None;
    }
    let mut name = ZendStr::new("_SERVER", false);
    // SAFETY: PHP fills the variable on first use and keeps it until the request ends. No caller keeps it longer.
    unsafe {
        zend_is_auto_global(name.as_mut_ptr());
        (*ext_php_rs_process_globals()).http_globals[TRACK_VARS_SERVER as usize].array()
    }
}

fn variable(server: Option<&ZendHashTable>, name: &str) -> Option<Vec<u8>> {
    match server {
        Some(server) => {
            server.get(name).and_then(|value| value.dereference().zend_str()).map(|text| text.as_bytes().to_vec())
        }
        None => sapi_variable(name),
    }
}

impl HttpAnswer {
    fn send(&self) {
        let header = |line: &[u8]| {
            // SAFETY: all-zero is a valid value. The fields after these two differ between PHP versions.
            let mut field: sapi_header_line = unsafe { std::mem::zeroed() };
            (field.line, field.line_len) = (line.as_ptr().cast(), line.len());
            // SAFETY: PHP copies the line.
            unsafe { sapi_header_op(REPLACE, (&raw mut field).cast()) };
        };
        // A warning about the request itself may have sent the headers already.
        // SAFETY: PHP's globals of this thread exist while PHP calls us.
        if unsafe { (*ext_php_rs_sapi_globals()).headers_sent } == 0 {
            self.set_headers(header);
        }
        if self.refused.is_some() {
            // SAFETY: PHP copies the text, or sends it at once.
            unsafe { php_output_write(REFUSAL_BODY.as_ptr().cast(), REFUSAL_BODY.len()) };
        }
    }

    fn set_headers(&self, header: impl Fn(&[u8])) {
        if let Some(status) = self.refused {
            // SAFETY: the first takes no argument, the second a number in the place of a pointer.
            unsafe {
                sapi_header_op(DELETE_ALL, ptr::null_mut());
                sapi_header_op(SET_STATUS, ptr::without_provenance_mut(status.into()));
            }
        }
        self.lines().for_each(header);
    }

    /// The headers, each as `Name: value`.
    fn lines(&self) -> impl Iterator<Item = &[u8]> {
        let of_refusal = REFUSAL_FIELDS.into_iter().filter(|_| self.refused.is_some());
        of_refusal.chain(self.fields.iter().map(StackText::as_bytes).filter(|line| !line.is_empty()))
    }

    /// The result of [`request`].
    fn as_value(answer: Option<&Self>) -> PhpValue {
        let refused = answer.and_then(|answer| answer.refused);
        let headers = answer.into_iter().flat_map(Self::lines).filter_map(|line| {
            let (name, value) = str::from_utf8(line).ok()?.split_once(": ")?;
            Some((name.into(), PhpValue::text(value)))
        });
        PhpValue::Map(vec![
            ("status", refused.map_or(PhpValue::Null, |status| PhpValue::Int(status.into()))),
            ("headers", PhpValue::Table(headers.collect())),
            ("body", PhpValue::text(if refused.is_some() { REFUSAL_BODY } else { b"" })),
        ])
    }
}
