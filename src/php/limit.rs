//! Handlers of the `ephpm_ratelimit` functions.

use std::cmp::Reverse;
use std::ffi::c_int;
use std::ptr;
use std::sync::atomic::{AtomicPtr, Ordering};

use ext_php_rs::boxed::ZBox;
use ext_php_rs::ffi::{HashTable, IS_FALSE, IS_TRUE, zend_array_dup, zend_hash_add_new};
use ext_php_rs::types::{ZendHashTable, ZendStr, Zval};
use ext_php_rs::zend::ExecuteData;
use kv_store::ratelimit::{Decision, Hit, RULES_MAX, Rule};
use kv_store::record::{Key, KeyBuf, Limited};

use super::args::{Args, Parsed, Thrown, checked_rule, key_error};
use super::handler::{run, warn};
use super::multi::{ArrayElement, each, new_table};
use super::text::{Shown, StackText};
use super::ttl::{ArgError, Number};
use super::{ffi, host, ini};

/// `ephpm_ratelimit(string $key, int $limit, int|float $window, int $cost = 1, string $policy = "fixed"): array`
///
/// # Safety
/// Only PHP calls it.
pub unsafe extern "C" fn ratelimit(frame: *mut ExecuteData, result: *mut Zval) {
    run(frame, result, |args, result| {
        let (key, rule, cost) = args.key_rule_and_cost()?;
        decide(result, key, limit_key(key), &rule, Hit { cost, counts: true })
    });
}

/// `ephpm_ratelimit_peek(string $key, int $limit, int|float $window, string $policy = "fixed"): array`
///
/// # Safety
/// Only PHP calls it.
pub unsafe extern "C" fn peek(frame: *mut ExecuteData, result: *mut Zval) {
    run(frame, result, |args, result| {
        let (key, rule) = args.key_and_rule()?;
        let name = host().key_behind(limit_key(key)).inspect_err(|refusal| warn(key, *refusal)).ok().flatten();
        decide(result, key, limit_key(name.as_deref().unwrap_or(key)), &rule, Hit { cost: 1, counts: false })
    });
}

/// `ephpm_ratelimit_reset(string $key): bool`
///
/// # Safety
/// Only PHP calls it.
pub unsafe extern "C" fn reset(frame: *mut ExecuteData, result: *mut Zval) {
    run(frame, result, |args: Args<'_>, result| {
        let key = args.key()?;
        match host().reset_listed(limit_key(key)) {
            Ok(was_there) => result.set_bool(was_there),
            Err(refusal) => {
                result.set_bool(false);
                warn(key, refusal);
            }
        }
        Ok(())
    });
}

/// `ephpm_ratelimit_multi(array $rules): array`
///
/// # Safety
/// Only PHP calls it.
pub unsafe extern "C" fn multi(frame: *mut ExecuteData, result: *mut Zval) {
    run(frame, result, |args, result| {
        let rules = args.table()?;
        let mut calls = Vec::new();
        each(rules, |item| {
            calls.push(parse_rule(&item)?);
            Ok(())
        })?;
        if calls.is_empty() || calls.len() > RULES_MAX {
            // SAFETY: called from within a function call; the format takes one int.
            unsafe { ffi::zend_argument_value_error(1, c"must have 1 to %d elements".as_ptr(), RULES_MAX as c_int) };
            return Err(Thrown);
        }
        let decided = host().limit_all(&calls);
        let refusal = decided.as_ref().err().copied();
        let (decisions, degraded) =
            decided.unwrap_or_else(|_| (calls.iter().map(|call| undecided(&call.rule)).collect(), true));
        // Picks the denying rule with the longest retry time, or else the rule with the fewest remaining hits.
        let strictest = (0..decisions.len()).min_by_key(|index| {
            let Decision { allowed, remaining, retry_ms, .. } = decisions[*index];
            (allowed, Reverse(retry_ms), remaining)
        });
        let index = strictest.unwrap_or(0);
        let mut summary = as_array(&calls[index].rule, &decisions[index], degraded);
        let per_rule = new_table(rules);
        let mut number = 0;
        each(rules, |item| {
            let mut value = Zval::new();
            value.set_hashtable(as_array(&calls[number].rule, &decisions[number], degraded));
            item.store(per_rule, &mut value);
            // The table owns the value now.
            std::mem::forget(value);
            number += 1;
            Ok(())
        })?;
        // SAFETY: the table is new and has no other reference.
        let _ = summary.insert("rules", unsafe { ZBox::from_raw(per_rule) });
        result.set_hashtable(summary);
        if let Some(refusal) = refusal {
            warn(calls[0].key.as_key().name, refusal);
        }
        Ok(())
    });
}

