//! Keeps the metrics of all processes of the host in the segment, and renders them for Prometheus.

use std::fmt::{Display, Write};
use std::sync::atomic::{AtomicU64, Ordering};

use crate::error::Refusal;
use crate::kind::Kind;
use crate::named_enum;
use crate::outcomes::CallOutcome;
use crate::ratelimit::Policy;
use crate::reason::Reason;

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

const DECISIONS: [&str; 2] = ["allowed", "rejected"];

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
    lost: [AtomicU64; Lost::ALL.len()],
    refused: [AtomicU64; Plane::ALL.len()],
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
        OpKind::ALL.into_iter().map(|op| self.ops(op, Path::Degraded)).sum()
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
        let mut out = Exposition { text: String::with_capacity(4096), name: "" };
        out.begin("ephpm_kv_ops_total", "Operations by how they were answered.");
        for op in OpKind::ALL {
            for path in Path::ALL {
                out.sample(&[("op", op.label()), ("path", path.label())], self.ops(op, path));
            }
        }
        self.render_remote_seconds(&mut out);
        out.begin("ephpm_kv_lost_total", "Increments that are in no count and lost keys, by reason.");
        out.samples("reason", Lost::WORDS, self.lost.iter().map(load));
        out.samples("reason", &["last_copy", "unwitnessed_slot"], [gauges.lost_keys, gauges.unwitnessed_slots]);
        out.single("ephpm_kv_ejections_total", gauges.ejections, "Times that this host was ejected.");
        out.begin("ephpm_kv_outcomes_total", "How calls have ended.");
        for (count, (of, outcome)) in gauges.outcomes.into_iter().zip(CallOutcome::LABELS) {
            out.sample(&[("of", of), ("outcome", outcome)], count);
        }
        out.begin("ephpm_kv_dropped_total", "Work that a full queue has dropped.");
        out.samples("what", Dropped::WORDS, gauges.dropped);
        out.begin("ephpm_kv_degraded_reasons_total", "Degraded answers, by reason.");
        out.samples("reason", Reason::WORDS, gauges.degraded);
        out.begin("ephpm_kv_refused_total", "Connections and datagrams that were turned away.");
        out.samples("plane", Plane::WORDS, self.refused.iter().map(load));
        out.begin("ephpm_ratelimit_decisions_total", "Decisions of rate limits.");
        for (policy, decisions) in Policy::WORDS.iter().zip(gauges.decisions) {
            for (count, decision) in decisions.into_iter().zip(DECISIONS) {
                out.sample(&[("policy", policy), ("decision", decision)], count);
            }
        }
        out.single("ephpm_kv_degraded_total", self.degraded(), "Operations answered without the owner.");
        out.single("ephpm_kv_shares_pending", gauges.shares_pending, "Shares no owner has acknowledged.");
        out.single("ephpm_kv_unresolved", gauges.unresolved, "Sum of increments whose result is still unknown.");
        out.single("ephpm_kv_shares_merged_total", load(&self.shares_merged), "Shares merged into a count.");
        out.single("ephpm_kv_entries", gauges.entries, "Live entries in the host segment.");
        out.single("ephpm_kv_memory_bytes", gauges.memory_bytes, "Bytes of the host segment in use.");
        out.single("ephpm_kv_memory_full_total", load(&self.memory_full), "Writes refused for want of memory.");
        out.single("ephpm_kv_evictions_total", load(&self.evictions), "Values evicted to make room.");
        out.single("ephpm_kv_members", gauges.members, "Live members in the view, this one included.");
        out.single(
            "ephpm_kv_replication_lag_seconds",
            gauges.replication_lag_ms as f64 / 1e3,
            "Age of the oldest change a peer lacks.",
        );
        out.single(
            "ephpm_kv_repairs_total",
            load(&self.repairs),
            "Copies that differed from their owner's and were repaired.",
        );
        out.single(
            "ephpm_kv_lock_recoveries_total",
            load(&self.lock_recoveries),
            "Locks taken over from a dead process.",
        );
        out.single(
            "ephpm_kv_values_lost_total",
            load(&self.values_lost),
            "Large values whose bytes no reachable member had.",
        );
        out.single(
            "ephpm_kv_complete",
            u8::from(gauges.complete),
            "1 while this host has every key, so that reads are local.",
        );
        out.single(
            "ephpm_kv_snapshot_timestamp_seconds",
            gauges.snapshot_time,
            "When the snapshot file was last current.",
        );
        out.single(
            "ephpm_kv_snapshot_failures_total",
            gauges.snapshot_failures,
            "Snapshots that could not be loaded or written.",
        );
        out.single(
            "ephpm_ratelimit_local_rejections_total",
            load(&self.local_rejections),
            "Of the rejections, those that needed no owner.",
        );
        out.single(
            "ephpm_ratelimit_degraded_windows_total",
            load(&self.degraded_windows),
            "Windows in which a host decided without the owner.",
        );
        out.single(
            "ephpm_kv_memory_total_bytes",
            gauges.memory_total_bytes,
            "Bytes of the host segment that keys can take.",
        );
        let kinds: Vec<&str> = Kind::SHOWN.iter().map(|kind| kind.label()).collect();
        out.begin("ephpm_kv_kind_bytes", "Bytes in use, by kind of key.");
        out.samples("kind", &kinds, gauges.kinds.map(|it| it.bytes));
        out.begin("ephpm_kv_kind_evictions_total", "Keys evicted to make room, by kind.");
        out.samples("kind", &kinds, gauges.kinds.map(|it| it.evictions));
        out.begin("ephpm_kv_kind_refusals_total", "Writes refused for want of memory, by kind.");
        out.samples("kind", &kinds, gauges.kinds.map(|it| it.refusals));
        out.single(
            "ephpm_kv_timeout_seconds",
            gauges.timeout_ms as f64 / 1e3,
            "How long a call waits for its owner at the moment.",
        );
        out.single(
            "ephpm_kv_node_cpu_wait_seconds_total",
            gauges.node_cpu_wait_ns as f64 / 1e9,
            "Time in which the node waited for a processor.",
        );
        out.text
    }

    fn render_remote_seconds(&self, out: &mut Exposition) {
        out.begin_as("ephpm_kv_remote_seconds", "histogram", "Time of operations answered by another host.");
        let mut cumulative = 0;
        for (at, bucket) in self.remote_buckets.iter().enumerate() {
            cumulative += load(bucket);
            let bound = BUCKETS_US.get(at).map_or("+Inf".into(), |us| (*us as f64 / 1e6).to_string());
            out.line(&format!("_bucket{{le=\"{bound}\"}}"), cumulative);
        }
        out.line("_sum", load(&self.remote_us_sum) as f64 / 1e6);
        out.line("_count", cumulative);
    }
}

