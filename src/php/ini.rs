//! Registers the php.ini entries, validates their values and reads them once.

use std::collections::BTreeMap;
use std::ffi::{CStr, CString, c_int, c_void};
use std::ptr;
use std::sync::atomic::{AtomicBool, AtomicPtr, AtomicUsize, Ordering};
use std::sync::{LazyLock, OnceLock};

use ext_php_rs::ffi::{ext_php_rs_sapi_globals, php_printf, zend_ini_entry, zend_string};
use ext_php_rs::flags::IniEntryPermission;
use ext_php_rs::zend::IniEntryDef;
use kv_request_limits::settings::{self as limits, RequestLimitSettings};
use kv_store::config::secret::Keyring;
use kv_store::config::settings::{self, Reading, Setting};
use kv_store::config::{Config, Role, address, parse};
use kv_store::log_throttle::LogThrottle;
use kv_store::record::LIMIT_PREFIX;
use parking_lot::Mutex;
use zeroize::Zeroize;

use super::check::{READ, Read};
use super::ffi;
use super::ffi::bytes_of;
use super::ini_entries::{Entries, as_typed_in_pool};
use super::text::Shown;

/// The only `ephpm_kv.` entry that an fpm pool may set. A pool may also set every `ephpm_ratelimit.` entry.
pub(super) const NAMESPACE: &str = "ephpm_kv.namespace";

/// The entry whose value PHP does not keep.
pub(super) const SECRET: &CStr = c"ephpm_kv.secret";

/// Holds the text of the secret from registration until the settings are read.
static WRITTEN_SECRET: Mutex<Option<String>> = Mutex::new(None);

/// Whether `ephpm_kv.secret` was set.
static HAS_SECRET: AtomicBool = AtomicBool::new(false);

/// The ini entry definitions, with a terminator. Each holds its index in its settings table. Immutable.
struct Definitions(Vec<IniEntryDef>);

// SAFETY: the pointers inside lead to text that is never freed and to nothing that changes.
unsafe impl Send for Definitions {}
// SAFETY: as above.
unsafe impl Sync for Definitions {}

/// Registers and reads all entries, and warns about invalid values. Returns the settings and the keys of the secrets.
/// Afterwards PHP no longer has the secrets.
pub fn register_and_read(module_number: c_int) -> (Config, Keyring) {
    static DEFINITIONS: OnceLock<Definitions> = OnceLock::new();
    let is_cli = super::sapi_name() == "cli";
    let entries = super::ini_entries::read();
    REGISTERING.store(true, Ordering::Relaxed);
    IniEntryDef::register(&DEFINITIONS.get_or_init(define).0, module_number);
    REGISTERING.store(false, Ordering::Relaxed);
    forget_secret();
    let get = |name: &str| {
        let secret = if name.as_bytes() == SECRET.to_bytes() { WRITTEN_SECRET.lock().take() } else { None };
        secret.or_else(|| entries.values.get(name).cloned())
    };
    let Reading { mut config, keyring, complaints, weak_secret } = settings::read(get, &address::System);
    let mut faults = [entries.misread.clone(), complaints].concat();
    faults.iter().for_each(|fault| super::warn_at_startup(fault));
    // A script is usually a guest of a server, which has logged this. From cron, each run would send a mail.
    if let Some(why) = weak_secret.filter(|_| config.starts_cluster() && (!is_cli || config.role == Role::Member)) {
        super::log(
            libc::LOG_WARNING,
            format_args!("weak secret: {why}; replace it with the output of: openssl rand -base64 32"),
        );
    }
    read_limits(&entries);
    let lacks_bind = get(settings::BIND).is_none() && get(settings::JOIN).is_some_and(|join| !join.is_empty());
    if lacks_bind && !is_cli {
        super::warn_at_startup("ephpm_kv.join is set, but ephpm_kv.bind is not: this host counts alone");
    }
    faults.extend(lacks_bind.then(|| "ephpm_kv.join is set, but ephpm_kv.bind is not".into()));
    for (name, _) in &entries.unknown {
        let why = format!("{} is not a setting", Shown(name.as_bytes()));
        if (lacks_bind || config.starts_cluster() && config.join.is_empty()) && entries.addresses.contains(name) {
            let empty = if lacks_bind { settings::BIND } else { settings::JOIN };
            (config.bind, config.refusal) = (None, Some(format!("{why}, and {empty} is empty")));
            continue;
        } else if !is_cli {
            super::warn_at_startup(&format!("ignoring an entry of php.ini: {why}"));
        }
        faults.push(why);
    }
    for (name, section) in &entries.in_sections {
        let (name, section) = (Shown(name.as_bytes()), Shown(section.as_bytes()));
        faults.push(format!("{name} is in the section of \"{section}\", where it has no effect; move it above that"));
        faults.last().filter(|_| !is_cli).inspect(|why| super::warn_at_startup(why));
    }
    faults.extend(config.refusal.iter().map(|why| format!("no cluster starts: {why}")));
    *READ.lock() = Read { values: shown_values(entries), faults };
    set_namespace(config.namespace.as_bytes());
    VALUE_MAX.store(config.value_max as usize, Ordering::Relaxed);
    (config, keyring)
}

