//! How entries lie in the segment: layout, allocator, locks and transactions, and what frees them.

pub(super) mod bitfields;
pub(super) mod buckets;
mod census;
mod chain;
pub(super) mod entry;
mod evict;
mod heap;
pub(super) mod inline;
pub(super) mod item;
pub(super) mod layout;
mod prefix;
mod quota;
pub(super) mod room;
pub(super) mod shard;
mod sweep;
#[cfg(feature = "testing")]
mod tests;
pub(super) mod usage;
