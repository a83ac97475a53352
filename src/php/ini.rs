//! Registers the php.ini entries, validates their values and reads them once.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::ffi::{CStr, c_int, c_void};
use std::ptr;
use std::sync::LazyLock;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use ext_php_rs::ffi::{GC_IMMUTABLE, ext_php_rs_sapi_globals, php_printf, zend_ini_entry, zend_string};
use ext_php_rs::flags::IniEntryPermission;
use ext_php_rs::zend::IniEntryDef;
use kv_request_limits::secret::Hide;
use kv_request_limits::settings::{self as limits, RequestLimitSettings};
use kv_store::config::ini_text::are_addresses;
use kv_store::config::secret::Keyring;
use kv_store::config::settings::{self, Reading, SECRET, Setting};
use kv_store::config::{Config, Role, address, parse};
use kv_store::record::LIMIT_PREFIX;
use zeroize::Zeroize;

use super::check::{READ, Read};
use super::ffi::{self, bytes_of, leak_c_str};
use super::ini_entries::{self, Entries};
use super::text::{Shown, lossy};
use super::{Leaked, log_throttled, warn_at_startup};

/// The only `ephpm_kv.` entry that an fpm pool may set. A pool may also set every `ephpm_ratelimit.` entry.
pub(super) const NAMESPACE: &str = "ephpm_kv.namespace";

/// Stands in for a secret in lists of the settings.
const HIDDEN: &str = "(hidden)";

/// Whether `ephpm_kv.secret` was set.
static HAS_SECRET: AtomicBool = AtomicBool::new(false);

/// Registers and reads all entries, and warns about invalid values. Returns the settings and the keys of the secrets.
/// Afterwards PHP no longer has the secrets.
pub fn register_and_read(module_number: c_int) -> (Config, Keyring) {
    let is_cli = super::sapi_name() == "cli";
    let mut entries = ini_entries::read();
    forget_secret();
    let definitions = settings::all().map(definition).chain(limits::all().iter().map(definition));
    // PHP keeps pointers to them.
    IniEntryDef::register(Vec::from_iter(definitions.chain([IniEntryDef::end()])).leak(), module_number);
    // `settings::read` wipes the text that it gets, so the secret must not be cloned.
    let written = entries.values.get_mut(SECRET).filter(|text| !text.is_empty());
    let secret = Cell::new(written.map(|text| std::mem::replace(text, HIDDEN.into())));
    let get = |name: &str| if name == SECRET { secret.take() } else { entries.values.get(name).cloned() };
    let Reading { mut config, keyring, complaints, weak_secret } = settings::read(get, &address::System);
    let mut faults = [entries.misread.clone(), complaints].concat();
    faults.iter().for_each(|fault| warn_at_startup(fault));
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
        warn_at_startup("ephpm_kv.join is set, but ephpm_kv.bind is not: this host counts alone");
    }
    faults.extend(lacks_bind.then(|| "ephpm_kv.join is set, but ephpm_kv.bind is not".into()));
    for (name, value) in &entries.unknown {
        let why = format!("{} is not a setting", Shown(name.as_bytes()));
        if (lacks_bind || config.starts_cluster() && config.join.is_empty()) && are_addresses(value) {
            let empty = if lacks_bind { settings::BIND } else { settings::JOIN };
            config.bind = None;
            config.refusal = Some(format!("{why}, and {empty} is empty"));
            continue;
        } else if !is_cli {
            warn_at_startup(&format!("ignoring an entry of php.ini: {why}"));
        }
        faults.push(why);
    }
    for (name, section) in &entries.in_sections {
        let name = Shown(name.as_bytes());
        let section = Shown(section.as_bytes());
        faults.push(format!("{name} is in the section of \"{section}\", where it has no effect; move it above that"));
        faults.last().filter(|_| !is_cli).inspect(|why| warn_at_startup(why));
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
        match values.get_mut(setting.name) {
            Some(value) if setting.is_hidden() && !value.is_empty() => *value = HIDDEN.into(),
            Some(value) if !setting.allows(value) => _ = values.remove(setting.name),
            _ => {}
        }
    }
    values
}

