//! Agrees with the other hosts on how long a stop has lasted, before any copy of a snapshot reaches them. See "The age of
//! a snapshot" in `docs/design/snapshots.md`.

use std::sync::Arc;

use kv_store::snapshot;

use crate::node::parts::Node;
use crate::task;

/// Whether a batch must wait for the correction, which this begins if the host knows no age. Otherwise a window that has
/// ended would add to the next one.
pub fn is_being_corrected(node: &Arc<Node>) -> bool {
    let Ok(has_input) = node.loaded_snapshot.try_lock().map(|input| input.is_some()) else { return true };
    let is_due = has_input && node.segment.is_age_unknown() && node.meetings.lock().ages.ahead_ms(true).is_some();
    if is_due {
        let node = node.clone();
        task::spawn(async move { agree(&node).await });
    }
    is_due
}

/// Corrects the TTLs of the loaded snapshot if the other hosts give it another age.
pub async fn agree(node: &Node) {
    let mut loaded = node.loaded_snapshot.lock().await;
    let Some(input) = loaded.take() else { return };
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
