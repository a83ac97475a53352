//! The functions of the extension: their signatures and their handlers. Some handlers have their own modules.

use std::borrow::Cow;
use std::cell::UnsafeCell;
use std::time::Duration;

use bytes::Bytes;
use ext_php_rs::ffi::HashTable;
use ext_php_rs::types::{ZendStr, Zval};
use ext_php_rs::zend::ExecuteData;
use kv_store::error::Refusal;
use kv_store::kind::Kind;
use kv_store::record::Key;
use kv_store::segment::hits::Counted;
use kv_store::segment::table::{MEMBERS_MAX, NODE_ID_LEN_MAX};
use kv_store::store::{Op, Ttl, Value};

use super::arg_info::{ARRAY, BOOL, FALSE, FLOAT, Function, INT, NULL, Parameter, STRING, VOID};
use super::args::{Args, Parsed, Thrown, in_namespace};
use super::handler::{emit, run, warn, warn_without_key};
use super::multi::each;
use super::text::StackText;
use super::value::PhpValue;
use super::{
    bans, check, counters, ffi, host, info, ini, inspect, limit, locks, multi, parallel, request_limits, rules,
    strings, transfer,
};
use crate::bridge::record_hits;

const KEY: Parameter = Parameter(c"key", STRING, None);
const BY: Parameter = Parameter(c"by", INT, None);
const BY_ONE: Parameter = Parameter(c"by", INT, Some(c"1"));
const TTL: Parameter = Parameter(c"ttl", INT | FLOAT, None);
const TTL_NONE: Parameter = Parameter(c"ttl", INT | FLOAT, Some(c"0"));
const VALUE: Parameter = Parameter(c"value", STRING, None);
const EXPECTED: Parameter = Parameter(c"expected", STRING | NULL, None);
const NEW: Parameter = Parameter(c"new", STRING | NULL, None);
const DELTAS: Parameter = Parameter(c"deltas", ARRAY, None);
const TTL_OR_NULL: Parameter = Parameter(c"ttl", INT | FLOAT | NULL, Some(c"null"));
const LAST_VERSION: Parameter = Parameter(c"last_version", INT, None);
const TIMEOUT_MS: Parameter = Parameter(c"timeout_ms", INT, None);
const HITS: Parameter = Parameter(c"hits", INT, None);
const MISSES: Parameter = Parameter(c"misses", INT, None);
const NODE_IDS: Parameter = Parameter(c"node_ids", ARRAY, None);
const CURSOR: Parameter = Parameter(c"cursor", STRING | INT, Some(c"\"0\""));
const TEXT_CURSOR: Parameter = Parameter(c"cursor", STRING, Some(c"\"0\""));
const RECORDS: Parameter = Parameter(c"records", ARRAY, None);
const MODE: Parameter = Parameter(c"mode", STRING, Some(c"\"add\""));
const PATTERN: Parameter = Parameter(c"pattern", STRING, Some(c"\"*\""));
const PATTERN_OR_NULL: Parameter = Parameter(c"pattern", STRING | NULL, Some(c"\"*\""));
const KEYS: Parameter = Parameter(c"keys", ARRAY, None);
const CALLS: Parameter = Parameter(c"calls", ARRAY, None);
const VALUES: Parameter = Parameter(c"values", ARRAY, None);
const EXPECTED_VALUE: Parameter = Parameter(c"expected", STRING, None);
const WAIT: Parameter = Parameter(c"wait", INT | FLOAT, Some(c"0"));
const HOLDERS: Parameter = Parameter(c"holders", INT, Some(c"1"));
const HOLDER: Parameter = Parameter(c"holder", STRING | NULL, Some(c"null"));
const TOKEN: Parameter = Parameter(c"token", STRING, None);
const MIN: Parameter = Parameter(c"min", INT, None);
const MAX: Parameter = Parameter(c"max", INT, None);
const COMMITTED: Parameter = Parameter(c"committed", INT, None);
const PAGE_COUNT: Parameter = Parameter(c"count", INT, Some(c"1000"));
const TOP_COUNT: Parameter = Parameter(c"count", INT, Some(c"20"));
const LOCAL: Parameter = Parameter(c"local", BOOL, Some(c"false"));
const PREFIX: Parameter = Parameter(c"prefix", STRING, None);
const USER: Parameter = Parameter(c"user", STRING, None);
const IS_PRIMARY: Parameter = Parameter(c"is_primary", BOOL, None);
const SECONDARY_FAILED: Parameter = Parameter(c"secondary_failed", BOOL, Some(c"false"));
const CLIENT: Parameter = Parameter(c"client", STRING, None);
const ALL_NAMESPACES: Parameter = Parameter(c"all_namespaces", BOOL, Some(c"false"));
const RULES: Parameter = Parameter(c"rules", ARRAY, None);
const SERVER: Parameter = Parameter(c"server", ARRAY, None);
const TICKET: Parameter = Parameter(c"ticket", INT, None);
const STATUS: Parameter = Parameter(c"status", INT, Some(c"0"));
const CHALLENGE: Parameter = Parameter(c"challenge", STRING, Some(c"\"\""));
const RULE: Parameter = Parameter(c"rule", STRING, None);
const RULE_OR_NULL: Parameter = Parameter(c"rule", STRING | NULL, Some(c"null"));
const CLIENT_OR_NULL: Parameter = Parameter(c"client", STRING | NULL, Some(c"null"));
const TO: Parameter = Parameter(c"to", STRING, None);
const LOCATION: Parameter = Parameter(c"location", STRING, Some(c"\"\""));
const POOL: Parameter = Parameter(c"pool", STRING | NULL, Some(c"null"));
const ENTRIES: Parameter = Parameter(c"entries", ARRAY, Some(c"[]"));
const LINES: Parameter = Parameter(c"lines", ARRAY, Some(c"[]"));
const SECONDS: Parameter = Parameter(c"seconds", INT | FLOAT, None);
const LIMIT: Parameter = Parameter(c"limit", INT, None);
const WINDOW: Parameter = Parameter(c"window", INT | FLOAT, None);
const COST: Parameter = Parameter(c"cost", INT, Some(c"1"));
const KIND: Parameter = Parameter(c"kind", STRING | NULL, Some(c"null"));
const POLICY: Parameter = Parameter(c"policy", STRING, Some(c"\"fixed\""));

