//! How a PHP process finds its segment, starts the node, forks and exits.

pub(super) mod early_start;
pub(super) mod family;
pub(super) mod find_segment;
pub(super) mod first_use;
pub(super) mod follow;
pub(super) mod fork;
pub(super) mod identity;
pub(super) mod launcher;
pub(super) mod listeners;
pub(super) mod pools;
pub(super) mod presence;
pub(super) mod priority;
pub(super) mod process;
pub(super) mod reaper;
pub(super) mod restraints;
pub(super) mod role;
pub(super) mod sapi;
pub(super) mod snapshot;
pub(super) mod sockets;
