//! How entries lie in the segment: layout, allocator, locks and transactions, and what frees them.

pub(super) mod bitfields;
pub(super) mod buckets;
mod census;
pub(super) mod chain;
pub(super) mod entry;
pub(super) mod evict;
pub(super) mod heap;
pub(super) mod inline;
pub(super) mod item;
pub(super) mod layout;
mod prefix;
mod quota;
pub(super) mod room;
pub(super) mod shard;
pub(super) mod sweep;
#[cfg(feature = "testing")]
mod tests;
pub(super) mod usage;
