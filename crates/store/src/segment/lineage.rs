//! Which cluster a host's data comes from, and from which snapshots that cluster last resumed. The node keeps this
//! current, and a snapshot carries it over a stop. See `docs/design/snapshots.md`.

use std::fmt;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use serde::{Deserialize, Serialize};

use super::words::{load_all, store_all};
use crate::record::Stamp;

/// The identity of a cluster; 0: none. Its lowest bit says that it is *agreed*: all voters have had it. Until then it is
/// a proposal.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Identity(pub u64);

impl Identity {
    /// Whether all voters have had it.
    pub fn is_agreed(self) -> bool {
        self.0 & 1 != 0
    }

    /// The same identity, agreed or as a proposal.
    pub fn with_agreed(self, is_agreed: bool) -> Self {
        Self(self.0 & !1 | u64::from(is_agreed))
    }

    /// Whether both name one cluster, agreed or not.
    pub fn is_same(self, other: Self) -> bool {
        self.0 != 0 && self.0 >> 1 == other.0 >> 1
    }

    /// Whether both are agreed, and name two clusters.
    pub fn is_foreign(self, other: Self) -> bool {
        self.is_agreed() && other.is_agreed() && self != other
    }
}

impl fmt::Display for Identity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0 >> 1)
    }
}

/// A cluster's latest start from snapshots. The default: it has never stopped.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Resumption {
    /// The cluster time of the newest of these snapshots. The cluster lacks what earlier runs wrote after it.
    pub from: u64,
    /// The stamp at which that snapshot's host last held the lease.
    pub leased_at: Stamp,
    /// The stamp of the start.
    pub at: Stamp,
    /// Until this stamp a newer snapshot can be merged, because no owner folds shares.
    pub open_until: Stamp,
    /// The stamp that names this run. A host that restarts alone changes only this.
    pub run: Stamp,
}

impl Resumption {
    /// The earliest stamp that names a new share. The cluster may yet meet a fold from before, by a clock that was ahead.
    pub(crate) fn first_opening(self) -> Stamp {
        const LEAD_MS: u64 = 3_600_000;
        self.open_until.min(self.run.plus_ms(LEAD_MS))
    }

    /// Its fields, in their order.
    pub fn words(self) -> [u64; 5] {
        [self.from, self.leased_at.to_bits(), self.at.to_bits(), self.open_until.to_bits(), self.run.to_bits()]
    }

    /// The reverse of [`Self::words`].
    pub fn of([from, stamps @ ..]: [u64; 5]) -> Self {
        let [leased_at, at, open_until, run] = stamps.map(Stamp::from_bits);
        Self { from, leased_at, at, open_until, run }
    }

    /// The members of a cluster take the resumption with the highest rank.
    pub fn rank(&self) -> impl Ord + use<> {
        (self.from, self.leased_at, self.at, self.run)
    }

    /// Whether a snapshot of `run` with this cluster time has writes that the resumed cluster lacks.
    pub fn lacks(&self, run: Stamp, cluster_time: u64) -> bool {
        self.run != Stamp::NONE && self.run != run && cluster_time > self.from
    }
}

/// Its fields and their order are part of the snapshot format. A snapshot of release 0.2.0 has the default.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Lineage {
    /// The cluster's identity.
    pub identity: Identity,
    /// The cluster's latest start from snapshots.
    pub resumption: Resumption,
    /// No other member has been ready in this run.
    pub is_alone: bool,
    /// The host had every key of the cluster when it last held the lease.
    pub is_complete: bool,
}

/// How a host merges a snapshot that is newer than those from which the running cluster resumed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Fork {
    /// Both sides have the writes up to this one.
    pub since: Stamp,
    /// This host has the writes of its side up to this one.
    pub until: Stamp,
    /// The running cluster has made its own writes from this one on.
    pub resumed_at: Stamp,
    /// If the cluster lacks a key that this host wrote later than this, it gets the key.
    pub adds_after: Stamp,
    /// If this host lacks a key that was written earlier than this, the key was deleted.
    pub deletes_before: Stamp,
    /// Between `since` and `resumed_at` the other side has written too, after a failover.
    pub has_parted: bool,
}

/// A [`Lineage`] and a [`Fork`] in the segment. Only the holder of the node mutex writes them.
#[repr(C)]
pub struct LineageCell {
    identity: AtomicU64,
    resumption: [AtomicU64; 5],
    flags: [AtomicU64; 2],
    fork: [AtomicU64; 5],
    has_parted: AtomicU64,
}

impl LineageCell {
    /// The host's lineage.
    pub fn get(&self) -> Lineage {
        let [is_alone, is_complete] = load_all(&self.flags).map(|flag| flag != 0);
        let identity = Identity(self.identity.load(Relaxed));
        let resumption = Resumption::of(load_all(&self.resumption));
        Lineage { identity, resumption, is_alone, is_complete }
    }

    /// Replaces it.
    pub fn set(&self, lineage: Lineage) {
        self.identity.store(lineage.identity.0, Relaxed);
        store_all(&self.resumption, lineage.resumption.words());
        store_all(&self.flags, [lineage.is_alone.into(), lineage.is_complete.into()]);
    }

    /// Valid while the host is [merging](super::position::WakeState::Merging).
    pub fn fork(&self) -> Fork {
        let [since, until, resumed_at, adds_after, deletes_before] = load_all(&self.fork).map(Stamp::from_bits);
        Fork { since, until, resumed_at, adds_after, deletes_before, has_parted: self.has_parted.load(Relaxed) != 0 }
    }

    /// Replaces it.
    pub fn set_fork(&self, Fork { since, until, resumed_at, adds_after, deletes_before, has_parted }: Fork) {
        self.has_parted.store(has_parted.into(), Relaxed);
        store_all(&self.fork, [since, until, resumed_at, adds_after, deletes_before].map(Stamp::to_bits));
    }
}
