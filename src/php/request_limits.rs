//! Applies the configured request limits: a request over its limit is answered before its script runs.
//!
//! PHP has no hook for this, and a failure in RINIT ends the worker. So this module wraps the compiler, outside
//! OPcache's wrapper. It decides when PHP compiles the request's first file, which may be a prepended file or a router.
//! A refused request gets an empty script for every file.
//!
//! A long-running server compiles no file for a request. Its middleware gets the same answer from
//! [`ephpm_ratelimit_request`].

use std::cell::Cell;
use std::ffi::{c_int, c_void};
use std::fmt::Display;
use std::panic::catch_unwind;
use std::ptr;
use std::sync::atomic::{AtomicBool, AtomicPtr, Ordering};

use ext_php_rs::ffi::{
    _zend_compile_position_ZEND_COMPILE_POSITION_AFTER_OPEN_TAG as AFTER_OPEN_TAG, TRACK_VARS_SERVER,
    ext_php_rs_process_globals, ext_php_rs_sapi_module, zend_compile_string, zend_is_auto_global, zend_op_array,
};
use ext_php_rs::types::{ZendHashTable, ZendStr};
use kv_request_limits::Variables;
use kv_request_limits::blocks::{Index, Target};
use kv_request_limits::client::Client;
use kv_request_limits::limit::Mode;
use kv_request_limits::location::VARIABLES;
use kv_request_limits::proxy_watch::ProxyWatch;
use kv_request_limits::rate::Window;
use kv_request_limits::settings::Part;
use kv_request_limits::statuses::Response;
use kv_store::error::Refusal;
use rustix::mm::{MapFlags, ProtFlags};

use super::handler::handlers;
use super::http_answer::HttpAnswer;
use super::plans::{self, SharedPlan};
use super::text::{Shown, StackText};
use super::value::{give, text_in};
use super::{ffi, host, ini, log, log_throttled, response, unlimited_server};
use crate::bridge::{NewBan, Verdict};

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
    /// The ticket of PHP's own request.
    static TICKET: Cell<Option<u64>> = const { Cell::new(None) };
}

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
    let size = size_of::<ProxyWatch>();
    let protection = ProtFlags::READ | ProtFlags::WRITE;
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
    if let Some(ticket) = TICKET.take() {
        host().finish_request(ticket, Some(response::sent()));
    }
    host().drop_unfinished_requests(true);
}

handlers! {
    /// `ephpm_ratelimit_request(array $server): array`
    fn ephpm_ratelimit_request(args, result) {
        unlimited_server::note_middleware();
        let given = |name: &str| variable(Some(args.table(0)), name);
        // A request with a client of its own was decided at its start.
        let answer = (STAGE.get() == Stage::NoClient).then(|| decide(&Scope::of(&given)?, &given)).flatten();
        if host().drop_unfinished_requests(false) {
            log_throttled!("too many unfinished requests: call ephpm_ratelimit_finish() for each");
        }
        give(result, answer.unwrap_or_default().as_fields());
    }

    /// `ephpm_ratelimit_finish(int $ticket, int $status = 0, string $challenge = ""): bool`
    fn ephpm_ratelimit_finish(args, result) {
        let status = args.int(1);
        let response = (100..600).contains(&status).then(|| Response::new(status as u16, args.text(2).into_iter()));
        // A script must not end the limits of PHP's own request.
        let ticket = args.int(0).try_into().ok().filter(|_| TICKET.get().is_none());
        result.set_bool(ticket.is_some_and(|ticket| host().finish_request(ticket, response)));
    }
}

