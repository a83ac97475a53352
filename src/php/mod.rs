//! The interface to PHP: functions, settings, information and the module's lifecycle hooks.
//!
//! The logic is in the layers behind [`Host`]. This layer must keep two rules:
//!
//! - Hold no Rust lock, guard or allocation across a call into Zend, which may `longjmp`.
//! - Let no panic unwind through a C frame.

mod arg_info;
mod args;
mod bans;
mod caught;
mod check;
mod counters;
mod endless_scan;
mod ffi;
mod functions;
mod handler;
mod http_answer;
mod info;
mod ini;
mod ini_entries;
mod inspect;
mod limit;
mod locks;
mod long_lists;
mod memory_limit;
mod multi;
mod parallel;
mod plans;
mod request_limits;
mod response;
mod rules;
mod server_object;
mod session;
mod signals;
mod strings;
mod text;
mod transfer;
mod ttl;
mod unlimited_server;
mod value;

use std::ffi::{CString, c_int};
use std::fmt::Display;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::ptr;
use std::sync::atomic::{AtomicPtr, Ordering};
use std::sync::{Once, OnceLock};

use ext_php_rs::PHP_ZTS;
use ext_php_rs::builders::ModuleBuilder;
use ext_php_rs::ffi::ext_php_rs_sapi_module;
use ext_php_rs::zend::{ModuleEntry, StaticModuleEntry};
use kv_store::segment::stdio;
use text::StackText;

use crate::bridge::{FREE_HEAP, HAS_SERVER_OBJECT, Host, RUN_SIGNAL_HANDLERS, SCRIPT_NAME, Sapi};

/// A value that is replaced only a few times, and that readers use without a lock. No value is ever freed, because a
/// server thread may still use it when it is replaced.
struct Leaked<T>(AtomicPtr<T>);

impl<T: Sync> Leaked<T> {
    const fn new() -> Self {
        Self(AtomicPtr::new(ptr::null_mut()))
    }

    #[inline]
    fn get(&self) -> Option<&T> {
        // SAFETY: the pointee is never freed, and only shared references to it exist.
        unsafe { self.0.load(Ordering::Acquire).as_ref() }
    }

    fn set(&self, value: T) {
        self.0.store(Box::leak(Box::new(value)), Ordering::Release);
    }
}

/// The host that MINIT made; every MINIT makes a new one, since a SAPI may restart modules within one process.
static HOST: Leaked<Host> = Leaked::new();

/// The host of this process. Before MINIT it is a disabled host.
#[inline]
fn host() -> &'static Host {
    static NONE: OnceLock<Host> = OnceLock::new();
    HOST.get().unwrap_or_else(|| NONE.get_or_init(|| Host::disabled("the module has not started".into())))
}

/// The entry point that PHP looks up when it loads the module.
#[unsafe(no_mangle)]
pub extern "C" fn get_module() -> *mut ModuleEntry {
    static MODULE: StaticModuleEntry = StaticModuleEntry::new();
    MODULE.get_or_init(|| {
        let builder = ModuleBuilder::new("ephpm_kv", info::VERSION)
            .startup_function(startup)
            .shutdown_function(shutdown)
            .request_startup_function(request_startup)
            .request_shutdown_function(request_shutdown)
            .info_function(module_info);
        let (mut entry, _, mut owned) = builder.try_into().expect("a module without functions always builds");
        // The builder knows no union types, so the functions come from a table of our own.
        (owned.functions, owned.arg_info) = arg_info::build(functions::FUNCTIONS);
        entry.functions = owned.functions.as_ptr();
        entry.deps = session::dependencies();
        (entry, owned)
    })
}

/// Runs the body of a hook. A panic ends the hook, not the process.
fn guarded(body: impl FnOnce()) -> c_int {
    // The panic hook has already printed the message, and PHP continues.
    let _ = catch_unwind(AssertUnwindSafe(body));
    ffi::SUCCESS
}

