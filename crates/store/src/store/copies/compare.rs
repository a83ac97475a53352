//! Compares a copy that its host no longer follows with the current state of the key.

use super::merge::{ended, ends_state, read};
use crate::record::{Body, KeyState, Share, State};
use crate::store::memory::item::Item;
use crate::store::ops::session;

/// What a copy is worth beside the current state of its key. A counter has the highest worth among its shares.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Worth {
    /// The current state has everything that the copy has.
    Contained,
    /// The copy has something that has ended. A later merge could bring that back.
    Ended,
    /// The copy has a write or a share that the current state lacks.
    Ahead,
}

/// Compares two states that are not diverged. Values need no bytes. `holder` is the origin of the
/// segment that has `current`.
pub fn worth_of(copy: &KeyState, current: &State, holder: u64) -> Worth {
    let state = &copy.state;
    let is_newer_session = copy.key.as_key().is_session() && session::is_newer(state, current);
    if is_newer_session || state.comes_after(current) {
        return Worth::Ahead;
    }
    match (&state.body, &current.body) {
        (Body::Counter(_), Body::Counter(_)) => worth_of_counter(state, read(current), holder),
        // A counter that begins without a quorum has the stamp of the tombstone before it.
        (Body::Counter(_), Body::Tombstone(_))
            if state.stamp == current.stamp && !ends_state(&read(current), &read(state)) =>
        {
            Worth::Ahead
        }
        (Body::Counter(_), _) | (_, Body::Tombstone(_)) => Worth::Ended,
        _ => Worth::Contained,
    }
}

fn worth_of_counter(copy: &State, current: Item, holder: u64) -> Worth {
    if copy.incarnation != current.incarnation && ends_state(&current, &read(copy)) {
        return Worth::Ended;
    }
    let worth_of_lacking = |share: &Share| {
        // A host gives up its own share of a former incarnation only when that has ended.
        let has_ended = share.name.is_of(holder) || ended(&current, share.incarnation);
        if has_ended && share.incarnation != current.incarnation { Worth::Ended } else { Worth::Ahead }
    };
    let lacking = copy.body.shares().iter().filter(|share| current.shares.lacks(share));
    lacking.map(worth_of_lacking).max().unwrap_or(Worth::Contained)
}
