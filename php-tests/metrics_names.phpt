--TEST--
ephpm_kv_metrics(): every metric, once, with its type, help and labels
--EXTENSIONS--
ephpm_kv
--FILE--
<?php
$text = ephpm_kv_metrics();
$types = [];
foreach (explode("\n", trim($text)) as $line) {
    if (preg_match('/^# TYPE (\S+) (\S+)$/', $line, $found)) {
        isset($types[$found[1]]) && print("$found[1] twice\n");
        $types[$found[1]] = $found[2];
        str_contains($text, "# HELP $found[1] ") || print("$found[1] has no help\n");
    } elseif ($line[0] !== "#" && preg_match('/^([a-z_]+?)(_bucket|_sum|_count)?(\{.*\})? [0-9.]+$/', $line, $found)) {
        isset($types[$found[1]]) || isset($types[$found[1] . ($found[2] ?? "")]) || print("$line has no type\n");
    }
}
foreach ($types as $name => $type) {
    echo "$name $type\n";
}
preg_match_all('/\{([a-z]+)="([a-z_]+)"(?:,([a-z]+)="([a-z]+)")?\}/', $text, $labels);
echo implode(" ", array_unique($labels[2])), " | ", implode(" ", array_filter(array_unique($labels[4]))), "\n";
?>
--EXPECT--
ephpm_kv_ops_total counter
ephpm_kv_remote_seconds histogram
ephpm_kv_lost_total counter
ephpm_kv_ejections_total counter
ephpm_kv_outcomes_total counter
ephpm_kv_dropped_total counter
ephpm_kv_degraded_reasons_total counter
ephpm_kv_refused_total counter
ephpm_ratelimit_decisions_total counter
ephpm_kv_degraded_total counter
ephpm_kv_shares_pending gauge
ephpm_kv_unresolved gauge
ephpm_kv_shares_merged_total counter
ephpm_kv_entries gauge
ephpm_kv_memory_bytes gauge
ephpm_kv_memory_full_total counter
ephpm_kv_evictions_total counter
ephpm_kv_members gauge
ephpm_kv_replication_lag_seconds gauge
ephpm_kv_repairs_total counter
ephpm_kv_lock_recoveries_total counter
ephpm_kv_values_lost_total counter
ephpm_kv_complete gauge
ephpm_kv_snapshot_timestamp_seconds gauge
ephpm_kv_snapshot_failures_total counter
ephpm_ratelimit_local_rejections_total counter
ephpm_ratelimit_degraded_windows_total counter
ephpm_kv_memory_total_bytes gauge
ephpm_kv_kind_bytes gauge
ephpm_kv_kind_evictions_total counter
ephpm_kv_kind_refusals_total counter
ephpm_kv_timeout_seconds gauge
ephpm_kv_node_cpu_wait_seconds_total counter
ephpm_ratelimit_rule_requests_total counter
ephpm_kv_cache_hits_total counter
ephpm_kv_cache_misses_total counter
ephpm_kv_read_hits_total counter
ephpm_kv_read_misses_total counter
ephpm_kv_clock_offset_seconds gauge
ephpm_kv_session_secondary_failures_total counter
incr get set del expire setnx append cas ratelimit window_ended unresolved memory_full deleted not_countable absent last_copy unwitnessed_slot lock incr_within drain concurrency count_status worker_time ban undo lock_watch request_id refused silent not_joined no_quorum wrong_secret other_protocol settings no_node moving allowance unwitnessed data gossip fixed sliding gcra cache integers counters locks limits new_sessions sessions tombstones keep markers | local remote degraded granted taken undecided counted new repeated empty failed allowed refused refunded automatic rejected
