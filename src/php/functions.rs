//! The functions of the extension: their signatures and their handlers. Some handlers have their own modules.

use std::borrow::Cow;
use std::cell::UnsafeCell;
use std::time::Duration;

use bytes::Bytes;
use ext_php_rs::types::Zval;
use ext_php_rs::zend::ExecuteData;
use kv_store::error::Refusal;
use kv_store::kind::Kind;
use kv_store::record::Key;
use kv_store::segment::hits::Counted;
use kv_store::segment::table::{MEMBERS_MAX, NODE_ID_LEN_MAX};
use kv_store::store::{Op, Ttl, Value};

use super::arg_info::{ARRAY, BOOL, FALSE, FLOAT, Function, INT, NULL, Parameter, STRING, VOID};
use super::args::{Args, in_namespace};
use super::handler::{Failure, Fallible, catch_panic, decided, handlers, run, value_error};
use super::multi::each;
use super::text::{StackText, lossy};
use super::value::{fields, give, set_text, text_in};
use super::{
    bans, check, counters, host, info, ini, inspect, limit, locks, multi, parallel, request_limits, rules, signals,
    strings, transfer,
};
use crate::bridge::record_hits;

/// Each row is a signature. Its module has a handler with the function's name.
macro_rules! table {
    ($(
        $(#[$condition:meta])*
        $module:ident::$name:ident($($parameter:ident: $($type:ident)|+ $(= $default:tt)?),*) -> $returns:expr;
    )*) => {
        &[$($(#[$condition])* {
            const FUNCTION: Function = Function {
                name: stringify!($name),
                handler,
                parameters: &[$(
                    Parameter { name: stringify!($parameter), types: $($type)|+, default: stringify!($($default)?) }
                ),*],
                returns: $returns,
            };
            unsafe extern "C" fn handler(frame: *mut ExecuteData, result: *mut Zval) {
                // SAFETY: PHP passes a live frame and result zval, and nothing else accesses them during the call.
                catch_panic(|| unsafe { run(&FUNCTION, &mut *frame, &mut *result, $module::$name) });
            }
            FUNCTION
        },)*]
    };
}

/// Every function, as `php/stubs/ephpm_kv.stub.php` declares it.
pub static FUNCTIONS: &[Function] = table! {
    self::ephpm_kv_incr(key: STRING, by: INT = 1, kind: STRING | NULL = null) -> INT | FALSE;
    self::ephpm_kv_incr_ttl(key: STRING, by: INT, ttl: INT | FLOAT, kind: STRING | NULL = null) -> INT | FALSE;
    self::ephpm_kv_del(key: STRING) -> INT;
    self::ephpm_kv_expire(key: STRING, ttl: INT | FLOAT) -> BOOL;
    self::ephpm_kv_decr(key: STRING, by: INT = 1, kind: STRING | NULL = null) -> INT | FALSE;
    self::ephpm_kv_incr_by(key: STRING, by: INT, kind: STRING | NULL = null) -> INT | FALSE;
    self::ephpm_kv_incr_async(key: STRING, by: INT = 1, ttl: INT | FLOAT = 0, kind: STRING | NULL = null) -> VOID;
    multi::ephpm_kv_incr_multi(deltas: ARRAY, ttl: INT | FLOAT | NULL = null, kind: STRING | NULL = null) -> ARRAY;
    self::ephpm_kv_get(key: STRING) -> STRING | NULL;
    self::ephpm_kv_get_fresh(key: STRING) -> STRING | NULL;
    self::ephpm_kv_wait(key: STRING, last_version: INT, timeout_ms: INT) -> ARRAY | FALSE;
    self::ephpm_kv_set(key: STRING, value: STRING, ttl: INT | FLOAT = 0, kind: STRING | NULL = null) -> BOOL;
    self::ephpm_kv_setnx(key: STRING, value: STRING, ttl: INT | FLOAT = 0, kind: STRING | NULL = null) -> BOOL;
    self::ephpm_kv_append(key: STRING, value: STRING, kind: STRING | NULL = null) -> INT | FALSE;
    self::ephpm_kv_cas(
        key: STRING, expected: STRING | NULL, new: STRING | NULL, ttl: INT | FLOAT = 0, kind: STRING | NULL = null
    ) -> BOOL;
    self::ephpm_kv_lock_token() -> STRING;
    self::ephpm_kv_exists(key: STRING) -> BOOL;
    self::ephpm_kv_ttl(key: STRING) -> INT;
    self::ephpm_kv_pttl(key: STRING) -> INT;
    self::ephpm_kv_flush_all() -> BOOL;
    self::ephpm_kv_degraded() -> BOOL;
    self::ephpm_kv_owner(key: STRING) -> STRING;
    self::ephpm_kv_info() -> ARRAY;
    self::ephpm_kv_metrics() -> STRING;
    self::ephpm_kv_count_lookups(hits: INT, misses: INT) -> VOID;
    self::ephpm_kv_forget(node_ids: ARRAY) -> BOOL;
    transfer::ephpm_kv_save() -> ARRAY;
    transfer::ephpm_kv_export(cursor: STRING = "0") -> ARRAY | FALSE;
    transfer::ephpm_kv_import(records: ARRAY, mode: STRING = "add") -> ARRAY | FALSE;
    limit::ephpm_ratelimit(
        key: STRING, limit: INT, window: INT | FLOAT, cost: INT = 1, policy: STRING = "fixed"
    ) -> ARRAY;
    limit::ephpm_ratelimit_peek(key: STRING, limit: INT, window: INT | FLOAT, policy: STRING = "fixed") -> ARRAY;
    limit::ephpm_ratelimit_multi(rules: ARRAY) -> ARRAY;
    limit::ephpm_ratelimit_reset(key: STRING) -> BOOL;
    request_limits::ephpm_ratelimit_request(server: ARRAY) -> ARRAY;
    request_limits::ephpm_ratelimit_finish(ticket: INT, status: INT = 0, challenge: STRING = "") -> BOOL;
    inspect::ephpm_ratelimit_top(count: INT = 20, all_namespaces: BOOL = false) -> ARRAY;
    bans::ephpm_ratelimit_unblock(client: STRING, all_namespaces: BOOL = false) -> INT;
    bans::ephpm_ratelimit_block(client: STRING, seconds: INT | FLOAT) -> BOOL;
    bans::ephpm_ratelimit_bans(all_namespaces: BOOL = false) -> ARRAY;
    rules::ephpm_ratelimit_rules() -> ARRAY;
    rules::ephpm_ratelimit_usage(client: STRING) -> ARRAY;
    rules::ephpm_ratelimit_reset_rule(rule: STRING, client: STRING) -> BOOL;
    rules::ephpm_ratelimit_change(rule: STRING, to: STRING, client: STRING | NULL = null, ttl: INT | FLOAT = 0) -> BOOL;
    rules::ephpm_ratelimit_changes() -> ARRAY;
    rules::ephpm_ratelimit_clear_changes(rule: STRING | NULL = null, client: STRING | NULL = null) -> INT;
    check::ephpm_kv_check(
        location: STRING = "", pool: STRING | NULL = null, entries: ARRAY = [], lines: ARRAY = []
    ) -> ARRAY;
    inspect::ephpm_kv_keys(pattern: STRING = "*", local: BOOL = false) -> ARRAY;
    inspect::ephpm_kv_scan(
        cursor: STRING | INT = "0", pattern: STRING | NULL = "*", count: INT = 1000, local: BOOL = false
    ) -> ARRAY;
    inspect::ephpm_kv_count_prefix(prefix: STRING, local: BOOL = false) -> INT;
    inspect::ephpm_kv_del_prefix(prefix: STRING) -> INT;
    inspect::ephpm_kv_session_user(user: STRING) -> BOOL;
    inspect::ephpm_kv_end_sessions(user: STRING) -> INT;
    inspect::ephpm_kv_sessions() -> ARRAY;
    inspect::ephpm_kv_session_pair(is_primary: BOOL, secondary_failed: BOOL = false) -> VOID;
    inspect::ephpm_kv_degraded_reason() -> STRING;
    inspect::ephpm_kv_hosts() -> ARRAY;
    inspect::ephpm_kv_usage() -> ARRAY;
    locks::ephpm_kv_lock(
        key: STRING, ttl: INT | FLOAT, wait: INT | FLOAT = 0, holders: INT = 1, holder: STRING | NULL = null
    ) -> STRING | FALSE;
    locks::ephpm_kv_unlock(key: STRING, token: STRING) -> BOOL;
    locks::ephpm_kv_extend_lock(key: STRING, token: STRING, ttl: INT | FLOAT) -> BOOL;
    locks::ephpm_kv_locks() -> ARRAY;
    counters::ephpm_kv_incr_within(
        key: STRING, by: INT, min: INT, max: INT, ttl: INT | FLOAT = 0, kind: STRING | NULL = null
    ) -> INT | FALSE;
    counters::ephpm_kv_drain(prefix: STRING, committed: INT) -> ARRAY | FALSE;
    strings::ephpm_kv_mget(keys: ARRAY) -> ARRAY | FALSE;
    strings::ephpm_kv_mset(values: ARRAY, ttl: INT | FLOAT = 0, kind: STRING | NULL = null) -> BOOL;
    parallel::ephpm_kv_parallel(calls: ARRAY) -> ARRAY;
    strings::ephpm_kv_getdel(key: STRING) -> STRING | NULL;
    strings::ephpm_kv_getex(key: STRING, ttl: INT | FLOAT) -> STRING | NULL;
    strings::ephpm_kv_persist(key: STRING) -> BOOL;
    strings::ephpm_kv_strlen(key: STRING) -> INT;
    strings::ephpm_kv_type(key: STRING) -> STRING;
    strings::ephpm_kv_set_if_eq(
        key: STRING, expected: STRING, value: STRING, ttl: INT | FLOAT = 0, kind: STRING | NULL = null
    ) -> BOOL;
    strings::ephpm_kv_del_if_eq(key: STRING, expected: STRING) -> BOOL;
    #[cfg(feature = "testing")]
    self::ephpm_kv_test_incarnation() -> ARRAY;
};

handlers! {
    /// `ephpm_kv_incr(string $key, int $by = 1, ?string $kind = null): int|false`
    fn ephpm_kv_incr(args, result) {
        result.set_long(count(args.name(0)?, args.int_or(1, 1), None, args.kind(2)?)?);
    }

    /// `ephpm_kv_decr(string $key, int $by = 1, ?string $kind = null): int|false`
    fn ephpm_kv_decr(args, result) {
        let name = args.name(0)?;
        let kind = args.kind(2)?;
        let refusal = || if host().info().state == "disabled" { Refusal::Disabled } else { Refusal::Overflow };
        let by = args.int_or(1, 1).checked_neg().ok_or_else(refusal)?;
        result.set_long(count(name, by, None, kind)?);
    }

    /// `ephpm_kv_incr_by(string $key, int $by, ?string $kind = null): int|false`
    fn ephpm_kv_incr_by(args, result) {
        ephpm_kv_incr(args, result)?;
    }

    /// `ephpm_kv_incr_ttl(string $key, int $by, int|float $ttl, ?string $kind = null): int|false`
    fn ephpm_kv_incr_ttl(args, result) {
        result.set_long(count(args.name(0)?, args.int(1), args.positive_milliseconds(2)?, args.kind(3)?)?);
    }

    /// `ephpm_kv_incr_async(string $key, int $by = 1, int|float $ttl = 0, ?string $kind = null): void`
    fn ephpm_kv_incr_async(args, _result) {
        let key = args.key()?;
        let by = args.int_or(1, 1);
        let ttl_ms = args.milliseconds(2)?;
        match args.kind(3)? {
            Some(kind) => host().incr_async_as(kind, key, by, ttl_ms)?,
            None => host().incr_async(key, by, ttl_ms)?,
        }
    }

    /// `ephpm_kv_get(string $key): ?string`
    fn ephpm_kv_get(args, result) {
        Got::give(result, host().get(args.key()?, Got::of)?.flatten());
    }

    /// `ephpm_kv_get_fresh(string $key): ?string`
    fn ephpm_kv_get_fresh(args, result) {
        give_read(result, host().get_fresh(args.key()?)?);
    }

    /// `ephpm_kv_wait(string $key, int $last_version, int $timeout_ms): array|false`
    fn ephpm_kv_wait(args, result) {
        let key = args.key()?;
        let last = args.int(1).max(0) as u64;
        let timeout = Duration::from_millis(args.int(2).max(0) as u64);
        match signals::with_handlers(|| host().wait(key, last, timeout))? {
            Some(state) => give(result, fields! { value: state.value, version: state.version }),
            None => result.set_bool(false),
        }
    }

    /// `ephpm_kv_set(string $key, string $value, int|float $ttl = 0, ?string $kind = null): bool`
    fn ephpm_kv_set(args, result) {
        let key = args.key()?;
        let value = args.value(1)?;
        let ttl_ms = args.milliseconds(2)?;
        let stored = host().set_as(args.kind(3)?, key, value, ttl_ms);
        host().deliver_session(key);
        stored?;
        result.set_bool(true);
    }

    /// `ephpm_kv_setnx(string $key, string $value, int|float $ttl = 0, ?string $kind = null): bool`
    fn ephpm_kv_setnx(args, result) {
        let key = args.key()?;
        let value = args.value(1)?;
        let ttl_ms = args.milliseconds(2)?;
        result.set_bool(decided(host().set_nx(args.kind(3)?, key, value, ttl_ms))?);
    }

    /// `ephpm_kv_append(string $key, string $value, ?string $kind = null): int|false`
    fn ephpm_kv_append(args, result) {
        let key = args.key()?;
        let value = args.value(1)?;
        // The kind comes before the copy, because its conversion may run a script.
        let op = Op::Append { kind: args.kind(2)?, value: Bytes::copy_from_slice(value) };
        result.set_long(host().call(key, op).into_int()?);
    }

    /// `ephpm_kv_cas(string $key, ?string $expected, ?string $new, int|float $ttl = 0, ?string $kind = null): bool`
    fn ephpm_kv_cas(args, result) {
        let key = args.key()?;
        let expected = args.optional(1, Args::value)?;
        let new = args.optional(2, Args::value)?;
        let ttl_ms = args.milliseconds(3)?;
        result.set_bool(decided(host().cas_as(args.kind(4)?, key, expected, new, ttl_ms))?);
    }

    /// `ephpm_kv_del(string $key): int`
    fn ephpm_kv_del(args, result) {
        let key = args.key()?;
        let deleted = host().del(key);
        host().deliver_session(key);
        result.set_long(deleted?);
    }

    /// `ephpm_kv_expire(string $key, int|float $ttl): bool`
    fn ephpm_kv_expire(args, result) {
        result.set_bool(host().expire(args.key()?, args.milliseconds(1)?)?);
    }

    /// `ephpm_kv_exists(string $key): bool`
    fn ephpm_kv_exists(args, result) {
        result.set_bool(host().exists(args.key()?)?);
    }

    /// `ephpm_kv_ttl(string $key): int`
    fn ephpm_kv_ttl(args, result) {
        remaining(result, args.key()?, |ms| ms.div_ceil(1000))?;
    }

    /// `ephpm_kv_pttl(string $key): int`
    fn ephpm_kv_pttl(args, result) {
        remaining(result, args.key()?, |ms| ms)?;
    }

    /// `ephpm_kv_flush_all(): bool`
    fn ephpm_kv_flush_all(_args, result) {
        result.set_bool(host().flush_all(ini::namespace())?);
    }

    /// `ephpm_kv_lock_token(): string`
    fn ephpm_kv_lock_token(_args, result) {
        give(result, host().lock_token());
    }

    /// `ephpm_kv_forget(array $node_ids): bool`
    fn ephpm_kv_forget(args, result) {
        let wrong = || value_error(1, "must contain 1 to 256 strings of 1 to 64 bytes");
        if !(1..=MEMBERS_MAX).contains(&args.table(0).len()) {
            return Err(wrong());
        }
        let node_ids = each(args.table(0), |item| {
            let node_id = text_in(item.value).filter(|it| (1..=NODE_ID_LEN_MAX).contains(&it.len()));
            node_id.map(lossy).ok_or_else(wrong)
        })?;
        host().forget(node_ids).map_err(|why| Failure::Warning(format!("removed no voter: {why}")))?;
        result.set_bool(true);
    }

    /// `ephpm_kv_degraded(): bool`
    fn ephpm_kv_degraded(_args, result) {
        result.set_bool(host().degraded());
    }

    /// `ephpm_kv_owner(string $key): string`
    fn ephpm_kv_owner(args, result) {
        let key = args.key()?;
        host().touch();
        give(result, host().owner(key));
    }

    /// `ephpm_kv_info(): array`
    fn ephpm_kv_info(_args, result) {
        host().touch();
        give(result, info::as_fields(host().info()));
    }

    /// `ephpm_kv_count_lookups(int $hits, int $misses): void`
    fn ephpm_kv_count_lookups(args, _result) {
        let wrong = |position| value_error(position, "must be between 0 and 4294967295");
        let hits = args.int(0).try_into().map_err(|_| wrong(1))?;
        let misses = args.int(1).try_into().map_err(|_| wrong(2))?;
        if record_hits(Counted::Lookup, true, hits) | record_hits(Counted::Lookup, false, misses) {
            host().flush_counts();
        }
    }

    /// `ephpm_kv_metrics(): string`
    fn ephpm_kv_metrics(_args, result) {
        give(result, host().metrics());
    }

    /// `ephpm_kv_test_incarnation(): array`, only in test builds: stamp and origin of the incarnation that this
    /// thread's last increment counted in, as strings since they are unsigned.
    #[cfg(feature = "testing")]
    fn ephpm_kv_test_incarnation(_args, result) {
        let (stamp, origin) = host().last_incarnation();
        give(result, super::value::list([stamp, origin], |number| number.to_string()));
    }
}

/// Counts a hit or a miss for a value that goes to PHP.
#[inline(always)]
pub fn count_read<T>(value: &Option<T>) {
    if record_hits(Counted::Read, value.is_some(), 1) {
        host().flush_counts();
    }
}

/// Returns the result of a read, and counts it as a hit or a miss.
pub fn give_read(result: &mut Zval, value: Option<Bytes>) {
    count_read(&value);
    give(result, value);
}

/// Adds `by` to the counter with this name in the pool's namespace, and returns the new value.
#[inline(always)]
pub fn count(name: &[u8], by: i64, ttl_ms: Option<u64>, kind: Option<Kind>) -> Result<i64, Refusal> {
    match kind {
        Some(kind) => host().incr_as(kind, in_namespace(name), by, ttl_ms),
        None if ini::namespace().is_empty() => count_in::<false>(name, by, ttl_ms),
        None => count_in::<true>(name, by, ttl_ms),
    }
}

/// Has the whole of a local increment inlined. Without a namespace, the compiler leaves out its hash and comparison.
#[inline(never)]
fn count_in<const HAS_NAMESPACE: bool>(name: &[u8], by: i64, ttl_ms: Option<u64>) -> Result<i64, Refusal> {
    let namespace = if HAS_NAMESPACE { ini::namespace() } else { &[] };
    host().incr(Key { namespace, name }, by, ttl_ms)
}

fn remaining(result: &mut Zval, key: Key<'_>, unit: fn(u64) -> u64) -> Fallible {
    let answer = host().ttl(key);
    result.set_long(match answer {
        Ok(Ttl::NoExpiry) => -1,
        // A key that is still there has time left, though it may be less than a millisecond.
        Ok(Ttl::Ms(ms)) => unit(ms.max(1)) as i64,
        Ok(Ttl::NoKey) | Err(_) => -2,
    });
    answer?;
    Ok(())
}

/// A value on its way from the store to PHP.
pub enum Got {
    Int(i64),
    /// Its bytes are in [`SCRATCH`], until the thread's next read.
    InScratch,
}

thread_local! {
    /// Holds a value between the store's read and PHP's allocation, which may `longjmp`. The thread owns the buffer, so
    /// a `longjmp` leaks nothing and leaves no lock held.
    static SCRATCH: UnsafeCell<Vec<u8>> = const { UnsafeCell::new(Vec::new()) };
}

/// A larger scratch buffer is freed after use.
const SCRATCH_KEPT: usize = 64 << 10;

impl Got {
    /// `None` for a placeholder.
    #[inline]
    pub fn of(value: Value<'_>) -> Option<Self> {
        // SAFETY: only this function and `give` use the buffer, and neither calls the other or a script.
        let scratch = || unsafe { &mut *SCRATCH.with(UnsafeCell::get) };
        match value {
            Value::Int(number) => return Some(Self::Int(number)),
            Value::Placeholder(_) => return None,
            Value::Bytes(Cow::Borrowed(bytes)) => bytes.clone_into(scratch()),
            Value::Bytes(Cow::Owned(bytes)) => *scratch() = bytes,
        }
        Some(Self::InScratch)
    }

    /// Like [`give_read`], for the result of this thread's last [`Self::of`].
    #[inline]
    pub fn give(result: &mut Zval, got: Option<Self>) {
        count_read(&got);
        match got {
            None => {}
            Some(Self::Int(number)) => set_text(result, StackText::<24>::new(number).as_bytes()),
            Some(Self::InScratch) => {
                // SAFETY: as in `of`.
                let scratch = unsafe { &mut *SCRATCH.with(UnsafeCell::get) };
                set_text(result, &scratch);
                if scratch.capacity() > SCRATCH_KEPT {
                    *scratch = Vec::new();
                }
            }
        }
    }
}
