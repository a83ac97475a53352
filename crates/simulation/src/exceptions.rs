//! The documented cases in which a guarantee does not hold. A check may excuse a violation only by one of these.

/// Each names the page under `docs/` that has had it since release 0.3.0, but for [`Self::Unwitnessed`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Exception {
    /// Hosts without a voter set did not find the others in time (design/ownership.md).
    SecondCluster,
    /// A quorum died together, before the other hosts had a term or a write (design/ownership.md).
    QuorumDied,
    /// The owner and the replicas that had a large value died together, or those of any key above `copy_all_max`
    /// (design/ownership.md).
    KeepersDied,
    /// A takeover after the write has heard none of its witnesses, and has flagged and counted the slot
    /// (design/witnesses.md).
    Unwitnessed,
    /// All members ended before their replacements had the keys (GUARANTEES.md).
    AllDied,
    /// A host died with writes that no other host had (GUARANTEES.md).
    DiedWithOnlyCopy,
    /// A host was cut off with the only copy of a write from the last second of its lease, or of a departed host's
    /// share (design/ownership.md).
    CutOffWithOnlyCopy,
    /// A node ended before the result of an increment was known, and `ephpm_kv_lost_total` shows that (design/calls.md).
    ReportedLoss,
    /// A paused thread counted after its node had left (design/testing.md).
    CountedAfterLeave,
    /// A degraded write yielded to a write elsewhere, so a counter fell (GUARANTEES.md).
    DegradedWriteYielded,
    /// The node of the caller or of the owner ended before it had undone a refused change (design/testing.md).
    UndoDied,
    /// A visitor's host was cut off or ended, and both sides went on with their copies (SESSIONS.md).
    SessionApart,
    /// A host lacked a session, and reached no host that keeps it (SESSIONS.md).
    SessionOutOfReach,
    /// A visitor's first request died, and its empty session won (design/testing.md).
    FirstRequestDied,
    /// A process was paused inside a shard's lock, so the store refused that shard's keys (FUNCTIONS.md).
    BusyShard,
    /// A majority was gone for good, and the others waited for `ephpm_kv_forget()` (GUARANTEES.md).
    OperatorNeeded,
    /// A host ended during the founding, and the others waited up to 10 s for it (design/membership.md).
    FounderDied,
    /// No host had the bytes of a placeholder, and its owner waited 30 s for an absent member before it fell back
    /// (design/replication.md).
    BytesAwaited,
    /// The copies agreed after 5 to 8 s, as one run in 200 may (design/testing.md).
    LateAgreement,
}
