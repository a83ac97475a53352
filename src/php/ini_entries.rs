//! Reads the entries of php.ini, with those that PHP would not give the module: other spellings of a name, arrays, and dropped text.

use std::collections::BTreeMap;
use std::sync::OnceLock;

use ext_php_rs::ffi::{ext_php_rs_sapi_module, zend_hash_str_del};
use ext_php_rs::types::{ZendHashTable, ZendStr, Zval};
use kv_request_limits::settings as limits;
use kv_store::config::ini_text::{are_addresses, as_typed, before_php};
use kv_store::config::settings::{self, BIND, JOIN};

use super::ffi;
use super::multi::each;
use super::text::lossy;
use super::value::text_in;
use crate::bridge::{PoolLine, pool_lines, pool_name};

/// The master reads them, because a worker may have no access to the files.
static POOL_LINES: OnceLock<Vec<PoolLine>> = OnceLock::new();

/// The entries that are meant for this module.
#[derive(Default)]
pub struct Entries {
    /// By the right name.
    pub values: BTreeMap<&'static str, String>,
    /// Names that begin as ours do, and that no setting has, with their values.
    pub unknown: Vec<(String, String)>,
    /// The warnings about values of which PHP has made something else.
    pub misread: Vec<String>,
    /// Our names in a section `[PATH=]` or `[HOST=]`, each with the section's value.
    pub in_sections: Vec<(String, String)>,
}

/// The raw values from php.ini and the command line. `get_cfg_var` reads this table.
pub fn table() -> &'static ZendHashTable {
    // SAFETY: the table exists since php.ini was read. This module changes it only while it holds no such reference.
    unsafe { &*ffi::php_ini_get_configuration_hash() }
}

/// Removes an element from the [`table`]. Call it only at module startup.
pub fn remove_from_table(name: &str) {
    // SAFETY: PHP is starting this module on its only thread, and nothing refers to the element.
    unsafe { zend_hash_str_del(ffi::php_ini_get_configuration_hash(), name.as_ptr().cast(), name.len()) };
}

/// The path of the loaded php.ini; empty: there is none.
pub fn loaded_file() -> String {
    lossy(table().get("cfg_file_path").and_then(text_in).unwrap_or_default())
}

fn text_of(value: &Zval) -> String {
    match value.array() {
        Some(items) => items.values().map(text_of).collect::<Vec<_>>().join(","),
        None => lossy(text_in(value).unwrap_or_default()),
    }
}

/// A name without the parts that people spell in several ways.
fn letters(name: &str) -> String {
    name.chars().filter(char::is_ascii_alphanumeric).collect::<String>().to_ascii_lowercase()
}

fn is_ours(name: &str) -> bool {
    name.get(..5).is_some_and(|head| head.eq_ignore_ascii_case("ephpm"))
}

fn names() -> impl Iterator<Item = &'static str> {
    settings::all().map(|setting| setting.name).chain(limits::all().iter().map(|setting| setting.name))
}

/// Call it before the entries are registered. It takes arrays out of PHP's table: PHP would read one as a string.
pub fn read() -> Entries {
    let mut entries = Entries::default();
    let mut to_remove = Vec::new();
    let mut exact = Vec::new();
    let _ = each(table(), |entry| {
        let name = entry.with_name(lossy);
        if !is_ours(&name) {
            let inner = entry.value.array().into_iter().flatten().map(|(inner, _)| inner.to_string());
            entries.in_sections.extend(inner.filter(|it| is_ours(it)).map(|inner| (inner, name.clone())));
            return Ok(());
        }
        let typed = letters(&name);
        let value = text_of(entry.value);
        match names().find(|known| letters(known) == typed) {
            Some(known) if known == name && !entry.value.is_array() => exact.push((known, value)),
            Some(known) => {
                entries.values.insert(known, value);
                to_remove.push(name);
            }
            None => {
                to_remove.extend(entry.value.is_array().then(|| name.clone()));
                entries.unknown.push((name, value));
            }
        }
        Ok(())
    });
    // The right name wins over other spellings.
    entries.values.extend(exact);
    for name in to_remove {
        remove_from_table(&name);
    }
    let text = text_of_files();
    undo_computing(&mut entries, &text);
    for name in [BIND, JOIN] {
        let parsed = entries.values.get(name).map(String::as_str);
        let typed =
            as_typed(&text, name, parsed, are_addresses).filter(|_| name == JOIN || parsed.is_none_or(str::is_empty));
        entries.values.extend(typed.map(|typed| (name, typed)));
    }
    for setting in limits::all() {
        let parsed = entries.values.get(setting.name).map(String::as_str);
        let is_list = limits::LISTS.contains(&setting.name);
        let continues = |more: &str| is_list && !more.is_empty() && setting.allows(more);
        entries.values.extend(as_typed(&text, setting.name, parsed, continues).map(|typed| (setting.name, typed)));
    }
    if super::sapi_name() == "fpm-fcgi" {
        POOL_LINES.get_or_init(|| pool_lines(&loaded_file()));
    }
    entries
}