/// Reads the `ephpm_ratelimit.` entries, and warns about invalid values.
fn read_limits(entries: &Entries) {
    let mut read = RequestLimitSettings::default();
    for setting in limits::all() {
        if let Some(Err(fault)) = entries.values.get(setting.name).map(|value| read.set(setting, value)) {
            if limits::has_safe_default(setting.name) {
                warn_at_startup(&format!("{fault}; the default is used: \"{}\"", setting.default));
            } else {
                warn_at_startup(&format!("{fault}; limits that depend on it refuse no request"));
            }
        }
    }
    // A mistyped name leaves a default in place, as an invalid value does.
    for (name, value) in &entries.unknown {
        read.set_unknown(name, value, limits::all().iter().filter(|it| !entries.values.contains_key(it.name)));
    }
    LIMITS.set(read);
}

/// Wipes the secret from PHP's configuration table, where scripts could read it with `get_cfg_var`. The entry then
/// gets its default, which is empty.
fn forget_secret() {
    // SAFETY: PHP is starting this module on its only thread. Only the table refers to a string that is not interned,
    // because the entry is not registered yet.
    unsafe {
        if let Some(value) = ini_entries::table().get(SECRET).filter(|value| value.is_string()) {
            let text = value.value.str_;
            HAS_SECRET.fetch_or((*text).len != 0, Ordering::Relaxed);
            if (*text).gc.u.type_info & GC_IMMUTABLE == 0 {
                std::slice::from_raw_parts_mut((&raw mut (*text).val).cast::<u8>(), (*text).len).zeroize();
            }
        }
    }
    ini_entries::remove_from_table(SECRET);
}

static VALUE_MAX: AtomicUsize = AtomicUsize::new(0);

/// Longest value in bytes.
#[inline]
pub fn value_max() -> usize {
    VALUE_MAX.load(Ordering::Relaxed)
}

fn definition<D: Default>(setting: &Setting<D>) -> IniEntryDef {
    let mut entry = IniEntryDef::new(leak_c_str(setting.name), leak_c_str(setting.default), IniEntryPermission::System);
    entry.on_modify = Some(on_modify);
    entry.displayer = setting.is_hidden().then_some(display_hidden as _);
    entry
}

/// Whether this switch of PHP is on.
pub fn is_on(name: &CStr) -> bool {
    // SAFETY: the name is a C string of the given length; the result is NULL or text that PHP owns.
    let text = unsafe { ffi::c_bytes(ffi::zend_ini_string_ex(name.as_ptr(), name.count_bytes(), 0, ptr::null_mut())) };
    text.is_some_and(|text| parse::switch(&lossy(text)) == Some(true))
}

/// Called by PHP before an entry takes a value. Refusing at start-up leaves the default.
unsafe extern "C" fn on_modify(
    entry: *mut zend_ini_entry,
    value: *mut zend_string,
    _: *mut c_void,
    _: *mut c_void,
    _: *mut c_void,
    stage: c_int,
) -> c_int {
    // SAFETY: PHP passes a live entry, which has its name.
    let name = String::from_utf8_lossy(unsafe { bytes_of((*entry).name) });
    // SAFETY: PHP passes NULL or a live string, which stays alive for this call.
    let value = if value.is_null() { b"" } else { unsafe { bytes_of(value) } };
    let of_limits = limits::all().iter().find(|setting| setting.name == name);
    ffi::status(match (stage, settings::named(&name), of_limits) {
        (ffi::INI_STAGE_SHUTDOWN | ffi::INI_STAGE_DEACTIVATE, ..) => true,
        // PHP must never keep the secret. `forget_secret` has removed it, so only the empty default is expected here.
        (ffi::INI_STAGE_STARTUP, ..) if name == SECRET => value.is_empty(),
        // `ini_get()` shows the default in place of an invalid value, unless that value stops the cluster from starting.
        (ffi::INI_STAGE_STARTUP, Some(setting), _) => {
            setting.allows(&lossy(value)) || setting.defines_cluster() || setting.is_hidden()
        }
        (ffi::INI_STAGE_STARTUP, _, Some(setting)) => setting.allows(&lossy(value)),
        (ffi::INI_STAGE_ACTIVATE, Some(Setting { name: NAMESPACE, .. }), _) if !in_request() => {
            str::from_utf8(value).is_ok_and(set_namespace_of_pool)
        }
        (ffi::INI_STAGE_ACTIVATE, _, Some(setting)) if !in_request() => set_limit_of_pool(setting, &lossy(value)),
        (_, _, Some(Setting { name, .. })) => {
            log_throttled!("{name}: no request can change it, see EPHPM_RATELIMIT");
            false
        }
        // All other settings are read once at module startup, so a later change would have no effect.
        _ => false,
    })
}

