//! The tasks of a node in a cluster. They gather the facts of its life cycle, and carry out the actions.

pub mod clocks;
pub mod deliver;
pub mod diagnosis;
pub mod ejection;
pub mod fold;
pub mod follow;
pub mod leave;
pub mod losses;
pub mod round;
pub mod status;
pub mod timers;