unsafe extern "C" fn startup(_type: c_int, module_number: c_int) -> c_int {
    guarded(|| {
        let reserved = stdio::reserve();
        // A server may have threads, and one could free a number while another opens a file. So it keeps them occupied.
        if sapi_name() != "cli" {
            std::mem::forget(reserved);
        }
        limit::init_result_template();
        request_limits::start();
        session::register();
        // SAFETY: it runs in a forked child with one thread, which uses nothing of PHP afterwards.
        FREE_HEAP.get_or_init(|| || unsafe { ffi::shutdown_memory_manager(true, true) });
        HAS_SERVER_OBJECT.get_or_init(|| server_object::exists);
        SCRIPT_NAME.get_or_init(|| server_object::script_name);
        RUN_SIGNAL_HANDLERS.get_or_init(|| signals::run_handlers);
        let (config, keyring) = ini::register_and_read(module_number);
        let alone = config.enabled && config.bind.is_none() && sapi_name() != "cli";
        if alone && ini::request_limits().has_limit() {
            log(libc::LOG_NOTICE, "ephpm_ratelimit.limit applies to this host only: ephpm_kv.bind is not set");
        }
        let host = if config.enabled {
            let sapi = Sapi::new(sapi_name(), PHP_ZTS, ini_entries::loaded_file(), config.role);
            // PHP may print a warning to the standard output, which carries RoadRunner's protocol.
            let warn = if sapi.is_managed() { warn_in_log } else { warn_at_startup };
            Host::open(config, &keyring, sapi, warn).unwrap_or_else(|error| {
                warn(&format!("the extension is disabled: {error}"));
                Host::disabled(error.to_string())
            })
        } else {
            Host::disabled("ephpm_kv.enabled is 0".into())
        };
        HOST.set(host);
        static AT_EXIT: Once = Once::new();
        // SAFETY: the handler is a function of this module, which stays mapped (`-z nodelete`).
        AT_EXIT.call_once(|| _ = unsafe { libc::atexit(at_exit) });
        self::host().start_early(|| _ = guarded(|| self::host().request_start(true)));
    })
}

/// Swoole's workers and php-fpm's master may exit without a shutdown of the module.
extern "C" fn at_exit() {
    guarded(|| host().exit());
}

unsafe extern "C" fn shutdown(module_type: c_int, module_number: c_int) -> c_int {
    let _stdio = stdio::reserve();
    let code = guarded(|| host().shutdown());
    // SAFETY: PHP passes the number and type of this module.
    unsafe { ffi::zend_unregister_ini_entries_ex(module_number, module_type) };
    code
}

unsafe extern "C" fn request_startup(_type: c_int, _module_number: c_int) -> c_int {
    // SAFETY: only reads a flag.
    let preloads = unsafe { ffi::php_during_module_startup() };
    // `php-fpm -i` prints its information in a request without a client.
    let is_info_request = sapi_name() == "fpm-fcgi" && !ini::in_request();
    let is_real = !preloads && !is_info_request;
    guarded(|| {
        host().request_start(is_real);
        request_limits::begin(is_real);
    })
}

unsafe extern "C" fn request_shutdown(_type: c_int, _module_number: c_int) -> c_int {
    guarded(|| {
        request_limits::end();
        host().request_end();
        session::request_end();
        endless_scan::request_end();
        host().report_memory(|text| log(libc::LOG_WARNING, text));
    })
}

unsafe extern "C" fn module_info(module: *mut ModuleEntry) {
    guarded(|| info::print(&host().info(), module));
}

/// Raises an `E_WARNING` during module startup.
fn warn_at_startup(text: &str) {
    let Ok(text) = CString::new(handler::without_entities(text).replace('\0', "\\0")) else { return };
    ffi::raise_warning(&text);
}

fn warn_in_log(text: &str) {
    log(libc::LOG_WARNING, text);
}

/// Writes a line to PHP's error log, with a syslog severity.
fn log(level: c_int, text: impl Display) {
    let line = StackText::<512>::new(format_args!("ephpm_kv: {text}"));
    drop(text);
    // SAFETY: PHP copies the line.
    unsafe { ffi::php_log_err_with_severity(line.as_ptr(), level) };
}

/// Logs a warning at most once a minute for each place in the code. Use it for warnings that requests can trigger.
macro_rules! log_throttled {
    ($text:literal) => {{
        use kv_store::log_throttle::LogThrottle;
        static THROTTLE: parking_lot::Mutex<LogThrottle> = parking_lot::Mutex::new(LogThrottle::new());
        if THROTTLE.lock().due() {
            crate::php::log(libc::LOG_WARNING, format_args!($text));
        }
    }};
}

use log_throttled;

fn sapi_name() -> &'static str {
    // SAFETY: the SAPI's module exists as long as the process, its name is static text.
    let name = unsafe { ffi::c_bytes((*ext_php_rs_sapi_module()).name) };
    str::from_utf8(name.unwrap_or_default()).unwrap_or_default()
}
