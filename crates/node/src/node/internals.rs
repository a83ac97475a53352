//! The parts from which the simulation builds a node. Only test builds export them.

pub use super::Node;
pub use super::kept_vote::voter_id;
pub use super::leave::{announce_stop, find_owners, leave};
pub use super::serve::{PeerHandler, deadline_of};
pub use super::start::forget_predecessor;
pub use super::timers::start as start_timers;
pub use crate::lease::LEASE_MS;