unsafe extern "C" fn compile_file(file: *mut c_void, kind: c_int) -> *mut zend_op_array {
    if STAGE.get() == Stage::New {
        STAGE.set(Stage::Allowed);
        if let Ok(Some(answer)) = catch_unwind(decide_at_start) {
            if answer.refused.is_some() {
                STAGE.set(Stage::Refused);
            }
            TICKET.set(answer.ticket);
            if answer.ticket.is_some() {
                response::watch();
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

/// Applies the limit to PHP's own request.
fn decide_at_start() -> Option<HttpAnswer> {
    // Only `$_SERVER` has the variables if the SAPI cannot supply single ones.
    let server = if sapi_variable("REMOTE_ADDR").is_some() { None } else { server_variables() };
    if variable(server, "REMOTE_ADDR").is_none_or(|address| address.is_empty()) {
        // Such as the worker script of FrankenPHP.
        STAGE.set(Stage::NoClient);
        unlimited_server::watch();
        return None;
    }
    let scope = Scope::of(&sapi_variable)?;
    if server.is_some() || ini::request_limits().key.iter().all(|part| *part == Part::Ip) {
        return decide(&scope, &|name| variable(server, name));
    }
    // The key may need a variable that PHP computes. PHP may `longjmp` while it builds `$_SERVER`.
    drop(scope);
    let server = server_variables();
    decide(&Scope::of(&sapi_variable)?, &|name| variable(server, name))
}

/// What can refuse a request, before its client is known.
struct Scope {
    plan: SharedPlan,
    blocks: Option<Index>,
}

impl Scope {
    /// `None`: nothing can.
    fn of(given: Variables) -> Option<Self> {
        let settings = ini::request_limits();
        // A client cannot set these: its headers start with `HTTP_`.
        let location = VARIABLES.into_iter().find_map(given).unwrap_or_default();
        let may_limit = !location.is_empty() || settings.has_limit() || !settings.faults.is_empty();
        let plan = may_limit.then(|| plans::at(&location));
        if plan.as_ref().is_some_and(|plan| plan.borrow().is_off) {
            return None;
        }
        let mut blocks = host().blocks(ini::limit_namespace());
        let plan = plan.or_else(|| blocks.map(|_| plans::at(&location)))?;
        let fault = plan.borrow().faults.first().cloned();
        fault.iter().for_each(log_unlimited);
        if let Some(fault) = blocks.and_then(|_| settings.fault_of_blocks()) {
            log_unlimited(fault);
            blocks = None;
        }
        let can_refuse = blocks.is_some() || !plan.borrow().groups.is_empty();
        can_refuse.then_some(Self { plan, blocks })
    }
}

/// Counts a request. `None`: the response stays unchanged.
fn decide(scope: &Scope, given: Variables) -> Option<HttpAnswer> {
    let settings = ini::request_limits();
    let namespace = ini::limit_namespace();
    let given = |name: &str| given(name).filter(|value| !value.is_empty());
    let client = Client::of(settings, &given)?;
    let is_excluded = settings.is_excluded(&client, &given);
    if let Some(blocks) = scope.blocks.filter(|_| !is_excluded && settings.mode != Mode::Off) {
        let keys: Vec<_> = blocks.targets(settings, &client, &given).iter().map(Target::key).collect();
        let decided = host().refuse_banned(namespace, &keys);
        if decided.is_some() && settings.mode == Mode::Enforce {
            return Some(HttpAnswer::of(settings, &Verdict { decided, ..Verdict::default() }));
        }
    }
    if scope.plan.borrow().groups.is_empty()
        || settings.fault_of_client(&client, &given).inspect(log_unlimited).is_some()
    {
        return None;
    }
    let verdict = if is_excluded || settings.is_free_preflight(&given) {
        Verdict::default()
    } else {
        host().admit(namespace, settings, &mut scope.plan.borrow_mut(), &client, &given)?
    };
    verdict.failure.iter().for_each(log_unlimited);
    verdict.unlisted.iter().for_each(log_unlisted);
    verdict.new_ban.iter().for_each(log_ban);
    watch(&client, &given, verdict.is_over_limit);
    Some(HttpAnswer::of(settings, &verdict))
}

#[cold]
fn log_ban(NewBan { client, rule, mode, length_ms, unlogged }: &NewBan) {
    if *unlogged != 0 {
        log(libc::LOG_NOTICE, format_args!("left {unlogged} bans out of the log: ephpm-kv bans lists all"));
    }
    log(
        libc::LOG_NOTICE,
        format_args!(
            "ban of the client \"{}\" for {}: rule \"{rule}\", namespace \"{}\", mode {}",
            Shown(client),
            Window::Ms(*length_ms).with_unit(),
            Shown(ini::namespace()),
            mode.name()
        ),
    );
}

#[cold]
fn log_unlisted((rule, refusal): &(String, Refusal)) {
    let why: &dyn Display = if *refusal == Refusal::ValueTooLarge { &"too many rules are in use" } else { refusal };
    log_throttled!("cannot list the rule \"{rule}\", so an edit would forget its counts: {why}");
}

fn log_unlimited(why: &impl Display) {
    log_throttled!("requests are not limited: {why}");
}

/// Warns once if the visitors of a proxy count as one client.
fn watch(client: &Client, given: Variables, is_over_limit: bool) {
    // SAFETY: null, or a page that stays mapped and is used only as this value, for which zeros are valid.
    if let Some(watch) = unsafe { WATCH.load(Ordering::Acquire).as_ref() }
        && let Some(advice) = watch.observe(ini::request_limits(), client, given, is_over_limit)
    {
        let proxy = client.peer.network(128);
        let proxy = Shown(proxy.as_bytes());
        log(libc::LOG_WARNING, format_args!("all visitors behind {proxy} count as one client: {advice}"));
    }
}

/// Reads one request variable, if the SAPI has `getenv`.
fn sapi_variable(name: &str) -> Option<Vec<u8>> {
    let name = StackText::<128>::new(name);
    // SAFETY: the SAPI module lives as long as the process. `getenv` takes a C string and its length. It returns NULL
    // or a C string that lives as long as the request.
    unsafe {
        let value = ((*ext_php_rs_sapi_module()).getenv?)(name.as_ptr(), name.as_bytes().len());
        ffi::c_bytes(value).map(Vec::from)
    }
}

/// Has PHP build `$_SERVER`, and returns it.
fn server_variables() -> Option<&'static ZendHashTable> {
    let mut name = ZendStr::new("_SERVER", false);
    // SAFETY: PHP fills the variable on first use and keeps it until the request ends. No caller keeps it longer.
    unsafe {
        zend_is_auto_global(name.as_mut_ptr());
        (*ext_php_rs_process_globals()).http_globals[TRACK_VARS_SERVER as usize].array()
    }
}

fn variable(server: Option<&ZendHashTable>, name: &str) -> Option<Vec<u8>> {
    match server {
        Some(server) => text_in(server.get(name)?).map(Vec::from),
        None => sapi_variable(name),
    }
}
