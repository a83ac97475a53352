//! Agrees with the other hosts on how long a stop has lasted, before any copy of a snapshot reaches them. See "The age of
//! a snapshot" in `docs/design/snapshots.md`.

use std::sync::Arc;

use kv_net::wire::message::Standing;
use kv_store::record::Stamp;
use kv_store::segment::stamps::{Age, AgeSource};
use kv_store::snapshot;

use crate::node::parts::Node;
use crate::node::parts::ages::{Opinions, replaces};
use crate::task;

fn age(node: &Node) -> Option<Age> {
    node.segment.age(node.store.clock())
}

fn follow(node: &Node, present: Stamp, timeline: u32) {
    // Founders each begin one, and a snapshot should soon have the one that stays.
    if age(node).is_none_or(|age| age.timeline != timeline) {
        node.meetings().asked_ms.clear();
    }
    node.segment.set_age(Age { present, timeline, source: AgeSource::Cluster }, node.store.clock());
}

/// A host with the lease begins a timeline if no running cluster has told it one.
pub fn begin(node: &Node) {
    let age = age(node);
    if age.is_none_or(|age| age.source != AgeSource::Cluster) {
        follow(node, age.map_or_else(|| node.time(), |age| age.present), node.segment.origin() as u32 | 1);
    }
}

/// [`Standing::aged_to`] and [`Standing::timeline`].
pub fn to_tell(node: &Node, opinions: &Opinions) -> (Stamp, u32) {
    let Some(age) = age(node) else { return (Stamp::NONE, 0) };
    match (age.source, opinions.settled(node.now_ms())) {
        (AgeSource::Cluster, _) => (age.present, age.timeline),
        (_, Some(present)) => (present, age.timeline),
        (AgeSource::WallClocks, None) => (age.present, 0),
        (AgeSource::Unknown, None) => (Stamp::NONE, 0),
    }
}

/// Takes the time of another host: as an opinion while the snapshot can be corrected, and later as this host's.
pub fn note(node: &Node, node_id: &str, own: &Standing, theirs: &Standing) {
    let is_corrected = node.loaded_snapshot.try_lock().is_ok_and(|input| input.is_none());
    if !is_corrected {
        let timeline = age(node).map_or(0, |age| age.timeline);
        node.meetings().ages.note(node_id, node.now_ms(), timeline, theirs);
    } else if replaces(own, theirs) {
        follow(node, theirs.aged_to, theirs.timeline);
    }
}

fn ahead_ms(node: &Node) -> Option<i64> {
    node.meetings().ages.ahead_ms(node.now_ms(), age(node)?)
}

/// Whether the load has taken keys for expired that the other hosts take for alive.
pub fn was_ahead(node: &Node) -> bool {
    ahead_ms(node).is_some_and(|ahead_ms| ahead_ms > 0) || node.meetings().ages.was_ahead
}

/// Whether a batch must wait for the correction, which this begins if the host knows no age. Otherwise a window that has
/// ended would add to the next one.
pub fn is_being_corrected(node: &Arc<Node>) -> bool {
    let Ok(input) = node.loaded_snapshot.try_lock() else { return true };
    let is_due =
        input.is_some() && age(node).is_some_and(|age| age.source == AgeSource::Unknown) && ahead_ms(node).is_some();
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
        node.meetings().ages.was_ahead = ahead_ms > 0;
        let store = node.store.clone();
        let missing_s = ahead_ms / 1_000;
        match tokio::task::spawn_blocking(move || snapshot::correct_age(&store, input, ahead_ms)).await {
            Ok(Ok(())) => {
                tracing::warn!(missing_s, "the clock was wrong at the start: corrected the TTLs of the snapshot")
            }
            Ok(Err(error)) => tracing::error!(
                missing_s,
                "the clock was wrong at the start, and the snapshot cannot be read again: {error}"
            ),
            Err(panic) => std::panic::resume_unwind(panic.into_panic()),
        }
    }
    let settled = node.meetings().ages.settled(node.now_ms());
    if let Some((present, age)) = settled.zip(age(node)) {
        follow(node, present, age.timeline);
    }
}
