//! Agrees with the other hosts on how long a stop has lasted, before any copy of a snapshot reaches them. See "The age of
//! a snapshot" in `docs/design/snapshots.md`.

use kv_store::snapshot;

use crate::node::parts::Node;

/// Corrects the TTLs of the loaded snapshot if the other hosts give it another age.
pub async fn agree(node: &Node) {
    let Some(input) = node.loaded_snapshot.lock().take() else { return };
    let Some(ahead_ms) = node.meetings.lock().ages.ahead_ms(node.segment.is_age_unknown()) else { return };
    let (store, missing_s) = (node.store.clone(), ahead_ms / 1_000);
    match tokio::task::spawn_blocking(move || snapshot::correct_age(&store, input, ahead_ms)).await {
        Ok(Ok(())) => tracing::warn!(missing_s, "the clock was wrong at the start: corrected the TTLs of the snapshot"),
        Ok(Err(error)) => {
            tracing::error!(
                missing_s,
                "the clock was wrong at the start, and the snapshot cannot be read again: {error}"
            );
        }
        Err(panic) => std::panic::resume_unwind(panic.into_panic()),
    }
}