macro_rules! table {
    ($($name:literal, $handler:path, [$($parameter:expr),*], $returns:expr;)*) => {
        &[$(Function { name: $name, handler: $handler, parameters: &[$($parameter),*], returns: $returns }),*]
    };
}

/// Every function, as `php/stubs/ephpm_kv.stub.php` declares it.
pub static FUNCTIONS: &[Function] = table! {
    c"ephpm_kv_incr", incr, [KEY, BY_ONE, KIND], INT | FALSE;
    c"ephpm_kv_incr_ttl", incr_ttl, [KEY, BY, TTL, KIND], INT | FALSE;
    c"ephpm_kv_del", del, [KEY], INT;
    c"ephpm_kv_expire", expire, [KEY, TTL], BOOL;
    c"ephpm_kv_decr", decr, [KEY, BY_ONE, KIND], INT | FALSE;
    c"ephpm_kv_incr_by", incr_by, [KEY, BY, KIND], INT | FALSE;
    c"ephpm_kv_incr_async", incr_async, [KEY, BY_ONE, TTL_NONE, KIND], VOID;
    c"ephpm_kv_incr_multi", multi::incr_multi, [DELTAS, TTL_OR_NULL, KIND], ARRAY;
    c"ephpm_kv_get", get, [KEY], STRING | NULL;
    c"ephpm_kv_get_fresh", get_fresh, [KEY], STRING | NULL;
    c"ephpm_kv_wait", wait, [KEY, LAST_VERSION, TIMEOUT_MS], ARRAY | FALSE;
    c"ephpm_kv_set", set, [KEY, VALUE, TTL_NONE, KIND], BOOL;
    c"ephpm_kv_setnx", setnx, [KEY, VALUE, TTL_NONE, KIND], BOOL;
    c"ephpm_kv_append", append, [KEY, VALUE, KIND], INT | FALSE;
    c"ephpm_kv_cas", cas, [KEY, EXPECTED, NEW, TTL_NONE, KIND], BOOL;
    c"ephpm_kv_lock_token", lock_token, [], STRING;
    c"ephpm_kv_exists", exists, [KEY], BOOL;
    c"ephpm_kv_ttl", ttl, [KEY], INT;
    c"ephpm_kv_pttl", pttl, [KEY], INT;
    c"ephpm_kv_flush_all", flush_all, [], BOOL;
    c"ephpm_kv_degraded", degraded, [], BOOL;
    c"ephpm_kv_owner", owner, [KEY], STRING;
    c"ephpm_kv_info", info_array, [], ARRAY;
    c"ephpm_kv_metrics", metrics, [], STRING;
    c"ephpm_kv_count_lookups", count_lookups, [HITS, MISSES], VOID;
    c"ephpm_kv_forget", forget, [NODE_IDS], BOOL;
    c"ephpm_kv_save", transfer::save, [], ARRAY;
    c"ephpm_kv_export", transfer::export, [TEXT_CURSOR], ARRAY | FALSE;
    c"ephpm_kv_import", transfer::import, [RECORDS, MODE], ARRAY | FALSE;
    c"ephpm_ratelimit", limit::ratelimit, [KEY, LIMIT, WINDOW, COST, POLICY], ARRAY;
    c"ephpm_ratelimit_peek", limit::peek, [KEY, LIMIT, WINDOW, POLICY], ARRAY;
    c"ephpm_ratelimit_multi", limit::multi, [RULES], ARRAY;
    c"ephpm_ratelimit_reset", limit::reset, [KEY], BOOL;
    c"ephpm_ratelimit_request", request_limits::request, [SERVER], ARRAY;
    c"ephpm_ratelimit_finish", request_limits::finish, [TICKET, STATUS, CHALLENGE], BOOL;
    c"ephpm_ratelimit_top", inspect::top, [TOP_COUNT, ALL_NAMESPACES], ARRAY;
    c"ephpm_ratelimit_unblock", bans::unblock, [CLIENT, ALL_NAMESPACES], INT;
    c"ephpm_ratelimit_block", bans::block, [CLIENT, SECONDS], BOOL;
    c"ephpm_ratelimit_bans", bans::bans, [ALL_NAMESPACES], ARRAY;
    c"ephpm_ratelimit_rules", rules::rules, [], ARRAY;
    c"ephpm_ratelimit_usage", rules::usage, [CLIENT], ARRAY;
    c"ephpm_ratelimit_reset_rule", rules::reset_rule, [RULE, CLIENT], BOOL;
    c"ephpm_ratelimit_change", rules::change, [RULE, TO, CLIENT_OR_NULL, TTL_NONE], BOOL;
    c"ephpm_ratelimit_changes", rules::changes, [], ARRAY;
    c"ephpm_ratelimit_clear_changes", rules::clear_changes, [RULE_OR_NULL, CLIENT_OR_NULL], INT;
    c"ephpm_kv_check", check::check, [LOCATION, POOL, ENTRIES, LINES], ARRAY;
    c"ephpm_kv_keys", inspect::keys, [PATTERN, LOCAL], ARRAY;
    c"ephpm_kv_scan", inspect::scan, [CURSOR, PATTERN_OR_NULL, PAGE_COUNT, LOCAL], ARRAY;
    c"ephpm_kv_count_prefix", inspect::count_prefix, [PREFIX, LOCAL], INT;
    c"ephpm_kv_del_prefix", inspect::del_prefix, [PREFIX], INT;
    c"ephpm_kv_session_user", inspect::session_user, [USER], BOOL;
    c"ephpm_kv_end_sessions", inspect::end_sessions, [USER], INT;
    c"ephpm_kv_sessions", inspect::sessions, [], ARRAY;
    c"ephpm_kv_session_pair", inspect::session_pair, [IS_PRIMARY, SECONDARY_FAILED], VOID;
    c"ephpm_kv_degraded_reason", inspect::degraded_reason, [], STRING;
    c"ephpm_kv_hosts", inspect::hosts, [], ARRAY;
    c"ephpm_kv_usage", inspect::usage, [], ARRAY;
    c"ephpm_kv_lock", locks::lock, [KEY, TTL, WAIT, HOLDERS, HOLDER], STRING | FALSE;
    c"ephpm_kv_unlock", locks::unlock, [KEY, TOKEN], BOOL;
    c"ephpm_kv_extend_lock", locks::extend, [KEY, TOKEN, TTL], BOOL;
    c"ephpm_kv_locks", locks::list, [], ARRAY;
    c"ephpm_kv_incr_within", counters::incr_within, [KEY, BY, MIN, MAX, TTL_NONE, KIND], INT | FALSE;
    c"ephpm_kv_drain", counters::drain, [PREFIX, COMMITTED], ARRAY | FALSE;
    c"ephpm_kv_mget", strings::mget, [KEYS], ARRAY | FALSE;
    c"ephpm_kv_mset", strings::mset, [VALUES, TTL_NONE, KIND], BOOL;
    c"ephpm_kv_parallel", parallel::parallel, [CALLS], ARRAY;
    c"ephpm_kv_getdel", strings::getdel, [KEY], STRING | NULL;
    c"ephpm_kv_getex", strings::getex, [KEY, TTL], STRING | NULL;
    c"ephpm_kv_persist", strings::persist, [KEY], BOOL;
    c"ephpm_kv_strlen", strings::strlen, [KEY], INT;
    c"ephpm_kv_type", strings::type_of, [KEY], STRING;
    c"ephpm_kv_set_if_eq", strings::set_if_eq, [KEY, EXPECTED_VALUE, VALUE, TTL_NONE, KIND], BOOL;
    c"ephpm_kv_del_if_eq", strings::del_if_eq, [KEY, EXPECTED_VALUE], BOOL;
};

