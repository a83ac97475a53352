//! Renders the metrics of a host, each from the place that keeps it.

use std::fmt::Display;
use std::sync::atomic::Ordering;

use super::Store;
use crate::metrics::{OpKind, Path, load};
use crate::ratelimit::Policy;

/// The metrics with their help, their type and their samples, which are all 0. The polyfill prints the same file.
/// The samples of a metric are in the order of the enums that name their labels. A test below checks each line.
const TEMPLATE: &str = include_str!("../../../../php/src/Polyfill/metrics.txt");

impl Store {
    /// The Prometheus text exposition (version 0.0.4). `timeout_ms` is how long a plain call waits at the moment.
    pub fn render_metrics(&self, is_clustered: bool, timeout_ms: u64) -> String {
        let metrics = self.metrics();
        let table = self.table();
        let annex = self.annex();
        let appendix = self.segment().appendix();
        let stats = self.stats();
        let usage = self.usage_by_kind();
        let hits = appendix.hits.totals();
        let (buckets, remote_us) = metrics.remote_times();
        let lost = Vec::from_iter(metrics.lost.iter().chain([&annex.lost_keys, &annex.unwitnessed.taken]));
        // A provisional owner queues no hinted handoff for its slots, but its shares wait all the same.
        let unqueued = if is_clustered && !self.holds_lease() { stats.pending } else { 0 };

        let mut text = String::new();
        // The number of the sample within its metric.
        let mut at = 0;
        for line in TEMPLATE.split_inclusive('\n') {
            let Some(sample) = line.strip_suffix(" 0\n") else {
                text += line;
                // The labels of these two are not known in advance.
                match line.trim_end() {
                    "# TYPE ephpm_ratelimit_rule_requests_total counter" => appendix.rules.render(&mut text),
                    // A host that has left its cluster by a reload still has the samples of its last node.
                    "# TYPE ephpm_kv_clock_offset_seconds gauge" if is_clustered => {
                        appendix.clock_offsets.render(&mut text)
                    }
                    _ => {}
                }
                at = 0;
                continue;
            };
            let value: &dyn Display = match sample.split('{').next().unwrap_or_default() {
                "ephpm_kv_ops_total" => {
                    &metrics.ops(OpKind::ALL[at / Path::ALL.len()], Path::ALL[at % Path::ALL.len()])
                }
                "ephpm_kv_remote_seconds_bucket" => &buckets[..=at].iter().sum::<u64>(),
                "ephpm_kv_remote_seconds_sum" => &(remote_us as f64 / 1e6),
                "ephpm_kv_remote_seconds_count" => &buckets.iter().sum::<u64>(),
                "ephpm_kv_lost_total" => &load(lost[at]),
                "ephpm_kv_ejections_total" => &load(&annex.ejections),
                "ephpm_kv_outcomes_total" => &load(&annex.outcomes[at]),
                "ephpm_kv_dropped_total" => &annex.dropped()[at],
                "ephpm_kv_degraded_reasons_total" => &load(&annex.degraded[at]),
                "ephpm_kv_refused_total" => &load(&metrics.refused[at]),
                "ephpm_ratelimit_decisions_total" => &load(&self.segment().decisions(Policy::ALL[at / 2])[at % 2]),
                "ephpm_kv_degraded_total" => &metrics.all_ops(Path::Degraded),
                "ephpm_kv_shares_pending" => &load(&table.shares_pending).max(unqueued),
                "ephpm_kv_unresolved" => &load(&table.unresolved).saturating_add(load(&annex.buffer.unresolved)),
                "ephpm_kv_shares_merged_total" => &load(&metrics.shares_merged),
                "ephpm_kv_entries" => &stats.entries,
                "ephpm_kv_memory_bytes" => &stats.bytes_used,
                "ephpm_kv_memory_full_total" => &load(&metrics.memory_full),
                "ephpm_kv_evictions_total" => &load(&metrics.evictions),
                "ephpm_kv_members" => &table.members_live.load(Ordering::Acquire),
                "ephpm_kv_replication_lag_seconds" => &(load(&table.replication_lag_ms) as f64 / 1e3),
                "ephpm_kv_repairs_total" => &load(&metrics.repairs),
                "ephpm_kv_lock_recoveries_total" => &load(&metrics.lock_recoveries),
                "ephpm_kv_values_lost_total" => &load(&metrics.values_lost),
                "ephpm_kv_complete" => &u8::from(table.is_complete()),
                "ephpm_kv_snapshot_timestamp_seconds" => &(load(&annex.snapshot.current_at_ms) / 1_000),
                "ephpm_kv_snapshot_failures_total" => &load(&annex.snapshot.failures),
                "ephpm_ratelimit_local_rejections_total" => &load(&metrics.local_rejections),
                "ephpm_ratelimit_degraded_windows_total" => &load(&metrics.degraded_windows),
                "ephpm_kv_memory_total_bytes" => &stats.bytes_total,
                "ephpm_kv_kind_bytes" => &usage[at].bytes,
                "ephpm_kv_kind_evictions_total" => &usage[at].evictions,
                "ephpm_kv_kind_refusals_total" => &usage[at].refusals,
                "ephpm_kv_timeout_seconds" => &(timeout_ms as f64 / 1e3),
                "ephpm_kv_node_cpu_wait_seconds_total" => &(load(&annex.delays.node_cpu_wait_ns) as f64 / 1e9),
                "ephpm_kv_cache_hits_total" => &hits[0],
                "ephpm_kv_cache_misses_total" => &hits[1],
                "ephpm_kv_read_hits_total" => &hits[2],
                "ephpm_kv_read_misses_total" => &hits[3],
                "ephpm_kv_session_secondary_failures_total" => &load(&appendix.secondary_failures),
                name => unreachable!("{name} has no value"),
            };
            text += &format!("{sample} {value}\n");
            at += 1;
        }
        text
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::clock::Clock;
    use crate::kind::Kind;
    use crate::metrics::{Dropped, Lost, Plane};
    use crate::outcomes::CallOutcome;
    use crate::reason::Reason;
    use crate::segment::appendix::Ruling;
    use crate::segment::{Segment, hits};
    use crate::store::StoreOptions;

    fn store() -> Store {
        let options = StoreOptions { clustered: true, value_max: 1024 };
        Store::open(Segment::create(4 << 20).unwrap(), Clock::System, options)
    }

    /// The upper bounds of the buckets in the template.
    fn bounds() -> Vec<&'static str> {
        let buckets = TEMPLATE.lines().filter_map(|line| line.strip_prefix("ephpm_kv_remote_seconds_bucket{le=\""));
        buckets.filter_map(|rest| rest.split('"').next()).collect()
    }

