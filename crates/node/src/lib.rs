//! The background runtime of a host, and the decisions that PHP threads share with it. Nothing here knows PHP.
//!
//! [`run`] starts the parts: `router` decides calls, `ownership` moves slots, `replicator` spreads copies, and
//! `hinted_handoff` delivers what was counted without an owner. PHP threads run [`caller`], [`direct`],
//! [`session`] and [`inspect`].

mod absences;
mod busy;
pub mod caller;
pub mod direct;
pub mod drain;
pub mod gap;
mod health;
mod hinted_handoff;
pub mod inspect;
mod lease;
pub mod lifecycle;
mod node;
mod ownership;
mod parting;
mod peers;
mod replicator;
mod router;
pub mod session;
mod slots;
mod task;
#[cfg(test)]
mod tests;
pub mod turn;
pub mod wait;

pub use node::{
    INSPECT_TIMEOUT, Job, LAST_CALLS, LogSink, NodeRole, RunsAs, Start, calls_address, host_address, open_store,
    publish_first_state, run, seals_of, settings_of, stop_signals, try_under_filter, watch_panics,
};
#[cfg(feature = "testing")]
pub use node::{fault_injection, internals};
