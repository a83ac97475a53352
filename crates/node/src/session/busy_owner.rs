//! Repeats a step of a session while its owner is only busy.
//!
//! At a peak, a write can time out and stay on this host. The visitor's next request would read the older session at the
//! owner, and overwrite the newer one. So a request ends only when the owner has its write, and reads only there.

use kv_store::record::Key;

use super::SessionHost;
use crate::wait::{Pings, Wait, Waits};

/// The pause before the next attempt, in milliseconds.
const PAUSE_MS: u64 = 10;

/// After a step on `key` has missed the owner: pauses and returns `true` if it should be repeated. `begun_ms` is the
/// time of its first attempt.
pub async fn wait(host: &impl SessionHost, key: Key<'_>, begun_ms: u64) -> bool {
    let store = host.store();
    let table = store.table();
    let owner = table.owner(key.slot());
    let answers = |index| table.member(index).is_present() && !store.annex().delays.is_silent(index);
    let pings =
        if table.is_held(owner) || owner.index().is_some_and(answers) { Pings::Answered } else { Pings::Unanswered };
    let allowed = Waits(host.config(), store).allowed(Wait::SessionStep, pings);
    let waits = host.now_ms() < begun_ms + allowed.as_millis() as u64;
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
