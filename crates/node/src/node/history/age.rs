//! Agrees with the other hosts on how long a stop has lasted, before any copy of a snapshot reaches them. See "The age of
//! a snapshot" in `docs/design/snapshots.md`.

use std::sync::Arc;

use kv_net::wire::message::Standing;
use kv_store::record::Stamp;
use kv_store::snapshot::{self, Input};

use crate::node::parts::Node;
use crate::node::parts::ages::{Opinions, replaces};
use crate::task;

/// Starts [`Standing::aged_to`] on a host that has founded its cluster.
pub fn begin(node: &Node) {
    if node.segment.aged_to(node.store.clock()).is_none() {
        node.segment.set_aged_to(node.time(), node.store.clock());
    }
}

/// [`Standing::aged_to`], and whether it is sure.
pub fn to_tell(node: &Node, opinions: &Opinions) -> (Stamp, bool) {
    let Some(own) = node.segment.aged_to(node.store.clock()) else { return (Stamp::NONE, false) };
    match opinions.settled(node.now_ms()) {
        Some(told) => (told, true),
        None if node.segment.annex().followed_at.get() != Stamp::NONE => (own, true),
        None if node.segment.is_age_unknown() => (Stamp::NONE, false),
        None => (own, false),
    }
}

/// Takes the time of another host: as an opinion while the snapshot can be corrected, and later as this host's.
pub fn note(node: &Node, node_id: &str, own: &Standing, theirs: &Standing) {
    let is_corrected = node.loaded_snapshot.try_lock().is_ok_and(|input| input.is_none());
    if !is_corrected {
        node.meetings.lock().ages.note(node_id, node.now_ms(), own, theirs);
    } else if replaces(own, theirs) {
        node.meetings.lock().ages.settle(node.now_ms(), theirs.aged_to);
        node.segment.set_aged_to(theirs.aged_to, node.store.clock());
    }
}

fn ahead_ms(node: &Node) -> Option<i64> {
    let own = node.segment.aged_to(node.store.clock())?;
    node.meetings.lock().ages.ahead_ms(node.now_ms(), own, node.segment.is_age_unknown())
}

/// Whether the load has taken keys for expired that the other hosts take for alive.
pub fn was_ahead(node: &Node) -> bool {
    ahead_ms(node).is_some_and(|ahead_ms| ahead_ms > 0) || node.meetings.lock().ages.was_ahead
}

/// Whether a batch must wait for the correction, which this begins if the host knows no age. Otherwise a window that has
/// ended would add to the next one.
pub fn is_being_corrected(node: &Arc<Node>) -> bool {
    let Ok(has_input) = node.loaded_snapshot.try_lock().map(|input| input.is_some()) else { return true };
    let is_due = has_input && node.segment.is_age_unknown() && ahead_ms(node).is_some();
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
    if let Some(ahead_ms) = ahead_ms(node) {
        node.meetings.lock().ages.was_ahead = ahead_ms > 0;
        correct(node, input, ahead_ms).await;
    }
    if let Some(present) = node.meetings.lock().ages.settled(node.now_ms()) {
        node.segment.set_aged_to(present, node.store.clock());
    }
}

async fn correct(node: &Node, input: Box<dyn Input>, ahead_ms: i64) {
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
