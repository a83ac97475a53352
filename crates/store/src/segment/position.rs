//! A host's position in the history of its cluster. The node keeps it current, and a snapshot carries it over a stop.
//! See `docs/design/snapshots.md`.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicU8, AtomicU64, Ordering};

use super::annex::Annex;
use super::published::Bytes;
use super::table::{MEMBERS_MAX, NODE_ID_LEN_MAX};
use super::words::{load_all, store_all};
use crate::record::StampCell;

/// The cluster time of a snapshot whose host never held the lease.
pub const NEVER_JOINED: u64 = 1;

/// The bytes that earlier layouts have for the voters.
const VOTERS_LEN: usize = 10_240;

/// The rest of a longer list of voters.
pub(super) type MoreVoters = [AtomicU8; MEMBERS_MAX * (NODE_ID_LEN_MAX + 1) - VOTERS_LEN];

/// How far a host has come from loading a snapshot to being a ready member.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum WakeState {
    /// It is ready, or loaded no snapshot of a cluster.
    #[default]
    Awake,
    /// It does not know yet whether its copies are recent enough, and serves none.
    Waiting,
    /// Its copies count.
    Kept,
    /// It has dropped its copies.
    Dropped,
    /// The cluster has resumed from older snapshots. The host compares its copies with those that it pulls.
    Merging,
}

impl WakeState {
    /// The state with this number.
    pub fn of(number: u64) -> Self {
        let all = [Self::Awake, Self::Waiting, Self::Kept, Self::Dropped, Self::Merging];
        all.get(number as usize).copied().unwrap_or_default()
    }

    /// Whether the host has copies from a snapshot that no owner has checked.
    pub fn has_snapshot(self) -> bool {
        matches!(self, Self::Waiting | Self::Kept)
    }
}

/// Zero is a host without a position.
#[repr(C)]
pub struct ClusterPosition {
    /// The cluster time up to which this host has all writes. It counts milliseconds in which the cluster has a quorum.
    pub cluster_time: AtomicU64,
    /// This host has the tombstones of so many milliseconds before `cluster_time`.
    pub tombstones_ms: AtomicU64,
    /// The stamp at which this host last held the lease.
    pub leased_at: StampCell,
    /// The sweep keeps tombstones with an expiry up to this one, because the cluster time stands still; 0: none.
    pub frozen_until_ms: AtomicU64,
    /// 1 if this host has all its own writes: it has stopped in order, or has dropped its copies while it ran.
    pub orderly: AtomicU64,
    /// 1 if an operator has removed voters of the loaded snapshot.
    pub forced: AtomicU64,
    /// The stamp at which the snapshot was loaded.
    pub loaded_at: StampCell,
    /// The origins of this host's earlier segments whose shares may be undelivered, newest first; 0: none.
    predecessors: [AtomicU64; 8],
    wake: AtomicU64,
    voters: Bytes<VOTERS_LEN>,
}

impl ClusterPosition {
    /// How far this host has come since it loaded a snapshot.
    pub fn wake(&self) -> WakeState {
        WakeState::of(self.wake.load(Ordering::Acquire))
    }

    /// Publishes that.
    pub fn set_wake(&self, wake: WakeState) {
        self.wake.store(wake as u64, Ordering::Release);
    }

    /// The origins of this host's earlier segments, newest first. Empty: it has loaded no snapshot.
    pub fn predecessors(&self) -> Vec<u64> {
        load_all(&self.predecessors).into_iter().filter(|origin| *origin != 0).collect()
    }

    /// Stores the first eight.
    pub fn set_predecessors(&self, origins: impl Iterator<Item = u64>) {
        store_all(&self.predecessors, origins);
    }
}

/// A set of voter ids with one writer. Once it is full, it contains every id.
#[repr(C)]
pub struct VoterIds([AtomicU64; 16]);

impl VoterIds {
    /// Whether `id` is in the set.
    pub fn contains(&self, id: u64) -> bool {
        self.cell_of(id).is_some() || self.cell_of(0).is_none()
    }

    /// Adds `id`.
    pub fn insert(&self, id: u64) {
        self.cell_of(id).or_else(|| self.cell_of(0)).inspect(|cell| cell.store(id, Ordering::Relaxed));
    }

    /// Removes all ids.
    pub fn clear(&self) {
        store_all(&self.0, std::iter::repeat(0));
    }

    fn cell_of(&self, id: u64) -> Option<&AtomicU64> {
        self.0.iter().find(|cell| cell.load(Ordering::Relaxed) == id)
    }
}

impl Annex {
    /// The voters of the position: the node ids of the hosts that may go on after this one stops.
    pub fn voters(&self) -> BTreeSet<String> {
        String::from_utf8_lossy(&self.position.voters.get_with(&self.more_voters)).lines().map(str::to_owned).collect()
    }

    /// Replaces them.
    pub fn set_voters(&self, voters: &BTreeSet<String>) {
        let text = voters.iter().map(String::as_str).collect::<Vec<_>>().join("\n");
        self.position.voters.set_with(&self.more_voters, text.as_bytes());
    }
}