/// Returns whether the value is valid.
fn set_namespace_of_pool(value: &str) -> bool {
    let is_valid = parse::namespace(value).is_some();
    if is_valid {
        set_namespace(value.as_bytes());
        READ.lock().values.insert(NAMESPACE, value.into());
    }
    is_valid
}

/// Puts a pool's value into effect at once. Returns whether it is valid: php-fpm logs a failure, and the pool's first
/// request logs the cause.
fn set_limit_of_pool(setting: &Setting<RequestLimitSettings>, value: &str) -> bool {
    let mut changed = request_limits().clone();
    let value = ini_entries::as_typed_in_pool(setting.name, value);
    let result = changed.set(setting, &value);
    READ.lock().values.insert(setting.name, value);
    if changed != *request_limits() {
        LIMITS.set(changed);
    }
    result.is_ok()
}

static LIMITS: Leaked<RequestLimitSettings> = Leaked::new();

/// The current `ephpm_ratelimit.` settings.
pub fn request_limits() -> &'static RequestLimitSettings {
    static NONE: LazyLock<RequestLimitSettings> = LazyLock::new(RequestLimitSettings::default);
    LIMITS.get().unwrap_or_else(|| &NONE)
}

/// What this process's settings hide in lists of clients.
pub fn hide() -> Hide {
    request_limits().clients().hide()
}

/// Whether a request is being served. fpm applies a pool's settings and a request's (PHP_VALUE, PHP_ADMIN_VALUE)
/// through the same calls. Only the pool's are applied outside a request.
pub fn in_request() -> bool {
    // SAFETY: PHP's globals of this thread exist while PHP calls us.
    let context = unsafe { (*ext_php_rs_sapi_globals()).server_context };
    // Some SAPIs store 1 as a dummy context outside a request.
    context.addr() > 1
}

static CURRENT_NAMESPACE: Leaked<Box<[u8]>> = Leaked::new();

/// The prefix of all keys of this process.
#[inline]
pub fn namespace() -> &'static [u8] {
    &limit_namespace()[1..]
}

/// The prefix of this process's rate limit keys: [`LIMIT_PREFIX`], then the namespace.
#[inline]
pub fn limit_namespace() -> &'static [u8] {
    CURRENT_NAMESPACE.get().map_or(&[LIMIT_PREFIX], Box::as_ref)
}

/// Leaks the text: it changes at most once after the start, and readers hold no lock.
fn set_namespace(value: &[u8]) {
    if namespace() != value {
        CURRENT_NAMESPACE.set([&[LIMIT_PREFIX], value].concat().into());
    }
}

/// Shows a hidden entry in phpinfo. It refuses every change, so its local value is its master value.
unsafe extern "C" fn display_hidden(entry: *mut zend_ini_entry, _kind: c_int) {
    // SAFETY: PHP passes a live entry, whose value is NULL or a live string.
    let shown = unsafe {
        let value = (*entry).value;
        let is_secret = bytes_of((*entry).name) == SECRET.as_bytes();
        let is_set = !value.is_null() && !bytes_of(value).is_empty();
        if is_set || is_secret && HAS_SECRET.load(Ordering::Relaxed) { c"(hidden)" } else { c"no value" }
    };
    // SAFETY: the format takes one C string.
    unsafe { php_printf(c"%s".as_ptr(), shown.as_ptr()) };
}