/// The entries that are in force, for people.
fn shown_values(Entries { mut values, .. }: Entries) -> BTreeMap<&'static str, String> {
    for setting in settings::all() {
        let is_wiped = setting.name.as_bytes() == SECRET.to_bytes() && HAS_SECRET.load(Ordering::Relaxed);
        match values.remove(setting.name).or(is_wiped.then(|| "?".into())) {
            Some(value) if setting.hidden && !value.is_empty() => values.insert(setting.name, "(hidden)".into()),
            Some(value) if setting.allows(&value) => values.insert(setting.name, value),
            _ => None,
        };
    }
    values
}

/// Reads the `ephpm_ratelimit.` entries, and warns about invalid values.
fn read_limits(entries: &Entries) {
    let mut read = RequestLimitSettings::default();
    for setting in limits::all() {
        if let Some(Err(fault)) = entries.values.get(setting.name).map(|value| read.set(setting, value)) {
            if limits::has_safe_default(setting.name) {
                super::warn_at_startup(&format!("{fault}; the default is used: \"{}\"", setting.default));
            } else {
                super::warn_at_startup(&format!("{fault}; limits that depend on it refuse no request"));
            }
        }
    }
    // A mistyped name leaves a default in place, as an invalid value does.
    for (name, value) in &entries.unknown {
        read.set_unknown(name, value, limits::all().iter().filter(|it| !entries.values.contains_key(it.name)));
    }
    LIMITS.store(Box::leak(Box::new(read)), Ordering::Release);
}

/// The path of the loaded php.ini; empty: there is none.
pub fn loaded_file() -> String {
    let name = c"cfg_file_path";
    // SAFETY: the table exists since php.ini was read, and does not change after the start of the modules.
    let path = unsafe {
        ffi::zend_hash_str_find(ffi::php_ini_get_configuration_hash(), name.as_ptr(), name.count_bytes()).as_ref()
    };
    // SAFETY: the value is a live string.
    path.filter(|path| path.is_string())
        .map_or_else(String::new, |path| String::from_utf8_lossy(unsafe { bytes_of(path.value.str_) }).into_owned())
}

/// Wipes the secret from PHP's configuration table, where scripts could read it with `get_cfg_var`.
fn forget_secret() {
    let (name, len) = (SECRET.as_ptr(), SECRET.count_bytes());
    // SAFETY: PHP is starting this module on its only thread, and the table exists since php.ini was read. Only the
    // table refers to a string that is not interned, because `on_modify` has rejected the value.
    unsafe {
        let table = ffi::php_ini_get_configuration_hash();
        let Some(value) = ffi::zend_hash_str_find(table, name, len).as_ref() else { return };
        let text = value.value.str_;
        if value.is_string() && (*text).gc.u.type_info & ffi::GC_IMMUTABLE == 0 {
            std::slice::from_raw_parts_mut((&raw mut (*text).val).cast::<u8>(), (*text).len).zeroize();
        }
        ffi::zend_hash_str_del(table, name, len);
    }
}

/// Whether the entries are being registered. A thread-safe PHP validates them again for each new thread, and the
/// secret must not be kept again then.
static REGISTERING: AtomicBool = AtomicBool::new(false);

static VALUE_MAX: AtomicUsize = AtomicUsize::new(0);

/// Longest value in bytes.
#[inline]
pub fn value_max() -> usize {
    VALUE_MAX.load(Ordering::Relaxed)
}

