# Alerts for Prometheus: see docs/METRICS.md.
# They expect one job for each cluster, whose name begins with ephpm_kv, and a scrape at least once a minute.
# increase() misses what a host counts before its first scrape. So an alert for a single event also fires for ten
# minutes on a total that is new, or differs from the last one before a gap.
groups:
  - name: ephpm_kv
    rules:
      - alert: EphpmKvDown
        expr: up{job=~"ephpm_kv.*"} == 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: '{{ $labels.instance }} gives no metrics'
          description: Check that PHP runs there with the extension, and the token of metrics.php.

      # The timeout is 0 on a host without a cluster.
      - alert: EphpmKvMembersMissing
        expr: |
          (ephpm_kv_members and ephpm_kv_timeout_seconds > 0)
            < on (job) group_left count by (job) (ephpm_kv_timeout_seconds > 0)
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: '{{ $labels.instance }} sees fewer hosts than Prometheus does'
          description: The cluster is split, or a host has not joined. Run "ephpm-kv status" there.

      # A takeover or a single timeout is over before this fires.
      - alert: EphpmKvDegraded
        expr: |
          rate(ephpm_kv_degraded_total[2m])
            / sum without (op, path) (rate(ephpm_kv_ops_total[2m])) > 0.01
        for: 3m
        labels: {severity: critical}
        annotations:
          summary: '{{ $labels.instance }} degrades {{ $value | humanizePercentage }} of its answers'
          description: Counts can be too low, values old, and limits too loose. Run "ephpm-kv why" there.

      - alert: EphpmKvUndecided
        expr: increase(ephpm_kv_outcomes_total{outcome=~"undecided|failed"}[2m]) > 0
        for: 3m
        labels: {severity: critical}
        annotations:
          summary: '{{ $labels.instance }} cannot decide calls of {{ $labels.of }}'
          description: They need an owner and free memory. Run "ephpm-kv status" there.

      - alert: EphpmKvWritesRefused
        expr: |
          increase(ephpm_kv_memory_full_total[10m]) > 0
            or (ephpm_kv_memory_full_total > 0
              unless ephpm_kv_memory_full_total == last_over_time(ephpm_kv_memory_full_total[1d] offset 10m))
        labels: {severity: critical}
        annotations:
          summary: '{{ $labels.instance }} has refused writes for lack of memory'
          description: Raise ephpm_kv.memory. "ephpm-kv memory" shows what fills it.

      - alert: EphpmKvEvictions
        expr: |
          increase(ephpm_kv_kind_evictions_total{kind=~"sessions|limits|markers|integers"}[10m]) > 0
            or (ephpm_kv_kind_evictions_total{kind=~"sessions|limits|markers|integers"} > 0
              unless ephpm_kv_kind_evictions_total == last_over_time(ephpm_kv_kind_evictions_total[1d] offset 10m))
        labels: {severity: critical}
        annotations:
          summary: '{{ $labels.instance }} has evicted {{ $labels.kind }}'
          description: The application cannot compute them again. Raise ephpm_kv.memory.

      - alert: EphpmKvLastingKeys
        expr: |
          sum without (kind) (ephpm_kv_kind_bytes{kind=~"counters|locks|keep|markers"})
            / ephpm_kv_memory_total_bytes > 0.8
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.instance }} has {{ $value | humanizePercentage }} of its memory in lasting keys'
          description: From about 81% on, new locks are refused, and from 90% on new counters. Raise ephpm_kv.memory, or shorten TTLs.

      - alert: EphpmKvManySessions
        expr: ephpm_kv_kind_bytes{kind="sessions"} / ignoring (kind) ephpm_kv_memory_total_bytes > 0.4
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.instance }} has {{ $value | humanizePercentage }} of its memory in sessions'
          description: Raise ephpm_kv.memory, or lower session.gc_maxlifetime.

      - alert: EphpmKvLowHitRate
        expr: |
          rate(ephpm_kv_cache_misses_total[5m]) > rate(ephpm_kv_cache_hits_total[5m])
            and rate(ephpm_kv_cache_misses_total[5m]) > 1
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.instance }} has more cache misses than hits'
          description: If cached values are evicted, raise ephpm_kv.memory. Otherwise check TTLs and flushes.

      - alert: EphpmKvLost
        expr: |
          increase(ephpm_kv_lost_total{reason!~"window_ended|deleted"}[10m]) > 0
            or (ephpm_kv_lost_total{reason!~"window_ended|deleted"} > 0
              unless ephpm_kv_lost_total == last_over_time(ephpm_kv_lost_total[1d] offset 10m))
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.instance }} has lost increments or keys ({{ $labels.reason }})'
          description: Run "ephpm-kv status" there.

      - alert: EphpmKvValuesLost
        expr: |
          increase(ephpm_kv_values_lost_total[10m]) > 0
            or (ephpm_kv_values_lost_total > 0
              unless ephpm_kv_values_lost_total == last_over_time(ephpm_kv_values_lost_total[1d] offset 10m))
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.instance }} has lost large values'
          description: All hosts with a copy were gone. Raise ephpm_kv.replicas.

      - alert: EphpmKvWorkDropped
        expr: |
          increase(ephpm_kv_dropped_total[10m]) > 0
            or (ephpm_kv_dropped_total > 0
              unless ephpm_kv_dropped_total == last_over_time(ephpm_kv_dropped_total[1d] offset 10m))
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.instance }} has dropped work ({{ $labels.what }})'
          description: A queue was full. Read the log there.

      - alert: EphpmKvUndelivered
        expr: ephpm_kv_shares_pending > 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.instance }} holds increments for an unreachable owner'
          description: Bring the missing host back, and keep this one running.

      - alert: EphpmKvReplicationLag
        expr: ephpm_kv_replication_lag_seconds > 1
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.instance }} is {{ $value | humanizeDuration }} ahead of its copies'
          description: Its death would lose those writes. Check the network, and the load of the other hosts.

      # Remove it if you have more members than a set ephpm_kv.copy_all_max.
      - alert: EphpmKvIncomplete
        expr: ephpm_kv_complete == 0 and ephpm_kv_timeout_seconds > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.instance }} lacks keys, so its reads ask other hosts'
          description: Run "ephpm-kv status" there, and compare ephpm_kv.memory between the hosts.

      - alert: EphpmKvRepairs
        expr: increase(ephpm_kv_repairs_total[5m]) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.instance }} keeps repairing copies'
          description: If the network has no fault, please report this.

      - alert: EphpmKvEjected
        expr: |
          increase(ephpm_kv_ejections_total[10m]) > 0
            or (ephpm_kv_ejections_total > 0
              unless ephpm_kv_ejections_total == last_over_time(ephpm_kv_ejections_total[1d] offset 10m))
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.instance }} was ejected by the other hosts'
          description: Give it more processor time, and open its port for TCP.

      - alert: EphpmKvClockOffset
        expr: max by (job, node_id) (abs(ephpm_kv_clock_offset_seconds)) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.node_id }} has a clock that differs from the others by {{ $value | humanizeDuration }}'
          description: Check the time there, and that NTP runs.

      - alert: EphpmKvSlowCalls
        expr: histogram_quantile(0.99, rate(ephpm_kv_remote_seconds_bucket[5m])) > 0.025
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.instance }} waits over 25 ms in 1% of its calls to other hosts'
          description: Check the network, and the load of the hosts.

      - alert: EphpmKvNodeStarved
        expr: rate(ephpm_kv_node_cpu_wait_seconds_total[5m]) > 0.5
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.instance }} has a node that mostly waits for a processor'
          description: Give the host more processor time, or fewer workers.

      - alert: EphpmKvPeersRejected
        expr: increase(ephpm_kv_refused_total[2m]) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.instance }} keeps rejecting {{ $labels.plane }} traffic'
          description: A peer has another secret, other settings or a release too far apart, or it is no node. The log names it.

      - alert: EphpmKvSecondaryFailed
        expr: |
          increase(ephpm_kv_session_secondary_failures_total[10m]) > 0
            or (ephpm_kv_session_secondary_failures_total > 0
              unless ephpm_kv_session_secondary_failures_total
                == last_over_time(ephpm_kv_session_secondary_failures_total[1d] offset 10m))
        labels: {severity: warning}
        annotations:
          summary: 'The second store of sessions fails on {{ $labels.instance }}'
          description: PHP's error log names the cause. Swap the stores only when `ephpm-kv switch` says that it is safe.

      - alert: EphpmKvSnapshotFailed
        expr: |
          increase(ephpm_kv_snapshot_failures_total[10m]) > 0
            or (ephpm_kv_snapshot_failures_total > 0
              unless ephpm_kv_snapshot_failures_total == last_over_time(ephpm_kv_snapshot_failures_total[1d] offset 10m))
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.instance }} cannot load or write its snapshot'
          description: A restart can lose keys. The log names the cause.

      # Keep the 600 seconds above twice ephpm_kv.snapshot_interval. Remove the alert if that is 0.
      - alert: EphpmKvSnapshotOverdue
        expr: time() - (ephpm_kv_snapshot_timestamp_seconds > 0) > 600
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.instance }} has a snapshot that is {{ $value | humanizeDuration }} old'
          description: Check whether the disk hangs, and read the log.