    /// What follows `name` in each sample of that metric, in the order in which `render_metrics` gives the values.
    fn samples_of(name: &str) -> Vec<String> {
        let by = |label: &str, words: &[&str]| words.iter().map(|word| format!("{{{label}=\"{word}\"}}")).collect();
        let pairs = |outer: &[&'static str], inner: &[&'static str]| -> Vec<(&str, &str)> {
            outer.iter().flat_map(|first| inner.iter().map(move |second| (*first, *second))).collect()
        };
        let by_two = |one: &str, other: &str, pairs: Vec<(&str, &str)>| {
            pairs.iter().map(|(first, second)| format!("{{{one}=\"{first}\",{other}=\"{second}\"}}")).collect()
        };
        match name {
            "ephpm_kv_ops_total" => by_two("op", "path", pairs(OpKind::WORDS, Path::WORDS)),
            "ephpm_ratelimit_decisions_total" => {
                by_two("policy", "decision", pairs(Policy::WORDS, &["allowed", "rejected"]))
            }
            "ephpm_kv_outcomes_total" => {
                by_two("of", "outcome", CallOutcome::WORDS.iter().map(|it| it.split_once(' ').unwrap()).collect())
            }
            "ephpm_kv_lost_total" => by("reason", &[Lost::WORDS, &["last_copy", "unwitnessed_slot"]].concat()),
            "ephpm_kv_dropped_total" => by("what", Dropped::WORDS),
            "ephpm_kv_degraded_reasons_total" => by("reason", Reason::WORDS),
            "ephpm_kv_refused_total" => by("plane", Plane::WORDS),
            "ephpm_kv_kind_bytes" | "ephpm_kv_kind_evictions_total" | "ephpm_kv_kind_refusals_total" => {
                by("kind", &Vec::from_iter(Kind::SHOWN.iter().map(|kind| kind.label())))
            }
            "ephpm_kv_remote_seconds" => {
                let buckets = bounds().into_iter().map(|bound| format!("_bucket{{le=\"{bound}\"}}"));
                buckets.chain(["_sum", "_count"].map(String::from)).collect()
            }
            "ephpm_ratelimit_rule_requests_total" | "ephpm_kv_clock_offset_seconds" => Vec::new(),
            _ => vec![String::new()],
        }
    }

