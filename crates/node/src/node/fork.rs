//! Brings a snapshot into a cluster that has resumed from older ones, as after a host was restored from a backup. See
//! `docs/design/snapshots.md`.

use std::sync::atomic::Ordering::Relaxed;

use kv_store::record::Stamp;
use kv_store::segment::lineage::{Fork, Lineage};
use kv_store::segment::position::WakeState;
use kv_store::snapshot::Keep;

use super::Node;
use super::lineage::resumption_of;
use super::position::Report;
use super::snapshots::keep_copies;
use crate::busy::each_page;
use crate::replicator::Pulled;

/// If cluster time has grown by this much more than the wall clock, the cluster was founded anew. In milliseconds.
pub(super) const CLOCKS_APART_MS: u64 = 86_400_000;

/// Hosts that stop together differ by less in their cluster time, and in the writes that they have. In milliseconds.
const TOGETHER_MS: u64 = 2_500;

/// Whether the snapshot of `earlier` is of an earlier run than that of `later`, and has writes that this run lacks.
/// Cluster time cannot order the two, because it has gone on in both.
pub(super) fn precedes(node: &Node, earlier: &Report<'_>, later: &Report<'_>) -> bool {
    let resumption = later.resumption;
    earlier.identity.is_same(later.identity)
        && (Stamp::NONE.next()..resumption.run).contains(&earlier.resumption.run)
        && resumption.lacks(earlier.resumption.run, earlier.cluster_time)
        && later.cluster_time >= resumption.from
        && node.stamp() < resumption.open_until
}

/// A member that has resumed the cluster without the last writes in the snapshot of this host, `me`.
pub(super) fn resumer<'a, 'b>(node: &Node, me: &Report<'_>, others: &'a [Report<'b>]) -> Option<&'a Report<'b>> {
    let leased_at = node.position().leased_at.get();
    let has_resumed = |other: &&Report<'_>| {
        let theirs = other.resumption;
        if !other.is_ready {
            return other.wake.has_snapshot() && precedes(node, me, other);
        }
        // Release 0.2.0 records neither the identity nor the run.
        let span_ms = leased_at.ms_since(theirs.leased_at);
        let is_near = me.cluster_time.saturating_sub(theirs.from) <= span_ms + CLOCKS_APART_MS;
        theirs.lacks(me.resumption.run, me.cluster_time)
            && (me.identity.is_same(other.identity) || is_near)
            && (me.resumption.run != Stamp::NONE || leased_at < theirs.at)
    };
    others.iter().filter(has_resumed).max_by_key(|other| (other.wake != WakeState::Waiting, other.resumption.rank()))
}

/// Whether the snapshot of `me` is newer than those of `resumer` by more than a joint stop explains.
pub(super) fn is_far_ahead(me: &Report<'_>, resumer: &Report<'_>) -> bool {
    me.cluster_time - resumer.resumption.from > TOGETHER_MS
}

/// Whether the snapshot of `me` can be merged into the cluster of `resumer`.
pub(super) fn can_merge(node: &Node, me: &Report<'_>, resumer: &Report<'_>, others: &[Report<'_>]) -> bool {
    // An owner of release 0.2.0 may have compacted shares, which would then count twice.
    let compacts = |other: &Report<'_>| other.is_ready && other.identity.0 == 0;
    // This snapshot would bring back the keys that a much newer one has deleted.
    let supersedes = |other: &Report<'_>| {
        !other.is_ready && other.resumption.run != resumer.resumption.run && other.is_ahead_of(me.cluster_time)
    };
    node.stamp() < resumer.resumption.open_until && !others.iter().any(|other| compacts(other) || supersedes(other))
}

/// Begins the merge. From here on, each copy that arrives decides its key.
pub(super) async fn begin(node: &Node, me: &Report<'_>, resumer: &Report<'_>) {
    let (position, theirs, is_far) = (node.position(), resumer.resumption, is_far_ahead(me, resumer));
    let (until, ahead_ms) = (position.leased_at.get(), me.cluster_time - theirs.from);
    if is_far {
        tracing::warn!(peer = %resumer.node_id, ahead_s = ahead_ms / 1_000,
            "the cluster has resumed from older snapshots than this host's: merging it; until now, answers lacked its writes");
    }
    keep_copies(node, if is_far { Keep::Rejected } else { Keep::Dropped }).await;
    // After a crash, snapshots differ by up to their interval. That is not worth the return of keys that the cluster has
    // deleted since, and whose tombstones are gone.
    let is_restored = is_far && (position.orderly.load(Relaxed) != 0 || ahead_ms > me.tombstones_ms);
    // Cluster time jumps when voters are forgotten. Then only the stamps say how long the cluster has run.
    let has_tombstones = !resumer.is_ahead_of(theirs.from) || node.stamp().ms_since(theirs.at) < resumer.tombstones_ms;
    let adds = is_restored || has_tombstones;
    let deletes = is_far && node.lineage().get().is_complete && me.identity.is_same(resumer.identity);
    node.lineage().set_fork(Fork {
        since: theirs.leased_at,
        until,
        resumed_at: theirs.at,
        adds_after: if adds { theirs.leased_at } else { until },
        deletes_before: if deletes { until.minus_ms(TOGETHER_MS).min(theirs.at) } else { Stamp::NONE },
    });
    // This host's own writes must be later than the resumption, and the writes of its snapshot earlier.
    node.segment.hlc_observe(theirs.run, node.store.clock());
    each_page(|from| node.store.begin_merge(from)).await;
    position.set_wake(WakeState::Merging);
    node.replicator.start_over();
    node.replicator.open();
}

/// Ends the merge, once the node has caught up. `None`: a member has not answered.
pub(super) async fn end(node: &Node, others: &[Report<'_>]) -> Option<()> {
    // Slots may have no owner yet, and then no pull has brought their keys.
    for other in others.iter().filter(|other| other.is_ready && node.segment.table().copies_all()) {
        (node.replicator.pull(other.node_id, Vec::new()).await != Pulled::Interrupted).then_some(())?;
    }
    each_page(|from| node.store.end_merge(from)).await;
    let (position, lineage, mut resumption) = (node.position(), node.lineage().get(), resumption_of(others)?);
    // Snapshots that are older than this host's tombstones must not follow.
    let covered = position.cluster_time.load(Relaxed).saturating_sub(position.tombstones_ms.load(Relaxed));
    resumption.from = resumption.from.max(covered);
    node.lineage().set(Lineage { identity: lineage.identity.with_agreed(false), resumption, ..lineage });
    Some(())
}
