//! What a step asks of the node.

use kv_store::segment::lineage::Resumption;

/// One thing that the node must do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    /// Give up the lease and all slots at once, because the copies are in doubt.
    Withdraw,
    /// Tell the members that this node owns no slot, so that no takeover waits for its copies.
    Release,
    /// Correct the TTLs of the snapshot if the other hosts give it another age.
    AgreeOnAge,
    /// Record that the cluster resumes from this host's snapshot, among others.
    Resume {
        /// The resumption of the hosts that have decided before.
        adopted: Option<Resumption>,
        /// The cluster time of the newest snapshot.
        from: u64,
        /// A host with a newer snapshot of an earlier run waits for this.
        is_awaited: bool,
    },
    /// Drop all but the writes that no owner has, and pull again.
    DropCopies(Loss),
    /// Begin to merge the snapshot into the cluster of the round's [resumer](super::Round::resumer).
    Merge,
    /// Ask the members about the keys that no pull has brought, and end the drop or the merge.
    CheckCopies,
    /// Stop waiting for a seed.
    StartAlone,
    /// Give up the voter set of the cluster that has stopped.
    ForgetVoters,
    /// Raise the terms, because clients that outlived the stop may have later ones than the snapshots.
    SkipTerms,
    /// Tell the members that this host stops.
    AnnounceStop,
    /// Release the locks of ended processes, and buffer no more increments.
    BeginLeave,
    /// Move the deadline of the leave, because a member is taking this node's place.
    Stay,
    /// Log that the only copy of the keys is about to be lost.
    ReportLoss,
    /// Give up the lease, finish the calls in progress, and send the last changes.
    EndCalls,
    /// Publish the last vote, with the voters that have left so far.
    CastLastVote,
}

/// What a host gives up with its copies.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Loss {
    /// The copies from before an isolation.
    Isolation,
    /// A snapshot that the other hosts have gone beyond.
    OlderSnapshot,
    /// A snapshot with writes that the cluster lacks, which comes too late for a merge.
    NewerSnapshot,
}
