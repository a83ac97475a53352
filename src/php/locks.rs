//! Handlers of the functions for locks and semaphores.

use std::time::Duration;

use ext_php_rs::types::Zval;
use ext_php_rs::zend::ExecuteData;

use super::args::{Given, Parsed, in_namespace, value_error};
use super::functions::{decide, functions};
use super::handler::run;
use super::host;
use super::inspect::give;
use super::ttl::ArgError;
use super::value::PhpValue;
use crate::bridge::{HOLDERS_MAX, LockRequest, SEMAPHORE_KEY_LEN_MAX, is_holder_name};

functions! {
    /// `ephpm_kv_lock(string $key, int|float $ttl, int|float $wait = 0, int $holders = 1, ?string $holder = null): string|false`
    fn lock(args, result) {
        let given = args.by_spec(c"Sn|nlS!")?;
        let key = given.key()?;
        let request = request(key, &given)?;
        match super::signals::with_handlers(|| host().lock(in_namespace(key), &request)) {
            Ok(Some(token)) => PhpValue::text(token).return_in(result),
            other => decide(result, key, other.map(|_| false)),
        }
    }

    /// `ephpm_kv_unlock(string $key, string $token): bool`
    fn unlock(args, result) {
        let (key, token) = args.key_and_value()?;
        decide(result, key, host().unlock(in_namespace(key), token));
    }

    /// `ephpm_kv_extend_lock(string $key, string $token, int|float $ttl): bool`
    fn extend(args, result) {
        let given = args.by_spec(c"SSn")?;
        let key = given.key()?;
        decide(result, key, host().extend_lock(in_namespace(key), given.value(1)?, given.milliseconds(2)?));
    }

    /// `ephpm_kv_locks(): array`
    fn list(args, result) {
        args.none()?;
        let found = host().locks(in_namespace(b"").namespace);
        give(result, found, |found| PhpValue::list(found, |lock| PhpValue::Text(lock.name)));
    }
}

fn request<'a>(key: &[u8], given: &Given<'a>) -> Parsed<LockRequest<'a>> {
    let (ttl_ms, wait) = (given.milliseconds(1)?, Duration::from_millis(given.milliseconds(2)?.unwrap_or(0)));
    let holders = u32::try_from(given.int(3).unwrap_or(1)).ok().filter(|holders| (1..=HOLDERS_MAX).contains(holders));
    let holders = holders.ok_or_else(|| value_error(4, ArgError(c"must be between 1 and 1000")))?;
    let holder = given.text(4);
    if holder.is_some_and(|holder| !is_holder_name(holder)) {
        return Err(value_error(
            5,
            ArgError(c"must have 1 to 200 bytes, and must not end with \" place:\" and a number"),
        ));
    }
    if holders > 1 && key.len() > SEMAPHORE_KEY_LEN_MAX {
        return Err(value_error(1, ArgError(c"must be at most 1000 bytes long for several holders")));
    }
    Ok(LockRequest { ttl_ms, wait, holders, holder })
}
