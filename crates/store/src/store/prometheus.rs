//! Renders the metrics of a host, each from the place that keeps it.

use std::sync::atomic::Ordering;

use super::Store;
use crate::kind::Kind;
use crate::metrics::{DECISIONS, Dropped, Exposition, Lost, OpKind, Path, Plane, load};
use crate::outcomes::CallOutcome;
use crate::ratelimit::Policy;
use crate::reason::Reason;
use crate::segment::words::load_all;

impl Store {
    /// The Prometheus text exposition (version 0.0.4). `timeout_ms` is how long a plain call waits at the moment.
    pub fn render_metrics(&self, is_clustered: bool, timeout_ms: u64) -> String {
        let metrics = self.metrics();
        let table = self.table();
        let annex = self.annex();
        let appendix = self.segment().appendix();
        let stats = self.stats();
        let mut out = Exposition::default();
        out.begin("ephpm_kv_ops_total", "Operations by how they were answered.");
        for op in OpKind::ALL {
            for path in Path::ALL {
                out.sample(&[("op", op.label()), ("path", path.label())], metrics.ops(op, path));
            }
        }
        metrics.render_remote_seconds(&mut out);
        out.begin("ephpm_kv_lost_total", "Increments that are in no count and lost keys, by reason.");
        out.samples("reason", Lost::WORDS, load_all(&metrics.lost));
        out.samples(
            "reason",
            &["last_copy", "unwitnessed_slot"],
            [load(&annex.lost_keys), load(&annex.unwitnessed.taken)],
        );
        out.single("ephpm_kv_ejections_total", load(&annex.ejections), "Times that this host was ejected.");
        out.begin("ephpm_kv_outcomes_total", "How calls have ended.");
        for (labels, count) in CallOutcome::WORDS.iter().zip(load_all(&annex.outcomes)) {
            let (of, outcome) = labels.split_once(' ').unwrap_or_default();
            out.sample(&[("of", of), ("outcome", outcome)], count);
        }
        out.begin("ephpm_kv_dropped_total", "Work that a full queue has dropped.");
        out.samples("what", Dropped::WORDS, annex.dropped());
        out.begin("ephpm_kv_degraded_reasons_total", "Degraded answers, by reason.");
        out.samples("reason", Reason::WORDS, annex.degraded.iter().map(load));
        out.begin("ephpm_kv_refused_total", "Connections and datagrams that were turned away.");
        out.samples("plane", Plane::WORDS, load_all(&metrics.refused));
        out.begin("ephpm_ratelimit_decisions_total", "Decisions of rate limits.");
        for policy in Policy::ALL {
            for (count, decision) in self.segment().decisions(policy).iter().map(load).zip(DECISIONS) {
                out.sample(&[("policy", policy.name()), ("decision", decision)], count);
            }
        }
        out.single(
            "ephpm_kv_degraded_total",
            metrics.all_ops(Path::Degraded),
            "Operations answered without the owner.",
        );
        // A provisional owner queues no hinted handoff for its slots, but its shares wait all the same.
        let unqueued = if is_clustered && !self.holds_lease() { stats.pending } else { 0 };
        let pending = load(&table.shares_pending).max(unqueued);
        out.single("ephpm_kv_shares_pending", pending, "Shares no owner has acknowledged.");
        let unresolved = load(&table.unresolved).saturating_add(load(&annex.buffer.unresolved));
        out.single("ephpm_kv_unresolved", unresolved, "Sum of increments whose result is still unknown.");
        out.single("ephpm_kv_shares_merged_total", load(&metrics.shares_merged), "Shares merged into a count.");
        out.single("ephpm_kv_entries", stats.entries, "Live entries in the host segment.");
        out.single("ephpm_kv_memory_bytes", stats.bytes_used, "Bytes of the host segment in use.");
        out.single("ephpm_kv_memory_full_total", load(&metrics.memory_full), "Writes refused for want of memory.");
        out.single("ephpm_kv_evictions_total", load(&metrics.evictions), "Values evicted to make room.");
        out.single(
            "ephpm_kv_members",
            table.members_live.load(Ordering::Acquire),
            "Live members in the view, this one included.",
        );
        out.single(
            "ephpm_kv_replication_lag_seconds",
            load(&table.replication_lag_ms) as f64 / 1e3,
            "Age of the oldest change a peer lacks.",
        );
        out.single(
            "ephpm_kv_repairs_total",
            load(&metrics.repairs),
            "Copies that differed from their owner's and were repaired.",
        );
        out.single(
            "ephpm_kv_lock_recoveries_total",
            load(&metrics.lock_recoveries),
            "Locks taken over from a dead process.",
        );
        out.single(
            "ephpm_kv_values_lost_total",
            load(&metrics.values_lost),
            "Large values whose bytes no reachable member had.",
        );
        out.single(
            "ephpm_kv_complete",
            u8::from(table.is_complete()),
            "1 while this host has every key, so that reads are local.",
        );
        out.single(
            "ephpm_kv_snapshot_timestamp_seconds",
            load(&annex.snapshot.current_at_ms) / 1_000,
            "When the snapshot file was last current.",
        );
        out.single(
            "ephpm_kv_snapshot_failures_total",
            load(&annex.snapshot.failures),
            "Snapshots that could not be loaded or written.",
        );
        out.single(
            "ephpm_ratelimit_local_rejections_total",
            load(&metrics.local_rejections),
            "Of the rejections, those that needed no owner.",
        );
        out.single(
            "ephpm_ratelimit_degraded_windows_total",
            load(&metrics.degraded_windows),
            "Windows in which a host decided without the owner.",
        );
        out.single("ephpm_kv_memory_total_bytes", stats.bytes_total, "Bytes of the host segment that keys can take.");
        let usage = self.usage_by_kind();
        let kinds: Vec<&str> = Kind::SHOWN.iter().map(|kind| kind.label()).collect();
        out.begin("ephpm_kv_kind_bytes", "Bytes in use, by kind of key.");
        out.samples("kind", &kinds, usage.map(|it| it.bytes));
        out.begin("ephpm_kv_kind_evictions_total", "Keys evicted to make room, by kind.");
        out.samples("kind", &kinds, usage.map(|it| it.evictions));
        out.begin("ephpm_kv_kind_refusals_total", "Writes refused for want of memory, by kind.");
        out.samples("kind", &kinds, usage.map(|it| it.refusals));
        out.single(
            "ephpm_kv_timeout_seconds",
            timeout_ms as f64 / 1e3,
            "How long a call waits for its owner at the moment.",
        );
        out.single(
            "ephpm_kv_node_cpu_wait_seconds_total",
            load(&annex.delays.node_cpu_wait_ns) as f64 / 1e9,
            "Time in which the node waited for a processor.",
        );
        appendix.rules.render(&mut out);
        appendix.hits.render(&mut out);
        appendix.clock_offsets.render(&mut out, is_clustered);
        out.single(
            "ephpm_kv_session_secondary_failures_total",
            load(&appendix.secondary_failures),
            "Failed calls of the second store of sessions.",
        );
        out.text
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::clock::Clock;
    use crate::segment::Segment;
    use crate::store::StoreOptions;

    #[test]
    fn the_text_has_every_metric_once_with_its_value() {
        let options = StoreOptions { clustered: true, value_max: 1024 };
        let store = Store::open(Segment::create(4 << 20).unwrap(), Clock::System, options);
        store.table().members_live.store(3, Ordering::Release);
        store.table().replication_lag_ms.store(12, Ordering::Relaxed);
        let metrics = store.metrics();
        metrics.count(3, OpKind::Incr, Path::Remote, 1);
        metrics.count(19, OpKind::Incr, Path::Remote, 1);
        metrics.remote(15);
        metrics.remote(1_000_000);
        metrics.lose(Lost::Unresolved, 2);
        let text = store.render_metrics(true, 0);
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
