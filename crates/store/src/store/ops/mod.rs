//! What callers do with a key: each operation, with or without the lock of its shard. Start with `op`.

mod allowance;
mod applied;
pub(super) mod buffer;
mod change;
pub(super) mod denied;
pub(super) mod kinds;
mod limit;
pub(super) mod lock_free;
pub(super) mod op;
pub(super) mod order;
mod predecessor;
pub(super) mod session;
pub(super) mod version;
pub(super) mod walk;
