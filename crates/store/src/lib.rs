//! The shared memory of one host, and the types that all crates use. Nothing here awaits or knows another host.
//!
//! [`segment`] is the memory, [`store`] keeps the keys in it, and [`snapshot`] writes them to a file.

pub mod clock;
pub mod config;
pub mod error;
pub mod kind;
pub mod log_throttle;
pub mod metrics;
mod named_enum;
pub mod outcomes;
pub mod placement;
pub mod ratelimit;
pub mod reason;
pub mod record;
pub mod segment;
mod series;
pub mod signals;
pub mod snapshot;
mod stamp;
pub mod store;
mod term;
pub mod zone;