fn load(cell: &AtomicU64) -> u64 {
    cell.load(Ordering::Relaxed)
}

/// Writes metrics one after the other.
struct Exposition {
    text: String,
    /// The name of the metric that was begun last.
    name: &'static str,
}

impl Exposition {
    /// Begins a counter or a gauge. By Prometheus's convention, only the name of a counter ends in `_total`.
    fn begin(&mut self, name: &'static str, help: &str) {
        self.begin_as(name, if name.ends_with("_total") { "counter" } else { "gauge" }, help);
    }

    fn begin_as(&mut self, name: &'static str, kind: &str, help: &str) {
        self.name = name;
        let _ = writeln!(self.text, "# HELP {name} {help}\n# TYPE {name} {kind}");
    }

    /// A whole metric without labels.
    fn single(&mut self, name: &'static str, value: impl Display, help: &str) {
        self.begin(name, help);
        self.line("", value);
    }

    /// One sample for each value of a label.
    fn samples(&mut self, label: &str, words: &[&str], counts: impl IntoIterator<Item = u64>) {
        for (word, count) in words.iter().zip(counts) {
            self.sample(&[(label, word)], count);
        }
    }

    fn sample(&mut self, labels: &[(&str, &str)], count: u64) {
        let labels: Vec<String> = labels.iter().map(|(label, word)| format!("{label}=\"{word}\"")).collect();
        self.line(&format!("{{{}}}", labels.join(",")), count);
    }

    fn line(&mut self, after_name: &str, value: impl Display) {
        let _ = writeln!(self.text, "{}{after_name} {value}", self.name);
    }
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