/// The value of an `ephpm_ratelimit.` entry of this worker's pool. `parsed` is what PHP's parser has made of it.
pub fn as_typed_in_pool(name: &str, parsed: &str) -> String {
    let lines = POOL_LINES.get().into_iter().flatten().filter(|line| line.pool == pool_name());
    as_typed_in(lines.map(|line| line.text.as_str()), name, parsed)
}

/// The same for the pool with these lines, as php.ini would have them.
pub fn as_typed_in<'a>(mut lines: impl Iterator<Item = &'a str>, name: &str, parsed: &str) -> String {
    let typed = lines.find_map(|line| before_php(line, name, parsed));
    typed.filter(|_| limits::needs_typed(name, parsed)).unwrap_or(parsed).to_owned()
}

/// Gives a size, a duration or a limit the text from which PHP has computed its value. Any other entry keeps PHP's value with a
/// warning: hosts must agree on it, or keys are stored under it.
fn undo_computing(entries: &mut Entries, text: &str) {
    let may_be_computed = |value: &&mut String| value.bytes().all(|byte| byte.is_ascii_digit());
    for name in names() {
        let Some(parsed) = entries.values.get_mut(name).filter(may_be_computed) else { continue };
        let Some(typed) = before_php(text, name, parsed) else { continue };
        match settings::named(name) {
            Some(setting) if setting.measure.is_none() => entries.misread.extend(setting.misreading(typed, parsed)),
            None if !limits::needs_typed(name, parsed) => {}
            _ => {
                *parsed = typed.to_owned();
                replace_in_table(name, typed);
            }
        }
    }
}

/// Replaces a value in PHP's table, so that `ini_get()` and phpinfo show what is in force.
fn replace_in_table(name: &str, value: &str) {
    // SAFETY: PHP is starting this module on its only thread. The table owns persistent strings, and frees the new
    // one. The few bytes of the old one stay allocated.
    unsafe {
        let found = (*ffi::php_ini_get_configuration_hash()).get_mut(name);
        if let Some(found) = found.filter(|found| found.is_string()) {
            found.value.str_ = ZendStr::new(value, true).into_raw();
        }
    }
}

/// The text of php.ini, of the files that PHP read after it, and of its options `-d`. Each begins at its first
/// line with an entry of ours, because every script pays for the search.
fn text_of_files() -> String {
    // SAFETY: PHP has set it to NULL or to a C string, before any module starts.
    let scanned = unsafe { ffi::c_bytes(ffi::php_ini_scanned_files) };
    let paths = format!("{},\n{}", loaded_file(), lossy(scanned.unwrap_or_default()));
    let files = paths.split(",\n").map(|path| std::path::Path::new(path.trim())).filter(|path| path.is_file());
    // SAFETY: the SAPI has set it to NULL or to a C string, which lives until PHP ends.
    let options = unsafe { ffi::c_bytes((*ext_php_rs_sapi_module()).ini_entries) };
    let from_ours = |bytes: Vec<u8>| {
        let text = String::from_utf8_lossy(&bytes);
        text.split_inclusive('\n').skip_while(|line| !is_ours(line.trim_start())).chain(["\n\n"]).collect::<String>()
    };
    files.flat_map(std::fs::read).chain(options.map(Vec::from)).map(from_ours).collect()
}
