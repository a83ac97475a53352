//! Counters and key-value for PHP that are right on a whole cluster, inside PHP.
//!
//! `docs/ARCHITECTURE.md` has the glossary and the source map. A module imports only from lower layers: see `tests/layers.rs`.

pub mod bridge;
pub mod caller;
pub mod clock;
pub mod cluster;
pub mod config;
pub mod dataplane;
pub mod error;
pub mod hinted_handoff;
pub mod inspect;
pub mod log_throttle;
pub mod metrics;
pub mod node;
pub mod ownership;
pub mod peers;
pub mod php;
pub mod placement;
pub mod ratelimit;
pub mod reason;
pub mod record;
pub mod replicator;
pub mod request_limits;
pub mod router;
pub mod seal;
pub mod segment;
pub mod session;
pub mod snapshot;
pub mod store;
pub mod wire;
