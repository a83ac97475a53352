//! What callers do with a key: each operation, with or without the lock of its shard. Start with `op`.

mod allowance;
pub(super) mod applied;
pub(super) mod buffer;
pub(super) mod change;
pub(super) mod conditional;
pub(super) mod denied;
pub(super) mod kinds;
pub(super) mod limit;
pub(super) mod lock_free;
pub(super) mod op;
pub(super) mod order;
mod predecessor;
pub(super) mod session;
pub(super) mod version;
pub(super) mod walk;
