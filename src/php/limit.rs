//! Handlers of the `ephpm_ratelimit` functions.

use std::cmp::Reverse;
use std::ptr;
use std::sync::atomic::{AtomicPtr, Ordering};

use ext_php_rs::boxed::ZBox;
use ext_php_rs::ffi::{HashTable, IS_DOUBLE, IS_FALSE, IS_LONG, IS_TRUE, zend_array_dup, zend_hash_add_new};
use ext_php_rs::types::{ZendHashTable, ZendStr, Zval};
use itertools::Itertools;
use kv_store::ratelimit::{Decision, Hit, LIMIT_MAX, Policy, RULES_MAX, Rule};
use kv_store::record::{Key, KeyBuf, Limited};

use super::args::{Args, key_error};
use super::handler::{Fallible, handlers, value_error, warn};
use super::multi::{ArrayElement, each, new_table};
use super::text::Shown;
use super::ttl::{self, Number};
use super::value::{number_in, text_in};
use super::{ffi, host, ini};

/// The parameters of `ephpm_ratelimit`.
const PARAMETERS: [&str; 5] = ["key", "limit", "window", "cost", "policy"];

handlers! {
    /// `ephpm_ratelimit(string $key, int $limit, int|float $window, int $cost = 1, string $policy = "fixed"): array`
    fn ephpm_ratelimit(args, result) {
        decide(result, args.name(0)?, &rule_in(args, 4)?, Hit { cost: args.int_or(3, 1), counts: true })?;
    }

    /// `ephpm_ratelimit_peek(string $key, int $limit, int|float $window, string $policy = "fixed"): array`
    fn ephpm_ratelimit_peek(args, result) {
        let key = args.name(0)?;
        let rule = rule_in(args, 3)?;
        let name = host().key_behind(limit_key(key)).inspect_err(|refusal| warn(key, *refusal)).ok().flatten();
        decide(result, name.as_deref().unwrap_or(key), &rule, Hit::PEEK)?;
    }

    /// `ephpm_ratelimit_reset(string $key): bool`
    fn ephpm_ratelimit_reset(args, result) {
        result.set_bool(host().reset_listed(limit_key(args.name(0)?))?);
    }

    /// `ephpm_ratelimit_multi(array $rules): array`
    fn ephpm_ratelimit_multi(args, result) {
        let rules = args.table(0);
        let calls = each(rules, parse_element)?;
        if calls.is_empty() || calls.len() > RULES_MAX {
            return Err(value_error(1, format!("must have 1 to {RULES_MAX} elements")));
        }
        let decided = host().limit_all(&calls);
        let refusal = decided.as_ref().err().copied();
        let degraded = decided.is_err() || host().degraded();
        let decisions = decided.unwrap_or_else(|_| calls.iter().map(|call| call.rule.undecided()).collect());
        // Picks the denying rule with the longest retry time, or else the rule with the fewest remaining hits.
        let strictest = decisions.iter().position_min_by_key(|it| (it.allowed, Reverse(it.retry_ms), it.remaining));
        let array_at = |index: usize| as_array(&calls[index].rule, &decisions[index], degraded);
        let mut summary = array_at(strictest.unwrap_or(0));
        let mut per_rule = new_table(rules);
        each(rules, |item| {
            item.store(&mut per_rule, |value| value.set_hashtable(array_at(item.at)));
            Ok(())
        })?;
        let _ = summary.insert("rules", per_rule);
        result.set_hashtable(summary);
        if let Some(refusal) = refusal {
            warn(calls[0].key.as_key().name, refusal);
        }
    }
}

/// The rule in the arguments `$limit`, `$window` and `$policy`.
#[inline(always)]
fn rule_in(args: &Args<'_>, policy_index: usize) -> Fallible<Rule> {
    let rule = checked_rule(args.int(1), args.number(2).unwrap_or(Number::Int(0)), args.text(policy_index));
    rule.map_err(|(index, why)| value_error(index.min(policy_index) + 1, why))
}

