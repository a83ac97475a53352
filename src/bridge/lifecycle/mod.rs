//! How a PHP process finds its segment, starts the node, forks and exits.

pub(super) mod early_start;
pub(super) mod family;
pub(super) mod find_segment;
mod first_use;
pub(super) mod follow;
pub(super) mod fork;
pub(super) mod identity;
pub(super) mod launcher;
pub(super) mod listeners;
pub(super) mod pools;
pub(super) mod presence;
pub(super) mod priority;
pub(super) mod process;
mod reaper;
mod restraints;
pub(super) mod role;
pub(super) mod sapi;
pub(super) mod snapshot;
pub(super) mod sockets;

use std::time::{Duration, Instant};

/// Time between two checks of whether another process has done its part.
const POLL: Duration = Duration::from_millis(2);

/// Asks `is_done` at once, and again after each `pause`. Returns whether it has said yes within `timeout`.
fn wait_until(timeout: Duration, pause: Duration, mut is_done: impl FnMut() -> bool) -> bool {
    let begun = Instant::now();
    while !is_done() {
        if begun.elapsed() >= timeout {
            return false;
        }
        std::thread::sleep(pause);
    }
    true
}
