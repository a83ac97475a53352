//! Keeps the metrics of all processes of the host in the segment, and renders them for Prometheus.

use std::fmt::Write;
use std::sync::atomic::{AtomicU64, Ordering};

use crate::error::Refusal;
use crate::kind::Kind;
use crate::outcomes::CallOutcome;
use crate::ratelimit::Policy;
use crate::reason::Reason;

/// An operation, as `ephpm_kv_ops_total` names it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(usize)]
pub enum OpKind {
    /// All increments and decrements.
    Incr,
    /// get, exists, ttl, pttl.
    Get,
    /// set
    Set,
    /// del, flush_all
    Del,
    /// expire
    Expire,
    /// setnx
    SetNx,
    /// append
    Append,
    /// cas
    Cas,
    /// ratelimit
    Limit,
}

impl OpKind {
    /// Every kind, in the order of its numbers.
    pub const ALL: [Self; OP_KINDS] =
        [Self::Incr, Self::Get, Self::Set, Self::Del, Self::Expire, Self::SetNx, Self::Append, Self::Cas, Self::Limit];
}

/// How many kinds there are.
pub const OP_KINDS: usize = 9;

const OPS: [&str; OP_KINDS] = ["incr", "get", "set", "del", "expire", "setnx", "append", "cas", "ratelimit"];

/// How an operation was answered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(usize)]
pub enum Path {
    /// In the PHP thread, on a host that holds the lease or has no cluster.
    Local,
    /// By the owner, over the data plane.
    Remote,
    /// Without an owner that holds the lease, so the answer may differ from the cluster's.
    Degraded,
}

const PATHS: [&str; 3] = ["local", "remote", "degraded"];

/// Why increments were lost, as `ephpm_kv_lost_total` names it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(usize)]
pub enum Lost {
    /// Its counter had expired before an owner had it.
    WindowEnded,
    /// A call whose result no host knew.
    Unresolved,
    /// A share, copy or reply that did not fit in memory.
    MemoryFull,
    /// Its counter was deleted or set before an owner had it.
    Deleted,
    /// The key could not count it, and no caller has heard that.
    Refused,
    /// The cluster has folded its counter while this host was away.
    Absent,
}

impl From<Refusal> for Lost {
    fn from(refusal: Refusal) -> Self {
        if refusal == Refusal::MemoryFull { Self::MemoryFull } else { Self::Refused }
    }
}

const LOST: [&str; 6] = ["window_ended", "unresolved", "memory_full", "deleted", "not_countable", "absent"];

/// The kind of refused traffic, as `ephpm_kv_refused_total` names it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(usize)]
pub enum Plane {
    /// A connection of another host.
    Data,
    /// A datagram.
    Gossip,
}

const PLANES: [&str; 2] = ["data", "gossip"];

const DECISIONS: [&str; 2] = ["allowed", "rejected"];

/// Upper bounds in microseconds of `ephpm_kv_remote_seconds`.
const BUCKETS_US: [u64; 14] = [10, 20, 30, 50, 75, 100, 200, 500, 1_000, 2_000, 5_000, 10_000, 25_000, 50_000];

/// Processes spread over this many copies of the hot counters, so that two workers do not fight for a cache line.
const STRIPES: usize = 16;

#[repr(C, align(64))]
struct Stripe {
    ops: [[AtomicU64; PATHS.len()]; OPS.len()],
}

/// The counters. All zero is the initial state, so a fresh (zeroed) mapping is a valid block.
#[repr(C)]
pub struct Metrics {
    stripes: [Stripe; STRIPES],
    remote_buckets: [AtomicU64; BUCKETS_US.len() + 1],
    remote_us_sum: AtomicU64,
    lost: [AtomicU64; LOST.len()],
    refused: [AtomicU64; PLANES.len()],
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
    pub(crate) limits: [[AtomicU64; DECISIONS.len()]; Policy::Allowance as usize],
    /// `ephpm_ratelimit_local_rejections_total`
    pub local_rejections: AtomicU64,
    /// `ephpm_ratelimit_degraded_windows_total`
    pub degraded_windows: AtomicU64,
}

/// What one [`Kind`] of entry takes, and what a full memory has cost it.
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

/// What a bound drops.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Dropped {
    /// A request to undo a conditional call whose caller got `false`. Its write may stay.
    Undo,
    /// The watch over a lock. If its holder is gone, the lock stays until it expires.
    LockWatch,
    /// The id of an applied request, before it was sent to the peers.
    RequestId,
}

