//! How entries lie in the segment: layout, allocator, locks and transactions, and the sweep that frees them.

pub(super) mod bitfields;
pub(super) mod item;
pub(super) mod layout;
pub(super) mod shard;
pub(super) mod slab;
pub(super) mod sweep;
pub(super) mod verify;
