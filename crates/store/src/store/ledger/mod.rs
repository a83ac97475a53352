//! Keeps the amounts of expired counters for `ephpm_kv_drain()`. See `docs/design/drain.md`.

pub(super) mod account;
pub(super) mod covers;
pub(super) mod settle;