impl Dropped {
    /// Every variant, in the order of their numbers.
    pub const ALL: [Self; 3] = [Self::Undo, Self::LockWatch, Self::RequestId];

    /// Its label in `ephpm_kv_dropped_total`.
    fn label(self) -> &'static str {
        ["undo", "lock_watch", "request_id"][self as usize]
    }
}

/// Values that are sampled when the metrics are rendered.
#[derive(Clone, Copy, Debug, Default)]
pub struct Gauges {
    /// Live entries in the store.
    pub entries: u64,
    /// Bytes of the segment in use.
    pub memory_bytes: u64,
    /// Bytes of the segment that entries can take.
    pub memory_total_bytes: u64,
    /// By [`Kind::SHOWN`].
    pub kinds: [KindUsage; Kind::SHOWN.len()],
    /// By [`Dropped::ALL`].
    pub dropped: [u64; Dropped::ALL.len()],
    /// Keys whose last copy has gone before this host had it.
    pub lost_keys: u64,
    /// Slots that this host has taken over without any witness.
    pub unwitnessed_slots: u64,
    /// How often this host was ejected.
    pub ejections: u64,
    /// How long a plain call waits at the moment, in milliseconds.
    pub timeout_ms: u64,
    /// How long the nodes of this segment have waited for a processor, in nanoseconds.
    pub node_cpu_wait_ns: u64,
    /// By [`CallOutcome`].
    pub outcomes: [u64; CallOutcome::LABELS.len()],
    /// By policy: the allowed and the rejected hits.
    pub decisions: [[u64; 2]; Policy::ALL.len()],
    /// Live members in the view.
    pub members: u64,
    /// Shares that no owner has acknowledged.
    pub shares_pending: u64,
    /// Sum of the increments whose result the node is still resolving.
    pub unresolved: u64,
    /// Age of the oldest change that not every peer has acknowledged.
    pub replication_lag_ms: u64,
    /// Whether this host has every key of the cluster.
    pub complete: bool,
    /// When the snapshot file was last current, in seconds since 1970.
    pub snapshot_time: u64,
    /// Failed loads and writes of it.
    pub snapshot_failures: u64,
    /// Degraded answers, by [`Reason`].
    pub degraded: [u64; Reason::ALL.len()],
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

    /// Degraded operations of every kind, so far.
    pub fn degraded(&self) -> u64 {
        let degraded = |stripe: &Stripe| {
            stripe.ops.iter().map(|op| op[Path::Degraded as usize].load(Ordering::Relaxed)).sum::<u64>()
        };
        self.stripes.iter().map(degraded).sum()
    }

