//! The parts from which the simulation builds a node. Only test builds export them.

pub use super::parts::Node;
pub use super::parts::kept_vote::voter_id;
pub use super::process::start::forget_predecessor;
pub use super::requests::serve::PeerHandler;
pub use super::tasks::leave::{Order, leave};
pub use super::tasks::timers::start as start_timers;
pub use crate::lease::LEASE_MS;
