//! How a call reaches a node: a queue to a thread, a socket to a process, or a direct connection to an owner.

pub(super) mod channel;
pub(super) mod combine;
pub(super) mod direct;
pub(super) mod socket;
