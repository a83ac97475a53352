//! Repeats a step of a session while its owner is only busy.
//!
//! At a peak, a write can time out and stay on this host. The visitor's next request would read the older session at the
//! owner, and overwrite the newer one. So a request ends only when the owner has its write, and reads only there.

use kv_store::placement;
use kv_store::record::Key;
use kv_store::segment::table::Owner;

use super::SessionHost;

/// The longest time for one step, in milliseconds. A dead owner leaves the view sooner.
const STEP_MAX_MS: u64 = 3_000;

/// The pause before the next attempt, in milliseconds.
const PAUSE_MS: u64 = 10;

/// The delays explain a missing reply from this patience on, in milliseconds.
const PATIENCE_MIN_MS: u64 = 200;

/// After a step on `key` has missed the owner: pauses and returns `true` if it should be repeated. `begun_ms` is the
/// time of its first attempt.
pub(super) async fn wait(host: &impl SessionHost, key: Key<'_>, begun_ms: u64) -> bool {
    let waits = host.now_ms() < begun_ms + STEP_MAX_MS && is_busy(host, key);
    if waits {
        host.sleep(PAUSE_MS).await;
    }
    waits
}

fn is_busy(host: &impl SessionHost, key: Key<'_>) -> bool {
    let segment = host.store().segment();
    let table = segment.table();
    let has_owner = match table.owner(placement::slot(key.name)) {
        Owner::Member(index) => table.member(index).is_present(),
        Owner::Frozen => true,
        Owner::Nobody => false,
    };
    has_owner
        && table.holds_lease(host.now_ms())
        && segment.annex().delays.patience_ms(host.now_ms()) >= PATIENCE_MIN_MS
}
