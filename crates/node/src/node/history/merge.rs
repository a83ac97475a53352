//! Brings a snapshot into a cluster that has resumed from older ones, as after a host was restored from a backup. See
//! `docs/design/snapshots.md`.

use std::sync::atomic::Ordering::Relaxed;

use kv_store::record::{Stamp, Term};
use kv_store::segment::lineage::{Fork, Lineage};
use kv_store::snapshot::Keep;

use super::copies::{change_terms, fetch_unconfirmed, keep_in_file};
use super::separation::Separation;
use crate::busy::each_page;
use crate::lifecycle::fork::{TOGETHER_MS, is_far_ahead};
use crate::lifecycle::{Report, Round, resumption_of};
use crate::node::parts::Node;
use crate::replicator::Pulled;

/// Begins the merge. From here on, each copy that arrives decides its key.
pub async fn begin(node: &Node, round: &Round<'_>, resumer: &Report<'_>) {
    let me = &round.me;
    let position = node.position();
    let theirs = resumer.resumption;
    let is_far = is_far_ahead(me, resumer);
    let until = position.leased_at.get();
    let ahead_ms = me.cluster_time - theirs.from;
    if is_far {
        tracing::warn!(peer = %resumer.node_id, ahead_s = ahead_ms / 1_000,
            "the cluster has resumed from older snapshots than this host's: merging it; until now, answers lacked its writes");
    }
    change_terms(node, |_| Term::NONE);
    keep_in_file(node, if is_far { Keep::Rejected } else { Keep::Dropped }).await;
    // After a crash, snapshots differ by up to their interval. That is not worth the return of keys that the cluster has
    // deleted since, and whose tombstones are gone.
    let is_restored = is_far && (position.orderly.load(Relaxed) != 0 || ahead_ms > me.tombstones_ms);
    // Cluster time jumps when voters are forgotten. Then only the stamps say how long the cluster has run.
    let has_tombstones = !resumer.is_ahead_of(theirs.from) || node.time().ms_since(theirs.at) < resumer.tombstones_ms;
    let adds = is_restored || has_tombstones;
    let deletes = is_far && node.lineage().get().is_complete && me.identity.is_same(resumer.identity);
    // After a failover, the older snapshots have writes of their own.
    let Separation { parted_at, meets_own_side, .. } = Separation::of(node, round);
    let before_parting = |stamp: Stamp| parted_at.map_or(stamp, |parted_at| parted_at.min(stamp));
    let adds_after = if adds { theirs.leased_at } else { until };
    node.lineage().set_fork(Fork {
        since: before_parting(theirs.leased_at),
        until,
        resumed_at: theirs.at,
        // A host of this side has brought its keys already, and they may have been deleted since.
        adds_after: if meets_own_side { adds_after } else { before_parting(adds_after) },
        deletes_before: before_parting(if deletes { until.minus_ms(TOGETHER_MS).min(theirs.at) } else { Stamp::NONE }),
        has_parted: parted_at.is_some(),
    });
    // This host's own writes must be later than the resumption, and the writes of its snapshot earlier.
    node.observe(theirs.run);
    each_page(|from| node.store.begin_merge(from)).await;
    node.replicator.start_over();
}

/// Ends the merge, once the node has caught up. `None`: a member has not answered.
pub async fn end(node: &Node, others: &[Report<'_>]) -> Option<()> {
    fetch_unconfirmed(node, others).await?;
    // Slots may have no owner yet, and then no pull has brought their keys.
    for other in others.iter().filter(|other| other.is_ready() && node.table().copies_all()) {
        if node.replicator.pull(other.node_id, Vec::new()).await == Pulled::Interrupted {
            return None;
        }
    }
    each_page(|from| node.store.end_merge(from)).await;
    let lineage = node.lineage().get();
    let mut resumption = resumption_of(others)?;
    // Snapshots that are older than this host's tombstones must not follow.
    let covered = node.cluster_time().saturating_sub(node.position().tombstones_ms.load(Relaxed));
    resumption.from = resumption.from.max(covered);
    node.lineage().set(Lineage { identity: lineage.identity.with_agreed(false), resumption, ..lineage });
    Some(())
}
