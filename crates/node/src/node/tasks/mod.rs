//! The tasks of a node in a cluster. They gather the facts of its life cycle, and carry out the actions.

mod clocks;
mod ejection;
mod fold;
mod follow;
pub mod leave;
mod losses;
pub mod seeds;
mod status;
pub mod timers;
