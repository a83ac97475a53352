//! The calls of a script: keys, limits, sessions and waits. Start with `ops`.

pub(super) mod admission;
pub(super) mod backlog;
pub(super) mod bans;
pub(super) mod drain;
pub(super) mod held_locks;
pub(super) mod in_flight;
pub(super) mod limit;
mod lock_wait;
pub(super) mod locks;
pub(super) mod ops;
pub(super) mod parallel;
pub(super) mod rules;
pub(super) mod session;
mod session_pair;
mod session_reads;
pub(super) mod session_user;
pub(super) mod several;
pub(super) mod sleep;
pub(super) mod thread_stats;
pub(super) mod values;
pub(super) mod wait;
