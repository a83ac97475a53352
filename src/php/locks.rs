//! Handlers of the functions for locks and semaphores.

use std::time::Duration;

use super::handler::{decided, handlers, value_error};
use super::inspect::names;
use super::value::give;
use super::{host, ini, signals};
use crate::bridge::{HOLDERS_MAX, LockRequest, SEMAPHORE_KEY_LEN_MAX, is_holder_name};

handlers! {
    /// `ephpm_kv_lock(string $key, int|float $ttl, int|float $wait = 0, int $holders = 1, ?string $holder = null): string|false`
    fn ephpm_kv_lock(args, result) {
        let key = args.key()?;
        let ttl_ms = args.milliseconds(1)?;
        let wait = Duration::from_millis(args.milliseconds(2)?.unwrap_or(0));
        let holders = u32::try_from(args.int_or(3, 1)).unwrap_or(0);
        let holder = args.text(4);
        if !(1..=HOLDERS_MAX).contains(&holders) {
            return Err(value_error(4, "must be between 1 and 1000"));
        }
        if holder.is_some_and(|holder| !is_holder_name(holder)) {
            return Err(value_error(5, "must have 1 to 200 bytes, and must not end with \" place:\" and a number"));
        }
        if holders > 1 && key.name.len() > SEMAPHORE_KEY_LEN_MAX {
            return Err(value_error(1, "must be at most 1000 bytes long for several holders"));
        }
        let request = LockRequest { ttl_ms, wait, holders, holder };
        match decided(signals::with_handlers(|| host().lock(key, &request)))? {
            Some(token) => give(result, token),
            None => result.set_bool(false),
        }
    }

    /// `ephpm_kv_unlock(string $key, string $token): bool`
    fn ephpm_kv_unlock(args, result) {
        result.set_bool(decided(host().unlock(args.key()?, args.value(1)?))?);
    }

    /// `ephpm_kv_extend_lock(string $key, string $token, int|float $ttl): bool`
    fn ephpm_kv_extend_lock(args, result) {
        result.set_bool(decided(host().extend_lock(args.key()?, args.value(1)?, args.milliseconds(2)?))?);
    }

    /// `ephpm_kv_locks(): array`
    fn ephpm_kv_locks(_args, result) {
        give(result, names(host().locks(ini::namespace())?));
    }
}
