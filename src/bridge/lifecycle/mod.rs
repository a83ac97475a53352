//! How a PHP process finds its segment, starts the node, forks and exits.

pub(super) mod family;
pub(super) mod find_segment;
pub(super) mod follow;
pub(super) mod fork;
pub(super) mod identity;
pub(super) mod launcher;
pub(super) mod process;
pub(super) mod sapi;
pub(super) mod snapshot;
