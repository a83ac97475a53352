//! The life cycle of a node, as one state machine. `docs/design/membership.md` has its diagram.
//!
//! The node's tasks gather facts, call [`step`], and carry out its actions. The phase in gossip, the state that PHP sees
//! and its reason all follow from the [`State`]. The election and the lease are machines of their own.
//!
//! This module does no I/O and reads no clock.

mod action;
mod facts;
pub mod fork;
mod join;
mod judge;
mod snapshots;
mod state;
mod stop;
#[cfg(test)]
mod tests;

pub use action::{Action, Loss};
pub use facts::{Claims, Exit, Leave, Report, Round, Saved, Search, Successor, Successors};
pub use join::SILENT_SEED_ROUNDS;
pub use snapshots::resumption_of;
pub use state::{Copies, Stage, State, Stop, StopStep, WaitsFor};

/// The input of one step.
#[derive(Clone, Copy, Debug)]
pub enum Facts<'a> {
    /// Gossip has brought a view. The node has not connected to its new members yet.
    Seen(&'a Round<'a>),
    /// The node's parts have that view.
    Connected(&'a Round<'a>),
    /// [`Action::CheckCopies`] has succeeded.
    CopiesChecked,
    /// How far a claiming node has come.
    Claims(Claims),
    /// The node has been told to stop.
    Leave(&'a Leave),
}

/// The next state, and what the node must do before it publishes that state.
///
/// # Panics
///
/// If the diagram has no such transition.
pub fn step(state: &State, facts: Facts<'_>) -> (State, Vec<Action>) {
    let mut next = state.clone();
    let mut actions = Vec::new();
    match facts {
        Facts::Seen(round) => actions = judge::step(&mut next, round),
        Facts::Connected(round) => actions.extend(join::step(&mut next, round)),
        Facts::CopiesChecked => join::after_check(&mut next),
        Facts::Claims(claims) => join::after_claims(&mut next, claims),
        Facts::Leave(leave) => actions = stop::step(&mut next, leave),
    }
    assert!(state.may_become(&next), "the life cycle has no way from {state:?} to {next:?}");
    (next, actions)
}
