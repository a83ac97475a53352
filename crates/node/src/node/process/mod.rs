//! The thread or process in which a node runs: its start, sockets, log, snapshots and end.

pub mod arguments;
pub mod cluster;
pub mod failure;
pub mod host_socket;
pub mod log;
pub(super) mod scheduler;
pub mod shutdown;
pub mod snapshots;
pub mod standalone;
pub mod start;
