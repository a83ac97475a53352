//! Repeats a step of a session while its owner is only busy.
//!
//! At a peak, a write can time out and stay on this host. The visitor's next request would read the older session at the
//! owner, and overwrite the newer one. So a request ends only when the owner has its write, and reads only there.

use kv_store::record::Key;
use kv_store::segment::table::Owner;

use super::SessionHost;

/// The longest time for one step, in milliseconds. The wait for a dead owner ends sooner.
const STEP_MAX_MS: u64 = 3_000;

/// The pause before the next attempt, in milliseconds.
const PAUSE_MS: u64 = 10;

/// After a step on `key` has missed the owner: pauses and returns `true` if it should be repeated. `begun_ms` is the
/// time of its first attempt.
pub async fn wait(host: &impl SessionHost, key: Key<'_>, begun_ms: u64) -> bool {
    let waits = host.now_ms() < begun_ms + STEP_MAX_MS && is_busy(host, key);
    if waits {
        host.sleep(PAUSE_MS).await;
    }
    waits
}

/// After a write of `key` has missed the owner: waits until a busy owner has it.
pub async fn await_replay(host: &impl SessionHost, key: Key<'_>, begun_ms: u64) {
    let awaits_replay = || matches!(host.store().state_up_to(key, 0), Ok(Some(state)) if state.awaits_replay());
    while awaits_replay() && wait(host, key, begun_ms).await {}
}

fn is_busy(host: &impl SessionHost, key: Key<'_>) -> bool {
    let segment = host.store().segment();
    let table = segment.table();
    let delays = &segment.annex().delays;
    let has_owner = match table.owner(key.slot()) {
        owner if table.is_self(owner) => true,
        Owner::Member(index) => table.member(index).is_present() && !delays.is_silent(index),
        Owner::Frozen => true,
        Owner::Nobody => false,
    };
    has_owner && table.holds_lease(host.now_ms()) && delays.are_lasting(host.now_ms())
}