    /// A sample gets its value by its position. So even a blank line or a comment would move values to other labels.
    #[test]
    fn the_template_has_exactly_the_samples_that_get_values() {
        let mut expected = String::new();
        let mut names = BTreeSet::new();
        for line in TEMPLATE.lines() {
            let Some((name, _)) = line.strip_prefix("# HELP ").and_then(|rest| rest.split_once(' ')) else { continue };
            assert!(names.insert(name), "{name} is there twice");
            // By Prometheus's convention, only the name of a counter ends in `_total`.
            let kind = match name {
                "ephpm_kv_remote_seconds" => "histogram",
                _ if name.ends_with("_total") => "counter",
                _ => "gauge",
            };
            expected += &format!("{line}\n# TYPE {name} {kind}\n");
            expected.extend(samples_of(name).iter().map(|sample| format!("{name}{sample} 0\n")));
        }
        for (found, expected) in TEMPLATE.split_inclusive('\n').zip(expected.split_inclusive('\n')) {
            assert_eq!(found, expected);
        }
        assert_eq!(TEMPLATE.len(), expected.len(), "the template has too many lines, or too few");
    }

    #[test]
    fn each_bucket_ends_at_its_label() {
        let store = store();
        let mut bounds = bounds();
        assert_eq!(bounds.pop().unwrap(), "+Inf");
        assert_eq!(bounds.len() + 1, store.metrics().remote_times().0.len());
        for bound in &bounds {
            let bound_us = (bound.parse::<f64>().unwrap() * 1e6).round() as u64;
            store.metrics().remote(bound_us);
            store.metrics().remote(bound_us + 1);
        }
        let text = store.render_metrics(true, 0);
        for (at, bound) in bounds.iter().enumerate() {
            assert!(text.contains(&format!("_bucket{{le=\"{bound}\"}} {}\n", 2 * at + 1)), "{bound}: {text}");
        }
        assert!(text.contains(&format!("ephpm_kv_remote_seconds_count {}\n", 2 * bounds.len())));
    }

    #[test]
    fn the_counts_of_the_appendix_are_under_their_metrics() {
        let store = store();
        let appendix = store.segment().appendix();
        appendix.hits.add(0, [1, 2, 3, 4]);
        appendix.rules.add(b"shop", "login", Ruling::Allowed);
        appendix.clock_offsets.set([("web1", 11)]);
        let text = store.render_metrics(true, 0);
        for (field, count) in hits::FIELDS.iter().zip(1..) {
            assert!(text.contains(&format!("ephpm_kv_{field}_total {count}\n")), "{field}");
        }
        let labels = r#"{namespace="shop",rule="login",decision="allowed"}"#;
        assert!(text.contains(&format!(" counter\nephpm_ratelimit_rule_requests_total{labels} 1\n")));
        assert!(text.contains(" gauge\nephpm_kv_clock_offset_seconds{node_id=\"web1\"} 11\n"));
        assert!(!store.render_metrics(false, 0).contains("web1"));
    }

    #[test]
    fn the_text_has_every_metric_once_with_its_value() {
        let store = store();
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
