//! Keeps the metrics of all processes of the host in the segment. `store/prometheus.rs` renders them.

use std::sync::atomic::{AtomicU64, Ordering};

use crate::error::Refusal;
use crate::named_enum;
use crate::ratelimit::Policy;

named_enum! {
    /// An operation, as `ephpm_kv_ops_total` names it.
    pub enum OpKind {
        /// All increments and decrements.
        Incr = "incr",
        /// get, exists, ttl, pttl.
        Get = "get",
        /// set
        Set = "set",
        /// del, flush_all
        Del = "del",
        /// expire
        Expire = "expire",
        /// setnx
        SetNx = "setnx",
        /// append
        Append = "append",
        /// cas
        Cas = "cas",
        /// ratelimit
        Limit = "ratelimit",
    }
    /// Its label in the metric.
    pub fn label;
}

/// How many kinds there are.
pub const OP_KINDS: usize = OpKind::ALL.len();

named_enum! {
    /// How an operation was answered.
    pub enum Path {
        /// In the PHP thread, on a host that holds the lease or has no cluster.
        Local = "local",
        /// By the owner, over the data plane.
        Remote = "remote",
        /// Without an owner that holds the lease, so the answer may differ from the cluster's.
        Degraded = "degraded",
    }
    /// Its label in the metric.
    pub fn label;
}

named_enum! {
    /// Why increments were lost, as `ephpm_kv_lost_total` names it.
    pub enum Lost {
        /// Its counter had expired before an owner had it.
        WindowEnded = "window_ended",
        /// A call whose result no host knew.
        Unresolved = "unresolved",
        /// A share, copy or reply that did not fit in memory.
        MemoryFull = "memory_full",
        /// Its counter was deleted or set before an owner had it.
        Deleted = "deleted",
        /// The key could not count it, and no caller has heard that.
        Refused = "not_countable",
        /// The cluster has folded its counter while this host was away.
        Absent = "absent",
    }
    /// Its label in the metric.
    pub fn label;
}

impl From<Refusal> for Lost {
    fn from(refusal: Refusal) -> Self {
        if refusal == Refusal::MemoryFull { Self::MemoryFull } else { Self::Refused }
    }
}

named_enum! {
    /// The kind of refused traffic, as `ephpm_kv_refused_total` names it.
    pub enum Plane {
        /// A connection of another host.
        Data = "data",
        /// A datagram.
        Gossip = "gossip",
    }
    /// Its label in the metric.
    pub fn label;
}

/// Upper bounds in microseconds of `ephpm_kv_remote_seconds`.
const BUCKETS_US: [u64; 14] = [10, 20, 30, 50, 75, 100, 200, 500, 1_000, 2_000, 5_000, 10_000, 25_000, 50_000];

/// Processes spread over this many copies of the hot counters, so that two workers do not fight for a cache line.
const STRIPES: usize = 16;

#[repr(C, align(64))]
struct Stripe {
    ops: [[AtomicU64; Path::ALL.len()]; OP_KINDS],
}

/// The counters. All zero is the initial state, so a fresh (zeroed) mapping is a valid block.
#[repr(C)]
pub struct Metrics {
    stripes: [Stripe; STRIPES],
    remote_buckets: [AtomicU64; BUCKETS_US.len() + 1],
    remote_us_sum: AtomicU64,
    pub(crate) lost: [AtomicU64; Lost::ALL.len()],
    pub(crate) refused: [AtomicU64; Plane::ALL.len()],
    /// `ephpm_kv_shares_merged_total`
    pub shares_merged: AtomicU64,
    /// `ephpm_kv_memory_full_total`
    pub memory_full: AtomicU64,
    /// `ephpm_kv_evictions_total`
    pub evictions: AtomicU64,
    /// `ephpm_kv_repairs_total`
    pub repairs: AtomicU64,
    /// `ephpm_kv_lock_recoveries_total`
    pub lock_recoveries: AtomicU64,
    /// `ephpm_kv_values_lost_total`
    pub values_lost: AtomicU64,
    /// Allowed and rejected hits, indexed by policy. Those of "allowance" are in the annex.
    pub(crate) limits: [[AtomicU64; 2]; Policy::Allowance as usize],
    /// `ephpm_ratelimit_local_rejections_total`
    pub local_rejections: AtomicU64,
    /// `ephpm_ratelimit_degraded_windows_total`
    pub degraded_windows: AtomicU64,
}

/// What one [kind](crate::kind::Kind) of entry takes, and what a full memory has cost it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct KindUsage {
    /// Bytes of its entries, with their values and shares.
    pub bytes: u64,
    /// Its entries, expired ones not yet swept included.
    pub entries: u64,
    /// Entries that were evicted.
    pub evictions: u64,
    /// Writes that found no room.
    pub refusals: u64,
}

named_enum! {
    /// What a bound drops, as `ephpm_kv_dropped_total` names it.
    pub enum Dropped {
        /// A request to undo a conditional call whose caller got `false`. Its write may stay.
        Undo = "undo",
        /// The watch over a lock. If its holder is gone, the lock stays until it expires.
        LockWatch = "lock_watch",
        /// The id of an applied request, before it was sent to the peers.
        RequestId = "request_id",
    }
    /// Its label in the metric.
    pub fn label;
}

impl Metrics {
    /// Counts operations. `stripe` is any number that differs between processes and threads.
    #[inline]
    pub fn count(&self, stripe: usize, op: OpKind, path: Path, count: u64) {
        self.stripes[stripe % STRIPES].ops[op as usize][path as usize].fetch_add(count, Ordering::Relaxed);
    }

    /// Operations of this kind answered this way, so far.
    pub fn ops(&self, op: OpKind, path: Path) -> u64 {
        self.stripes.iter().map(|stripe| stripe.ops[op as usize][path as usize].load(Ordering::Relaxed)).sum()
    }

    /// Operations of every kind answered this way, so far.
    pub fn all_ops(&self, path: Path) -> u64 {
        OpKind::ALL.into_iter().map(|op| self.ops(op, path)).sum()
    }

    /// Records how long a remote operation took.
    pub fn remote(&self, elapsed_us: u64) {
        let bucket = BUCKETS_US.partition_point(|bound| *bound < elapsed_us);
        self.remote_buckets[bucket].fetch_add(1, Ordering::Relaxed);
        self.remote_us_sum.fetch_add(elapsed_us, Ordering::Relaxed);
    }

    /// Counts increments that are lost for a known reason.
    pub fn lose(&self, reason: Lost, count: u64) {
        self.lost[reason as usize].fetch_add(count, Ordering::Relaxed);
    }

    /// The total of increments lost for this reason.
    pub fn lost(&self, reason: Lost) -> u64 {
        self.lost[reason as usize].load(Ordering::Relaxed)
    }

    /// Counts refused connections or datagrams: unauthenticated, from another cluster, or malformed.
    pub fn refuse(&self, plane: Plane, count: u64) {
        self.refused[plane as usize].fetch_add(count, Ordering::Relaxed);
    }

    /// The remote operations in each bucket of `ephpm_kv_remote_seconds`, and their total time in microseconds.
    pub(crate) fn remote_times(&self) -> ([u64; BUCKETS_US.len() + 1], u64) {
        (self.remote_buckets.each_ref().map(load), load(&self.remote_us_sum))
    }
}

pub(crate) fn load(cell: &AtomicU64) -> u64 {
    cell.load(Ordering::Relaxed)
}