/// Builds a rule. Errors: the index of the invalid argument in [`PARAMETERS`], and the message.
#[inline]
fn checked_rule(limit: i64, window: Number, policy: Option<&[u8]>) -> Result<Rule, (usize, &'static str)> {
    let limit = u64::try_from(limit).ok().filter(|limit| (1..=LIMIT_MAX).contains(limit));
    let limit = limit.ok_or((1, "must be between 1 and 4294967295"))?;
    let window_ms = ttl::milliseconds_positive(window).map_err(|why| (2, why))?;
    let policy = policy.map_or(Some(Policy::Fixed), Policy::of);
    let policy = policy.ok_or((4, "must be \"fixed\", \"sliding\", \"gcra\" or \"allowance\""))?;
    Ok(Rule { limit, window_ms, policy })
}

/// Parses one element of `$rules`.
fn parse_element(item: ArrayElement<'_>) -> Fallible<Limited> {
    parse_rule(item.value).map_err(|why| {
        value_error(1, item.with_name(|name| format!("must have limits only: \"{}\" {why}", Shown(name))))
    })
}

/// Parses the arguments of `ephpm_ratelimit`, by position or by name. The error says what is wrong with them.
fn parse_rule(arguments: &Zval) -> Result<Limited, String> {
    let rule = arguments.array().ok_or("is not an array")?;
    let field = |index: usize| rule.get_index(index as i64).or_else(|| rule.get(PARAMETERS[index]));
    let key = field(0).and_then(text_in).ok_or("has no string as its key")?;
    let limit = field(1).and_then(Zval::long).ok_or("has no int as its limit")?;
    let window = field(2).and_then(number_in).ok_or("has no number as its window")?;
    let cost = field(3).map_or(Some(1), Zval::long).ok_or("has no int as its cost")?;
    let policy = field(4).map(|it| text_in(it).ok_or("has no string as its policy")).transpose()?;
    let rule = key_error(key).map_or(checked_rule(limit, window, policy), |why| Err((0, why)));
    let rule = rule.map_err(|(index, why)| format!("{} {why}", PARAMETERS[index]))?;
    Ok(Limited { key: KeyBuf::new(limit_key(key)), rule, hit: Hit { cost, counts: true } })
}

/// `key` in this pool's namespace for rate limits.
pub fn limit_key(key: &[u8]) -> Key<'_> {
    Key { namespace: ini::limit_namespace(), name: key }
}

/// Returns the decision on a hit, also after a refusal.
fn decide(result: &mut Zval, name: &[u8], rule: &Rule, hit: Hit) -> Fallible {
    let decided = host().limit(limit_key(name), rule, hit);
    let degraded = decided.is_err() || host().degraded();
    result.set_hashtable(as_array(rule, &decided.unwrap_or(rule.undecided()), degraded));
    decided?;
    Ok(())
}

/// A template of the result array. Copying it costs half as much as building an array, which would cost more than the
/// decision.
static RESULT_TEMPLATE: AtomicPtr<HashTable> = AtomicPtr::new(ptr::null_mut());

/// Builds the result template. Call it at every module startup.
pub fn init_result_template() {
    let elements = [
        ("allowed", IS_FALSE),
        ("limit", IS_LONG),
        ("remaining", IS_LONG),
        ("reset_after", IS_DOUBLE),
        ("retry_after", IS_DOUBLE),
        ("degraded", IS_FALSE),
    ];
    // SAFETY: all-zero is a valid uninitialised table, and it is initialised below.
    let table: *mut HashTable = Box::into_raw(Box::new(unsafe { std::mem::zeroed() }));
    // SAFETY: the table is initialised once, as persistent. The keys are interned, so they live until the module ends.
    unsafe {
        ffi::_zend_hash_init(table, 8, None, true);
        ffi::zend_hash_real_init_mixed(table);
        for (name, kind) in elements {
            let mut value = Zval::new();
            value.u1.type_info = kind;
            zend_hash_add_new(table, ZendStr::new_interned(name, true).into_raw(), &mut value);
        }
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