/// Parses one element of `$rules`: the arguments of `ephpm_ratelimit`, by position or by name.
fn parse_rule(item: &ArrayElement<'_>) -> Parsed<Limited> {
    let wrong = |what: &str| {
        let text = item
            .with_name(|name| StackText::<256>::new(format_args!("must have limits only: \"{}\" {what}", Shown(name))));
        // SAFETY: called from within a function call; the format takes one C string.
        unsafe { ffi::zend_argument_value_error(1, c"%s".as_ptr(), text.as_ptr()) };
        Thrown
    };
    let Some(rule) = item.value.dereference().array() else { return Err(wrong("is not an array")) };
    let field = |index: i64, name: &str| rule.get_index(index).or_else(|| rule.get(name)).map(Zval::dereference);
    let key = field(0, "key").and_then(Zval::zend_str).ok_or_else(|| wrong("has no string as its key"))?.as_bytes();
    let limit = field(1, "limit").and_then(Zval::long).ok_or_else(|| wrong("has no int as its limit"))?;
    let window = field(2, "window");
    let window = window.and_then(Zval::long).map(Number::Int).or_else(|| window?.double().map(Number::Float));
    let window = window.ok_or_else(|| wrong("has no number as its window"))?;
    let cost = field(3, "cost").map_or(Some(1), Zval::long).ok_or_else(|| wrong("has no int as its cost"))?;
    let policy = field(4, "policy").map_or(Some(&b"fixed"[..]), |policy| policy.zend_str().map(|text| text.as_bytes()));
    let policy = policy.ok_or_else(|| wrong("has no string as its policy"))?;
    let fault = |argument: &str, ArgError(text): ArgError| wrong(&format!("{argument} {}", text.to_string_lossy()));
    if let Some(of_key) = key_error(key) {
        return Err(fault("key", of_key));
    }
    let rule = checked_rule(limit, window, Some(policy))
        .map_err(|(index, text)| fault(["key", "limit", "window", "cost", "policy"][index as usize - 1], text))?;
    Ok(Limited { key: KeyBuf::new(limit_key(key)), rule, hit: Hit { cost, counts: true } })
}

/// `key` in this pool's namespace for rate limits.
pub fn limit_key(key: &[u8]) -> Key<'_> {
    Key { namespace: ini::limit_namespace(), name: key }
}

/// The decision after an error: the hit is allowed.
fn undecided(rule: &Rule) -> Decision {
    Decision { allowed: true, remaining: rule.limit, reset_ms: 0, retry_ms: 0 }
}

/// A warning names the key as the script has `typed` it.
fn decide(result: &mut Zval, typed: &[u8], key: Key<'_>, rule: &Rule, hit: Hit) -> Parsed<()> {
    let decided = host().limit(key, rule, hit);
    let open = undecided(rule);
    let degraded = decided.is_err() || host().degraded();
    result.set_hashtable(as_array(rule, decided.as_ref().unwrap_or(&open), degraded));
    if let Err(refusal) = decided {
        warn(typed, refusal);
    }
    Ok(())
}

/// A template of the result array. Copying it costs half as much as building an array, which would cost more than the
/// decision.
static RESULT_TEMPLATE: AtomicPtr<HashTable> = AtomicPtr::new(ptr::null_mut());

/// Builds the result template. Call it at every module startup.
pub fn init_result_template() {
    // SAFETY: all-zero is a valid uninitialised table, and it is initialised below.
    let table: *mut HashTable = Box::into_raw(Box::new(unsafe { std::mem::zeroed() }));
    // SAFETY: the table is initialised once, as persistent. The keys are interned, so they live until the module ends.
    unsafe {
        ffi::_zend_hash_init(table, 8, None, true);
        ffi::zend_hash_real_init_mixed(table);
        let add = |name: &str, set: fn(&mut Zval)| {
            let mut value = Zval::new();
            set(&mut value);
            zend_hash_add_new(table, ZendStr::new_interned(name, true).into_raw(), &mut value);
        };
        add("allowed", |value| value.set_bool(false));
        add("limit", |value| value.set_long(0));
        add("remaining", |value| value.set_long(0));
        add("reset_after", |value| value.set_double(0.0));
        add("retry_after", |value| value.set_double(0.0));
        add("degraded", |value| value.set_bool(false));
    }
    // Leaks the template of an earlier startup, because a thread may still be copying it.
    RESULT_TEMPLATE.store(table, Ordering::Release);
}

fn as_array(rule: &Rule, decision: &Decision, degraded: bool) -> ZBox<ZendHashTable> {
    let flag = |flag: bool| if flag { IS_TRUE } else { IS_FALSE };
    let seconds = |ms: u64| ms as f64 / 1_000.0;
    // SAFETY: the template was built at module startup. The copy has no other reference, and has the template's element
    // order and types. A bool is stored as its type. Only value and type are written, because the rest of the zval
    // links the hash chain.
    unsafe {
        let table = zend_array_dup(RESULT_TEMPLATE.load(Ordering::Acquire));
        let elements = std::slice::from_raw_parts_mut((*table).__bindgen_anon_1.arData, 6);
        elements[0].val.u1.type_info = flag(decision.allowed);
        elements[1].val.value.lval = rule.limit as i64;
        elements[2].val.value.lval = decision.remaining as i64;
        elements[3].val.value.dval = seconds(decision.reset_ms);
        elements[4].val.value.dval = seconds(decision.retry_ms);
        elements[5].val.u1.type_info = flag(degraded);
        ZBox::from_raw(table)
    }
}