fn define() -> Definitions {
    let own = settings::all().enumerate().map(|(index, setting)| {
        let mut entry = entry(setting, index, on_modify);
        entry.displayer = setting.hidden.then_some(display_hidden as _);
        entry
    });
    let limits = limits::all().iter().enumerate().map(|(index, setting)| entry(setting, index, on_modify_limits));
    Definitions(own.chain(limits).chain([IniEntryDef::end()]).collect())
}

fn entry<D>(setting: &Setting<D>, index: usize, on_modify: OnModify) -> IniEntryDef {
    let mut entry = IniEntryDef::new(leak_c_str(setting.name), leak_c_str(setting.default), IniEntryPermission::System);
    entry.on_modify = Some(on_modify);
    entry.mh_arg1 = ptr::without_provenance_mut(index);
    entry
}

/// PHP keeps pointers to names and defaults for the life of the process.
fn leak_c_str(text: &str) -> &'static CStr {
    let owned = CString::new(text).expect("names and defaults of settings hold no NUL");
    Box::leak(owned.into_boxed_c_str())
}

fn text_of(name: &str) -> Option<String> {
    let name = CString::new(name).ok()?;
    // SAFETY: the name is a C string of the given length; the result is NULL or text that PHP owns and we copy.
    unsafe {
        let text = ffi::zend_ini_string_ex(name.as_ptr(), name.count_bytes(), 0, ptr::null_mut());
        (!text.is_null()).then(|| CStr::from_ptr(text).to_string_lossy().into_owned())
    }
}

/// Whether this switch of PHP is on.
pub fn is_on(name: &str) -> bool {
    text_of(name).is_some_and(|text| parse::switch(&text) == Some(true))
}

type OnModify =
    unsafe extern "C" fn(*mut zend_ini_entry, *mut zend_string, *mut c_void, *mut c_void, *mut c_void, c_int) -> c_int;

/// Called by PHP before an entry takes a value. Refusing at start-up leaves the default.
unsafe extern "C" fn on_modify(
    _entry: *mut zend_ini_entry,
    value: *mut zend_string,
    index: *mut c_void,
    _: *mut c_void,
    _: *mut c_void,
    stage: c_int,
) -> c_int {
    let Some(setting) = settings::all().nth(index.addr()) else { return ffi::FAILURE };
    // SAFETY: PHP passes NULL or a live string, which stays alive for this call.
    let value: &[u8] = if value.is_null() { b"" } else { unsafe { bytes_of(value) } };
    match stage {
        ffi::INI_STAGE_STARTUP => check_at_startup(setting, value),
        ffi::INI_STAGE_SHUTDOWN | ffi::INI_STAGE_DEACTIVATE => ffi::SUCCESS,
        ffi::INI_STAGE_ACTIVATE if setting.name == NAMESPACE && !in_request() => {
            let Ok(text) = std::str::from_utf8(value) else { return ffi::FAILURE };
            if parse::namespace(text).is_none() {
                return ffi::FAILURE;
            }
            set_namespace(value);
            READ.lock().values.insert(NAMESPACE, text.into());
            ffi::SUCCESS
        }
        // All other settings are read once at module startup, so a later change would have no effect.
        _ => ffi::FAILURE,
    }
}

fn check_at_startup(setting: &Setting, value: &[u8]) -> c_int {
    let text = String::from_utf8_lossy(value);
    if setting.name.as_bytes() == SECRET.to_bytes() && !value.is_empty() {
        if REGISTERING.load(Ordering::Relaxed) {
            HAS_SECRET.store(true, Ordering::Relaxed);
            *WRITTEN_SECRET.lock() = Some(text.into_owned());
        }
        // PHP takes the default, which is empty.
        return ffi::FAILURE;
    }
    // `ini_get()` shows the default in place of an invalid value, unless that value stops the cluster from starting.
    if setting.allows(&text) || setting.defines_cluster() || setting.hidden { ffi::SUCCESS } else { ffi::FAILURE }
}