#[cfg(feature = "testing")]
pub static TESTING: &[Function] = table! {
    c"ephpm_kv_test_incarnation", test_incarnation, [], ARRAY;
};
#[cfg(not(feature = "testing"))]
pub static TESTING: &[Function] = &[];

macro_rules! functions {
    ($($(#[$doc:meta])* fn $name:ident($args:ident, $result:ident) $body:block)*) => {$(
        $(#[$doc])*
        ///
        /// # Safety
        /// Only PHP calls it.
        pub unsafe extern "C" fn $name(frame: *mut ExecuteData, result: *mut Zval) {
            run(frame, result, |$args, $result| {
                $body
                Ok(())
            });
        }
    )*};
}

pub(super) use functions;

functions! {
    /// `ephpm_kv_incr(string $key, int $by = 1, ?string $kind = null): int|false`
    fn incr(args, result) {
        let ((key, by), kind) = args.with_kind(2, Args::key_and_optional_int)?;
        count_as(kind, result, key, by, None);
    }

    /// `ephpm_kv_decr(string $key, int $by = 1, ?string $kind = null): int|false`
    fn decr(args, result) {
        let ((key, by), kind) = args.with_kind(2, Args::key_and_optional_int)?;
        match by.checked_neg() {
            Some(by) => count_as(kind, result, key, by, None),
            None => refuse(result, key, if host().info().state == "disabled" { Refusal::Disabled } else { Refusal::Overflow }),
        }
    }

    /// `ephpm_kv_incr_by(string $key, int $by, ?string $kind = null): int|false`
    fn incr_by(args, result) {
        let ((key, by), kind) = args.two_with_kind(Args::key_and_int)?;
        count_as(kind, result, key, by, None);
    }

    /// `ephpm_kv_incr_ttl(string $key, int $by, int|float $ttl, ?string $kind = null): int|false`
    fn incr_ttl(args, result) {
        let ((key, by, ttl_ms), kind) = args.with_kind(3, Args::key_int_and_ttl)?;
        count_as(kind, result, key, by, Some(ttl_ms));
    }

    /// `ephpm_kv_incr_async(string $key, int $by = 1, int|float $ttl = 0, ?string $kind = null): void`
    fn incr_async(args, _result) {
        let ((key, by, ttl_ms), kind) = args.with_kind(3, Args::key_optional_int_and_ttl)?;
        let counted = match kind {
            Some(kind) => host().incr_async_as(kind, in_namespace(key), by, ttl_ms),
            None => host().incr_async(in_namespace(key), by, ttl_ms),
        };
        if let Err(refusal) = counted {
            warn(key, refusal);
        }
    }

    /// `ephpm_kv_get(string $key): ?string`
    fn get(args, result) {
        let key = args.key()?;
        match host().get(in_namespace(key), Got::of).map(Option::flatten).inspect(count_read) {
            Ok(None) => {}
            // SAFETY: nothing has used the scratch buffer since.
            Ok(Some(got)) => unsafe { got.return_in(result) },
            Err(refusal) => warn(key, refusal),
        }
    }

    /// `ephpm_kv_get_fresh(string $key): ?string`
    fn get_fresh(args, result) {
        let key = args.key()?;
        match host().get_fresh(in_namespace(key)).inspect(count_read) {
            Ok(value) => value.map_or(PhpValue::Null, PhpValue::text).return_in(result),
            Err(refusal) => warn(key, refusal),
        }
    }

    /// `ephpm_kv_wait(string $key, int $last_version, int $timeout_ms): array|false`
    fn wait(args, result) {
        let given = args.by_spec(c"Sll")?;
        let (key, [last, timeout_ms]) = (given.key()?, [1, 2].map(|index| given.int(index).unwrap_or(0)));
        let timeout = Duration::from_millis(timeout_ms.max(0) as u64);
        match super::signals::with_handlers(|| host().wait(in_namespace(key), last.max(0) as u64, timeout)) {
            Ok(Some(state)) => {
                let value = state.value.map_or(PhpValue::Null, PhpValue::Text);
                PhpValue::Map(vec![("value", value), ("version", PhpValue::Int(state.version))]).return_in(result);
            }
            Ok(None) => result.set_bool(false),
            Err(refusal) => refuse(result, key, refusal),
        }
    }

    /// `ephpm_kv_set(string $key, string $value, int|float $ttl = 0, ?string $kind = null): bool`
    fn set(args, result) {
        let ((key, value, ttl_ms), kind) = args.with_kind(3, Args::key_value_and_ttl)?;
        let key_here = in_namespace(key);
        let stored = host().set_as(kind, key_here, value, ttl_ms);
        host().deliver_session(key_here);
        match stored {
            Ok(()) => result.set_bool(true),
            Err(refusal) => refuse(result, key, refusal),
        }
    }

    /// `ephpm_kv_setnx(string $key, string $value, int|float $ttl = 0, ?string $kind = null): bool`
    fn setnx(args, result) {
        let ((key, value, ttl_ms), kind) = args.with_kind(3, Args::key_value_and_ttl)?;
        decide(result, key, host().set_nx(kind, in_namespace(key), value, ttl_ms));
    }

    /// `ephpm_kv_append(string $key, string $value, ?string $kind = null): int|false`
    fn append(args, result) {
        let ((key, value), kind) = args.two_with_kind(Args::key_and_value)?;
        match host().call(in_namespace(key), Op::Append { value: Bytes::copy_from_slice(value), kind }).into_int() {
            Ok(len) => result.set_long(len),
            Err(refusal) => refuse(result, key, refusal),
        }
    }

    /// `ephpm_kv_cas(string $key, ?string $expected, ?string $new, int|float $ttl = 0, ?string $kind = null): bool`
    fn cas(args, result) {
        let ((key, expected, new, ttl_ms), kind) = args.with_kind(4, Args::key_two_values_and_ttl)?;
        decide(result, key, host().cas_as(kind, in_namespace(key), expected, new, ttl_ms));
    }

    /// `ephpm_kv_del(string $key): int`
    fn del(args, result) {
        let key = args.key()?;
        let deleted = host().del(in_namespace(key));
        host().deliver_session(in_namespace(key));
        result.set_long(i64::from(deleted == Ok(true)));
        if let Err(refusal) = deleted {
            warn(key, refusal);
        }
    }

    /// `ephpm_kv_expire(string $key, int|float $ttl): bool`
    fn expire(args, result) {
        let (key, ttl_ms) = args.key_and_ttl()?;
        match host().expire(in_namespace(key), ttl_ms) {
            Ok(found) => result.set_bool(found),
            Err(refusal) => refuse(result, key, refusal),
        }
    }

    /// `ephpm_kv_exists(string $key): bool`
    fn exists(args, result) {
        let key = args.key()?;
        match host().exists(in_namespace(key)) {
            Ok(found) => result.set_bool(found),
            Err(refusal) => refuse(result, key, refusal),
        }
    }

    /// `ephpm_kv_ttl(string $key): int`
    fn ttl(args, result) {
        let key = args.key()?;
        remaining(result, key, |ms| ms.div_ceil(1000));
    }

    /// `ephpm_kv_pttl(string $key): int`
    fn pttl(args, result) {
        let key = args.key()?;
        remaining(result, key, |ms| ms);
    }

    /// `ephpm_kv_flush_all(): bool`
    fn flush_all(args, result) {
        args.none()?;
        match host().flush_all(ini::namespace()) {
            Ok(everywhere) => result.set_bool(everywhere),
            Err(refusal) => {
                result.set_bool(false);
                warn_without_key(refusal);
            }
        }
    }

    /// `ephpm_kv_lock_token(): string`
    fn lock_token(args, result) {
        args.none()?;
        parked(host().lock_token(), |token| result.set_zend_string(ZendStr::new(token, false)));
    }

    /// `ephpm_kv_forget(array $node_ids): bool`
    fn forget(args, result) {
        let forgotten = host().forget(node_ids(args.table()?)?);
        result.set_bool(forgotten.is_ok());
        if let Err(why) = forgotten.map_err(|why| StackText::new(format_args!("removed no voter: {why}"))) {
            emit(&why);
        }
    }

    /// `ephpm_kv_degraded(): bool`
    fn degraded(args, result) {
        args.none()?;
        result.set_bool(host().degraded());
    }

    /// `ephpm_kv_owner(string $key): string`
    fn owner(args, result) {
        let key = args.key()?;
        host().touch();
        parked(host().owner(in_namespace(key)), |owner| result.set_zend_string(ZendStr::new(owner, false)));
    }

    /// `ephpm_kv_info(): array`
    fn info_array(args, result) {
        args.none()?;
        host().touch();
        parked(host().info(), |info| {
            if let Ok(array) = info::as_array(info) {
                result.set_hashtable(array);
            }
        });
    }

    /// `ephpm_kv_count_lookups(int $hits, int $misses): void`
    fn count_lookups(args, _result) {
        let [hits, misses] = args.two_counts()?;
        if record_hits(Counted::Lookup, true, hits) | record_hits(Counted::Lookup, false, misses) {
            host().flush_counts();
        }
    }

    /// `ephpm_kv_metrics(): string`
    fn metrics(args, result) {
        args.none()?;
        parked(host().metrics(), |text| result.set_zend_string(ZendStr::new(text, false)));
    }
}

#[cfg(feature = "testing")]
functions! {
    /// `ephpm_kv_test_incarnation(): array`, only in test builds: stamp and origin of the incarnation that this
    /// thread's last increment counted in, as strings since they are unsigned.
    fn test_incarnation(args, result) {
        args.none()?;
        let (stamp, origin) = host().last_incarnation();
        let mut array = ext_php_rs::types::ZendHashTable::with_capacity(2);
        for number in [stamp, origin] {
            let mut text = Zval::new();
            text.set_zend_string(ZendStr::new(StackText::<24>::new(format_args!("{number}")).as_bytes(), false));
            // A push into a list with room cannot fail.
            let _ = array.push(text);
        }
        result.set_hashtable(array);
    }
}

/// Counts a hit or a miss for a value that goes to PHP.
#[inline(always)]
pub fn count_read<T>(value: &Option<T>) {
    if record_hits(Counted::Read, value.is_some(), 1) {
        host().flush_counts();
    }
}

#[inline(always)]
fn count_as(kind: Option<Kind>, result: &mut Zval, key: &[u8], by: i64, ttl_ms: Option<u64>) {
    let Some(kind) = kind else { return count(result, key, by, ttl_ms) };
    match host().incr_as(kind, in_namespace(key), by, ttl_ms) {
        Ok(value) => result.set_long(value),
        Err(refusal) => refuse(result, key, refusal),
    }
}

#[inline(always)]
fn count(result: &mut Zval, key: &[u8], by: i64, ttl_ms: Option<u64>) {
    if ini::namespace().is_empty() {
        count_in::<false>(result, key, by, ttl_ms)
    } else {
        count_in::<true>(result, key, by, ttl_ms)
    }
}

/// Has the whole of a local increment inlined. Without a namespace, the compiler leaves out its hash and comparison.
#[inline(never)]
fn count_in<const HAS_NAMESPACE: bool>(result: &mut Zval, key: &[u8], by: i64, ttl_ms: Option<u64>) {
    let namespace = if HAS_NAMESPACE { ini::namespace() } else { &[] };
    match host().incr(Key { namespace, name: key }, by, ttl_ms) {
        Ok(value) => result.set_long(value),
        Err(refusal) => refuse(result, key, refusal),
    }
}

/// The strings of an array; throws unless they can be the node ids of a cluster.
fn node_ids(table: *mut HashTable) -> Parsed<Vec<String>> {
    let mut node_ids = Vec::new();
    let read = each(table, |item| {
        let node_id = item.value.dereference().zend_str().map(ZendStr::as_bytes);
        let fits = |node_id: &&[u8]| (1..=NODE_ID_LEN_MAX).contains(&node_id.len()) && node_ids.len() < MEMBERS_MAX;
        node_ids.push(String::from_utf8_lossy(node_id.filter(fits).ok_or(Thrown)?).into_owned());
        Ok(())
    });
    if read.is_ok() && !node_ids.is_empty() {
        return Ok(node_ids);
    }
    drop(node_ids);
    // SAFETY: called from within a function call; the format has no conversions.
    unsafe { ffi::zend_argument_value_error(1, c"must contain 1 to 256 strings of 1 to 64 bytes".as_ptr()) };
    Err(Thrown)
}

/// Returns the result of a conditional write to PHP. An unreachable owner gives `false` without a warning.
pub fn decide(result: &mut Zval, key: &[u8], decided: Result<bool, Refusal>) {
    match decided {
        Ok(done) => result.set_bool(done),
        Err(Refusal::NoOwner) => result.set_bool(false),
        Err(refusal) => refuse(result, key, refusal),
    }
}

fn remaining(result: &mut Zval, key: &[u8], unit: fn(u64) -> u64) {
    let answer = host().ttl(in_namespace(key));
    result.set_long(match answer {
        Ok(Ttl::NoExpiry) => -1,
        // A key that is still there has time left, though it may be less than a millisecond.
        Ok(Ttl::Ms(ms)) => unit(ms.max(1)) as i64,
        Ok(Ttl::NoKey) | Err(_) => -2,
    });
    if let Err(refusal) = answer {
        warn(key, refusal);
    }
}

/// Returns false and warns.
#[cold]
pub fn refuse(result: &mut Zval, key: &[u8], refusal: Refusal) {
    result.set_bool(false);
    warn(key, refusal);
}

/// A value on its way from the store to PHP.
pub(super) enum Got {
    Int(i64),
    Bytes(Kept),
}

impl Got {
    /// `None` for a placeholder.
    #[inline]
    pub(super) fn of(value: Value<'_>) -> Option<Self> {
        match value {
            Value::Int(number) => Some(Self::Int(number)),
            Value::Bytes(bytes) => Some(Self::Bytes(keep(bytes))),
            Value::Placeholder(_) => None,
        }
    }

    /// # Safety
    /// The scratch buffer has not been used since [`Self::of`].
    #[inline]
    pub(super) unsafe fn return_in(self, result: &mut Zval) {
        match self {
            Self::Int(number) => {
                let text = StackText::<24>::new(format_args!("{number}"));
                result.set_zend_string(ZendStr::new(text.as_bytes(), false));
            }
            Self::Bytes(kept) => {
                // SAFETY: the caller's word.
                result.set_zend_string(ZendStr::new(unsafe { kept.bytes() }, false));
                release_scratch();
            }
        }
    }
}

thread_local! {
    /// Holds a value between the store's read and PHP's allocation, which may `longjmp`. The thread owns the buffer, so
    /// a `longjmp` leaks nothing and leaves no lock held.
    static SCRATCH: UnsafeCell<Vec<u8>> = const { UnsafeCell::new(Vec::new()) };

    /// As `SCRATCH`, for whole Rust values.
    static PARKED: UnsafeCell<Option<Box<dyn std::any::Any>>> = const { UnsafeCell::new(None) };
}

/// A larger scratch buffer is freed after use.
const SCRATCH_KEPT: usize = 64 << 10;

/// Bytes in the thread's scratch buffer.
pub(super) struct Kept {
    start: *const u8,
    len: usize,
}

impl Kept {
    /// # Safety
    /// The scratch buffer has not been used since.
    unsafe fn bytes(&self) -> &[u8] {
        // SAFETY: the caller vouches that the buffer still holds them.
        unsafe { std::slice::from_raw_parts(self.start, self.len) }
    }
}

fn keep(bytes: Cow<'_, [u8]>) -> Kept {
    SCRATCH.with(|scratch| {
        // SAFETY: only `keep` and `release_scratch` use the buffer, each for the length of its own body.
        let scratch = unsafe { &mut *scratch.get() };
        match bytes {
            Cow::Borrowed(bytes) => bytes.clone_into(scratch),
            Cow::Owned(bytes) => *scratch = bytes,
        }
        Kept { start: scratch.as_ptr(), len: scratch.len() }
    })
}

fn release_scratch() {
    SCRATCH.with(|scratch| {
        // SAFETY: as in `keep`.
        let scratch = unsafe { &mut *scratch.get() };
        if scratch.capacity() > SCRATCH_KEPT {
            *scratch = Vec::new();
        }
    });
}

/// Lends `value` to `body`, which may allocate in Zend but must run no script. After a `longjmp` the thread still owns
/// the value, and frees it at the next use.
pub fn parked<T: 'static>(value: T, body: impl FnOnce(&T)) {
    let boxed: Box<T> = Box::new(value);
    let lent: *const T = &raw const *boxed;
    PARKED.with(|slot| {
        // SAFETY: nothing else holds a reference into the slot: `body` runs no script, hence not this function.
        unsafe { *slot.get() = Some(boxed) };
    });
    // SAFETY: the box stays in the slot until below.
    body(unsafe { &*lent });
    PARKED.with(|slot| {
        // SAFETY: as above.
        unsafe { *slot.get() = None };
    });
}
