//! Finds out whether a cluster has resumed from older snapshots than this host's, as after a host was restored from a
//! backup. See `docs/design/snapshots.md`.

use kv_store::record::Stamp;
use kv_store::segment::position::WakeState;

use super::facts::{Report, Round, Successor};

/// If cluster time has grown by this much more than the wall clock, the cluster was founded anew. In milliseconds.
pub const CLOCKS_APART_MS: u64 = 86_400_000;

/// Hosts that stop together differ by less in their cluster time, and in the writes that they have. In milliseconds.
pub const TOGETHER_MS: u64 = 2_500;

/// Whether the snapshot of `earlier` is of an earlier run than that of `later`, and has writes that this run lacks.
/// Cluster time cannot order the two, because it has gone on in both.
pub(super) fn precedes(earlier: &Report<'_>, later: &Report<'_>, now: Stamp) -> bool {
    let run = earlier.resumption.run;
    earlier.identity.is_same(later.identity)
        && run != Stamp::NONE
        && run < later.resumption.run
        && later.resumption.lacks(run, earlier.cluster_time)
        && later.cluster_time >= later.resumption.from
        && now < later.resumption.open_until
}

/// Whether the snapshot of `me` is newer than those of `resumer` by more than a joint stop explains.
pub fn is_far_ahead(me: &Report<'_>, resumer: &Report<'_>) -> bool {
    me.cluster_time - resumer.resumption.from > TOGETHER_MS
}

impl Round<'_> {
    /// A member that has resumed the cluster without the last writes in this host's snapshot.
    pub fn resumer(&self) -> Option<&Report<'_>> {
        let resumers = self.others.iter().filter(|other| !self.is_client && self.has_resumed(other));
        resumers.max_by_key(|other| (other.wake != WakeState::Waiting, other.resumption.rank()))
    }

    fn has_resumed(&self, other: &Report<'_>) -> bool {
        let me = &self.me;
        if !other.is_ready() {
            return other.wake.has_snapshot() && precedes(me, other, self.now);
        }
        // A snapshot of release 0.2.0 has neither the identity nor the run.
        let theirs = other.resumption;
        let span_ms = self.saved.leased_at.ms_since(theirs.leased_at);
        let is_near = me.cluster_time.saturating_sub(theirs.from) <= span_ms + CLOCKS_APART_MS;
        let is_same_cluster = me.identity.is_same(other.identity) || is_near;
        let is_of_a_run_before = me.resumption.run != Stamp::NONE || self.saved.leased_at < theirs.at;
        is_same_cluster && is_of_a_run_before && theirs.lacks(me.resumption.run, me.cluster_time)
    }

    /// The [resumer](Self::resumer), if this host's snapshot can be merged into its cluster.
    pub(super) fn to_merge_into(&self) -> Option<&Report<'_>> {
        let resumer = self.resumer()?;
        // This snapshot would bring back the keys that a much newer one has deleted.
        let forbids = |other: &Report<'_>| {
            !other.is_ready()
                && other.resumption.run != resumer.resumption.run
                && other.is_ahead_of(self.me.cluster_time)
        };
        let is_superseded = self.saved.successor == Successor::Present;
        let is_open = self.now < resumer.resumption.open_until;
        (is_open && !is_superseded && !self.others.iter().any(forbids)).then_some(resumer)
    }
}