/// Like [`on_modify`], for the `ephpm_ratelimit.` settings. A pool's value takes effect at once.
unsafe extern "C" fn on_modify_limits(
    _entry: *mut zend_ini_entry,
    value: *mut zend_string,
    index: *mut c_void,
    _: *mut c_void,
    _: *mut c_void,
    stage: c_int,
) -> c_int {
    let Some(setting) = limits::all().get(index.addr()) else { return ffi::FAILURE };
    // SAFETY: PHP passes NULL or a live string, which stays alive for this call.
    let value = String::from_utf8_lossy(if value.is_null() { b"" } else { unsafe { bytes_of(value) } });
    match stage {
        ffi::INI_STAGE_SHUTDOWN | ffi::INI_STAGE_DEACTIVATE => return ffi::SUCCESS,
        ffi::INI_STAGE_STARTUP => return if setting.allows(&value) { ffi::SUCCESS } else { ffi::FAILURE },
        ffi::INI_STAGE_ACTIVATE if !in_request() => {}
        _ => {
            static THROTTLE: Mutex<LogThrottle> = Mutex::new(LogThrottle::new());
            super::log_throttled(
                &THROTTLE,
                format_args!("{}: no request can change it, see EPHPM_RATELIMIT", setting.name),
            );
            return ffi::FAILURE;
        }
    }
    let mut changed = request_limits().clone();
    let value = as_typed_in_pool(setting.name, &value);
    let result = changed.set(setting, &value);
    READ.lock().values.insert(setting.name, value);
    if changed != *request_limits() {
        LIMITS.store(Box::leak(Box::new(changed)), Ordering::Release);
    }
    // php-fpm logs a failure, and the pool's first request logs the cause.
    if result.is_ok() { ffi::SUCCESS } else { ffi::FAILURE }
}

static LIMITS: AtomicPtr<RequestLimitSettings> = AtomicPtr::new(ptr::null_mut());

/// The current `ephpm_ratelimit.` settings.
pub fn request_limits() -> &'static RequestLimitSettings {
    static NONE: LazyLock<RequestLimitSettings> = LazyLock::new(RequestLimitSettings::default);
    // SAFETY: the pointee is never freed or changed. It is replaced only a few times, when a process starts.
    unsafe { LIMITS.load(Ordering::Acquire).as_ref() }.unwrap_or_else(|| &NONE)
}

/// Whether a request is being served. fpm applies a pool's settings and a request's (PHP_VALUE, PHP_ADMIN_VALUE)
/// through the same calls. Only the pool's are applied outside a request.
pub fn in_request() -> bool {
    // SAFETY: PHP's globals of this thread exist while PHP calls us.
    let context = unsafe { (*ext_php_rs_sapi_globals()).server_context };
    // Some SAPIs store 1 as a dummy context outside a request.
    context.addr() > 1
}

static CURRENT_NAMESPACE: AtomicPtr<Box<[u8]>> = AtomicPtr::new(ptr::null_mut());

/// The prefix of all keys of this process.
#[inline]
pub fn namespace() -> &'static [u8] {
    &limit_namespace()[1..]
}

/// The prefix of this process's rate limit keys: [`LIMIT_PREFIX`], then the namespace.
#[inline]
pub fn limit_namespace() -> &'static [u8] {
    let current = CURRENT_NAMESPACE.load(Ordering::Acquire);
    if current.is_null() {
        return &[LIMIT_PREFIX];
    }
    // SAFETY: the pointee is never freed or changed.
    unsafe { &*current }
}

/// Leaks the text: it changes at most once after the start, and readers hold no lock.
fn set_namespace(value: &[u8]) {
    if namespace() != value {
        let kept: &'static mut Box<[u8]> = Box::leak(Box::new([&[LIMIT_PREFIX], value].concat().into()));
        CURRENT_NAMESPACE.store(kept, Ordering::Release);
    }
}

unsafe extern "C" fn display_hidden(entry: *mut zend_ini_entry, kind: c_int) {
    // SAFETY: PHP passes a live entry, whose values are NULL or live strings.
    let shown = unsafe {
        let value = match kind {
            ffi::INI_DISPLAY_ORIG if ffi::is_set((*entry).modified) => (*entry).orig_value,
            _ => (*entry).value,
        };
        let is_secret = bytes_of((*entry).name) == SECRET.to_bytes();
        let is_set = !value.is_null() && !bytes_of(value).is_empty();
        if is_set || is_secret && HAS_SECRET.load(Ordering::Relaxed) { c"(hidden)" } else { c"no value" }
    };
    // SAFETY: the format takes one C string.
    unsafe { php_printf(c"%s".as_ptr(), shown.as_ptr()) };
}