    /// Records how long a remote operation took.
    pub fn remote(&self, elapsed_us: u64) {
        let bucket = BUCKETS_US.iter().position(|bound| elapsed_us <= *bound).unwrap_or(BUCKETS_US.len());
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

    /// The Prometheus text exposition (version 0.0.4).
    pub fn render(&self, gauges: Gauges) -> String {
        let mut out = String::with_capacity(4096);
        let load = |cell: &AtomicU64| cell.load(Ordering::Relaxed);
        header(&mut out, "ephpm_kv_ops_total", "counter", "Operations by how they were answered.");
        for (op, name) in OPS.iter().enumerate() {
            for (path, label) in PATHS.iter().enumerate() {
                let sum: u64 = self.stripes.iter().map(|stripe| load(&stripe.ops[op][path])).sum();
                let _ = writeln!(out, "ephpm_kv_ops_total{{op=\"{name}\",path=\"{label}\"}} {sum}");
            }
        }
        header(&mut out, "ephpm_kv_remote_seconds", "histogram", "Time of operations answered by another host.");
        let mut cumulative = 0;
        for (bound, cell) in BUCKETS_US.iter().zip(&self.remote_buckets) {
            cumulative += load(cell);
            let seconds = *bound as f64 / 1e6;
            let _ = writeln!(out, "ephpm_kv_remote_seconds_bucket{{le=\"{seconds}\"}} {cumulative}");
        }
        cumulative += load(&self.remote_buckets[BUCKETS_US.len()]);
        let _ = writeln!(out, "ephpm_kv_remote_seconds_bucket{{le=\"+Inf\"}} {cumulative}");
        let _ = writeln!(out, "ephpm_kv_remote_seconds_sum {}", load(&self.remote_us_sum) as f64 / 1e6);
        let _ = writeln!(out, "ephpm_kv_remote_seconds_count {cumulative}");
        header(&mut out, "ephpm_kv_lost_total", "counter", "Increments that are in no count and lost keys, by reason.");
        for (cell, reason) in self.lost.iter().zip(LOST) {
            let _ = writeln!(out, "ephpm_kv_lost_total{{reason=\"{reason}\"}} {}", load(cell));
        }
        let _ = writeln!(out, "ephpm_kv_lost_total{{reason=\"last_copy\"}} {}", gauges.lost_keys);
        let _ = writeln!(out, "ephpm_kv_lost_total{{reason=\"unwitnessed_slot\"}} {}", gauges.unwitnessed_slots);
        header(&mut out, "ephpm_kv_ejections_total", "counter", "Times that this host was ejected.");
        let _ = writeln!(out, "ephpm_kv_ejections_total {}", gauges.ejections);
        header(&mut out, "ephpm_kv_outcomes_total", "counter", "How calls have ended.");
        for (count, (of, outcome)) in gauges.outcomes.iter().zip(CallOutcome::LABELS) {
            let _ = writeln!(out, "ephpm_kv_outcomes_total{{of=\"{of}\",outcome=\"{outcome}\"}} {count}");
        }
        header(&mut out, "ephpm_kv_dropped_total", "counter", "Work that a full queue has dropped.");
        for (count, what) in gauges.dropped.iter().zip(Dropped::ALL) {
            let _ = writeln!(out, "ephpm_kv_dropped_total{{what=\"{}\"}} {count}", what.label());
        }
        header(&mut out, "ephpm_kv_degraded_reasons_total", "counter", "Degraded answers, by reason.");
        for (count, reason) in gauges.degraded.iter().zip(Reason::ALL) {
            let _ = writeln!(out, "ephpm_kv_degraded_reasons_total{{reason=\"{}\"}} {count}", reason.label());
        }

        header(&mut out, "ephpm_kv_refused_total", "counter", "Connections and datagrams that were turned away.");
        for (cell, plane) in self.refused.iter().zip(PLANES) {
            let _ = writeln!(out, "ephpm_kv_refused_total{{plane=\"{plane}\"}} {}", load(cell));
        }
        header(&mut out, "ephpm_ratelimit_decisions_total", "counter", "Decisions of rate limits.");
        for (policy, decisions) in Policy::ALL.iter().zip(gauges.decisions) {
            for (count, decision) in decisions.iter().zip(DECISIONS) {
                let labels = format!("policy=\"{}\",decision=\"{decision}\"", policy.name());
                let _ = writeln!(out, "ephpm_ratelimit_decisions_total{{{labels}}} {count}");
            }
        }
        let seconds = gauges.replication_lag_ms as f64 / 1e3;
        let plain: [(&str, &str, String, &str); 18] = [
            (
                "ephpm_kv_degraded_total",
                "counter",
                self.degraded().to_string(),
                "Operations answered without the owner.",
            ),
            (
                "ephpm_kv_shares_pending",
                "gauge",
                gauges.shares_pending.to_string(),
                "Shares no owner has acknowledged.",
            ),
            (
                "ephpm_kv_unresolved",
                "gauge",
                gauges.unresolved.to_string(),
                "Sum of increments whose result is still unknown.",
            ),
            (
                "ephpm_kv_shares_merged_total",
                "counter",
                load(&self.shares_merged).to_string(),
                "Shares merged into a count.",
            ),
            ("ephpm_kv_entries", "gauge", gauges.entries.to_string(), "Live entries in the host segment."),
            ("ephpm_kv_memory_bytes", "gauge", gauges.memory_bytes.to_string(), "Bytes of the host segment in use."),
            (
                "ephpm_kv_memory_full_total",
                "counter",
                load(&self.memory_full).to_string(),
                "Writes refused for want of memory.",
            ),
            ("ephpm_kv_evictions_total", "counter", load(&self.evictions).to_string(), "Values evicted to make room."),
            ("ephpm_kv_members", "gauge", gauges.members.to_string(), "Live members in the view, this one included."),
            (
                "ephpm_kv_replication_lag_seconds",
                "gauge",
                seconds.to_string(),
                "Age of the oldest change a peer lacks.",
            ),
            (
                "ephpm_kv_repairs_total",
                "counter",
                load(&self.repairs).to_string(),
                "Copies that differed from their owner's and were repaired.",
            ),
            (
                "ephpm_kv_lock_recoveries_total",
                "counter",
                load(&self.lock_recoveries).to_string(),
                "Locks taken over from a dead process.",
            ),
            (
                "ephpm_kv_values_lost_total",
                "counter",
                load(&self.values_lost).to_string(),
                "Large values whose bytes no reachable member had.",
            ),
            (
                "ephpm_kv_complete",
                "gauge",
                u8::from(gauges.complete).to_string(),
                "1 while this host has every key, so that reads are local.",
            ),
            (
                "ephpm_kv_snapshot_timestamp_seconds",
                "gauge",
                gauges.snapshot_time.to_string(),
                "When the snapshot file was last current.",
            ),
            (
                "ephpm_kv_snapshot_failures_total",
                "counter",
                gauges.snapshot_failures.to_string(),
                "Snapshots that could not be loaded or written.",
            ),
            (
                "ephpm_ratelimit_local_rejections_total",
                "counter",
                load(&self.local_rejections).to_string(),
                "Of the rejections, those that needed no owner.",
            ),
            (
                "ephpm_ratelimit_degraded_windows_total",
                "counter",
                load(&self.degraded_windows).to_string(),
                "Windows in which a host decided without the owner.",
            ),
        ];
        for (name, kind, value, help) in plain {
            header(&mut out, name, kind, help);
            let _ = writeln!(out, "{name} {value}");
        }
        header(&mut out, "ephpm_kv_memory_total_bytes", "gauge", "Bytes of the host segment that keys can take.");
        let _ = writeln!(out, "ephpm_kv_memory_total_bytes {}", gauges.memory_total_bytes);
        let by_kind = |count: fn(KindUsage) -> u64| gauges.kinds.map(count);
        for (name, kind, values, help) in [
            ("ephpm_kv_kind_bytes", "gauge", by_kind(|it| it.bytes), "Bytes in use, by kind of key."),
            (
                "ephpm_kv_kind_evictions_total",
                "counter",
                by_kind(|it| it.evictions),
                "Keys evicted to make room, by kind.",
            ),
            (
                "ephpm_kv_kind_refusals_total",
                "counter",
                by_kind(|it| it.refusals),
                "Writes refused for want of memory, by kind.",
            ),
        ] {
            header(&mut out, name, kind, help);
            for (kind, value) in Kind::SHOWN.iter().zip(values) {
                let _ = writeln!(out, "{name}{{kind=\"{}\"}} {value}", kind.label());
            }
        }
        render_load(&mut out, &gauges);
        out
    }
}

fn render_load(out: &mut String, gauges: &Gauges) {
    header(out, "ephpm_kv_timeout_seconds", "gauge", "How long a call waits for its owner at the moment.");
    let _ = writeln!(out, "ephpm_kv_timeout_seconds {}", gauges.timeout_ms as f64 / 1e3);
    header(out, "ephpm_kv_node_cpu_wait_seconds_total", "counter", "Time in which the node waited for a processor.");
    let _ = writeln!(out, "ephpm_kv_node_cpu_wait_seconds_total {}", gauges.node_cpu_wait_ns as f64 / 1e9);
}

fn header(out: &mut String, name: &str, kind: &str, help: &str) {
    let _ = writeln!(out, "# HELP {name} {help}\n# TYPE {name} {kind}");
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_text_has_every_metric_once_with_its_value() {
        // SAFETY: every field is an atomic integer, for which all-zero is valid.
        let metrics: Box<Metrics> = unsafe { Box::new_zeroed().assume_init() };
        metrics.count(3, OpKind::Incr, Path::Remote, 1);
        metrics.count(19, OpKind::Incr, Path::Remote, 1);
        metrics.remote(15);
        metrics.remote(1_000_000);
        metrics.lose(Lost::Unresolved, 2);
        let text = metrics.render(Gauges { members: 3, replication_lag_ms: 12, ..Gauges::default() });
        assert!(text.contains("ephpm_kv_ops_total{op=\"incr\",path=\"remote\"} 2\n"));
        assert!(text.contains("ephpm_kv_remote_seconds_bucket{le=\"0.00002\"} 1\n"));
        assert!(text.contains("ephpm_kv_remote_seconds_bucket{le=\"+Inf\"} 2\n"));
        assert!(text.contains("ephpm_kv_lost_total{reason=\"unresolved\"} 2\n"));
        assert!(text.contains("ephpm_kv_members 3\n"));
        assert!(text.contains("ephpm_kv_replication_lag_seconds 0.012\n"));
        assert!(text.contains("# TYPE ephpm_kv_members "));
        for line in text.lines().filter(|line| line.starts_with("# TYPE")) {
            assert_eq!(text.matches(line).count(), 1, "{line}");
        }
    }
}
