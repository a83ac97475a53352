# promtool test rules alerts.test.yml
# A series has one value a minute. After a minute nothing fires. Later only the named alert does, and only for "bad".
# An alert for a single event also fires for a "new" host, and for one that has "reused" an address. It ignores an old total.
rule_files: [alerts.yml]
tests:
  - name: EphpmKvDown
    interval: 1m
    input_series:
      - {series: 'up{job="ephpm_kv",instance="bad"}', values: 0x40}
      - {series: 'up{job="ephpm_kv",instance="good"}', values: 1 1 1 1 0 0 1x30}
    promql_expr_test:
      - &quiet
        expr: &firing count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 1m
        exp_samples: []
      - expr: *firing
        eval_time: 5m
        exp_samples: [{labels: '{alertname="EphpmKvDown",instance="bad"}', value: 1}]

  - name: EphpmKvMembersMissing
    interval: 1m
    input_series:
      - {series: 'ephpm_kv_members{job="ephpm_kv",instance="bad"}', values: 1x40}
      - {series: 'ephpm_kv_members{job="ephpm_kv",instance="good"}', values: 2x40}
      - {series: 'ephpm_kv_timeout_seconds{job="ephpm_kv",instance="bad"}', values: 0.05x40}
      - {series: 'ephpm_kv_timeout_seconds{job="ephpm_kv",instance="good"}', values: 0.05x40}
      - {series: 'ephpm_kv_members{job="ephpm_kv",instance="alone"}', values: 0x40}
      - {series: 'ephpm_kv_timeout_seconds{job="ephpm_kv",instance="alone"}', values: 0x40}
    promql_expr_test:
      - *quiet
      - expr: *firing
        eval_time: 5m
        exp_samples: [{labels: '{alertname="EphpmKvMembersMissing",instance="bad"}', value: 1}]

  - name: EphpmKvDegraded
    interval: 1m
    input_series:
      - {series: 'ephpm_kv_degraded_total{instance="bad"}', values: 0+20x40}
      - {series: 'ephpm_kv_degraded_total{instance="good"}', values: 0+5x40}
      - {series: 'ephpm_kv_ops_total{instance="bad",op="get",path="local"}', values: 0+1000x40}
      - {series: 'ephpm_kv_ops_total{instance="good",op="get",path="local"}', values: 0+1000x40}
    promql_expr_test:
      - *quiet
      - expr: *firing
        eval_time: 5m
        exp_samples: [{labels: '{alertname="EphpmKvDegraded",instance="bad"}', value: 1}]

  - name: EphpmKvUndecided
    interval: 1m
    input_series:
      - {series: 'ephpm_kv_outcomes_total{instance="bad",of="lock",outcome="undecided"}', values: 0+60x40}
      - {series: 'ephpm_kv_outcomes_total{instance="good",of="lock",outcome="undecided"}', values: 0 60x40}
      - {series: 'ephpm_kv_outcomes_total{instance="good",of="lock",outcome="taken"}', values: 0+60x40}
    promql_expr_test:
      - *quiet
      - expr: *firing
        eval_time: 5m
        exp_samples: [{labels: '{alertname="EphpmKvUndecided",instance="bad"}', value: 1}]

  - name: EphpmKvWritesRefused
    interval: 1m
    input_series:
      - {series: 'ephpm_kv_memory_full_total{instance="bad"}', values: 0x27 1x20}
      - {series: 'ephpm_kv_memory_full_total{instance="new"}', values: _x28 1x20}
      - {series: 'ephpm_kv_memory_full_total{instance="reused"}', values: 7x5 _x22 1x20}
      - {series: 'ephpm_kv_memory_full_total{instance="good"}', values: 5x12 _x10 5x3 0x20}
      - {series: 'ephpm_kv_memory_full_total{instance="old"}', values: 5x12 _x10 5x30}
    promql_expr_test:
      - expr: *firing
        eval_time: 30m
        exp_samples:
          - {labels: '{alertname="EphpmKvWritesRefused",instance="bad"}', value: 1}
          - {labels: '{alertname="EphpmKvWritesRefused",instance="new"}', value: 1}
          - {labels: '{alertname="EphpmKvWritesRefused",instance="reused"}', value: 1}
      - {<<: *quiet, eval_time: 40m}

  - name: EphpmKvEvictions
    interval: 1m
    input_series:
      - {series: 'ephpm_kv_kind_evictions_total{instance="bad",kind="sessions"}', values: 0x27 1x20}
      - {series: 'ephpm_kv_kind_evictions_total{instance="new",kind="sessions"}', values: _x28 1x20}
      - {series: 'ephpm_kv_kind_evictions_total{instance="reused",kind="sessions"}', values: 7x5 _x22 1x20}
      - {series: 'ephpm_kv_kind_evictions_total{instance="good",kind="sessions"}', values: 5x12 _x10 5x3 0x20}
      - {series: 'ephpm_kv_kind_evictions_total{instance="old",kind="sessions"}', values: 5x12 _x10 5x30}
      - {series: 'ephpm_kv_kind_evictions_total{instance="good",kind="cache"}', values: 0+60x40}
      - {series: 'ephpm_kv_kind_evictions_total{instance="good",kind="new_sessions"}', values: 0+60x40}
    promql_expr_test:
      - expr: *firing
        eval_time: 30m
        exp_samples:
          - {labels: '{alertname="EphpmKvEvictions",instance="bad"}', value: 1}
          - {labels: '{alertname="EphpmKvEvictions",instance="new"}', value: 1}
          - {labels: '{alertname="EphpmKvEvictions",instance="reused"}', value: 1}
      - {<<: *quiet, eval_time: 40m}

  - name: EphpmKvLastingKeys
    interval: 1m
    input_series:
      - {series: 'ephpm_kv_kind_bytes{instance="bad",kind="counters"}', values: 41x40}
      - {series: 'ephpm_kv_kind_bytes{instance="good",kind="counters"}', values: 39x40}
      - {series: 'ephpm_kv_kind_bytes{instance="bad",kind="keep"}', values: 40x40}
      - {series: 'ephpm_kv_kind_bytes{instance="good",kind="keep"}', values: 40x40}
      - {series: 'ephpm_kv_kind_bytes{instance="good",kind="cache"}', values: 21x40}
      - {series: 'ephpm_kv_memory_total_bytes{instance="bad"}', values: 100x40}
      - {series: 'ephpm_kv_memory_total_bytes{instance="good"}', values: 100x40}
    promql_expr_test:
      - *quiet
      - expr: *firing
        eval_time: 6m
        exp_samples: [{labels: '{alertname="EphpmKvLastingKeys",instance="bad"}', value: 1}]

  - name: EphpmKvManySessions
    interval: 1m
    input_series:
      - {series: 'ephpm_kv_kind_bytes{instance="bad",kind="sessions"}', values: 41x40}
      - {series: 'ephpm_kv_kind_bytes{instance="good",kind="sessions"}', values: 39x40}
      - {series: 'ephpm_kv_memory_total_bytes{instance="bad"}', values: 100x40}
      - {series: 'ephpm_kv_memory_total_bytes{instance="good"}', values: 100x40}
    promql_expr_test:
      - *quiet
      - expr: *firing
        eval_time: 6m
        exp_samples: [{labels: '{alertname="EphpmKvManySessions",instance="bad"}', value: 1}]

  - name: EphpmKvLowHitRate
    interval: 1m
    input_series:
      - {series: 'ephpm_kv_cache_misses_total{instance="bad"}', values: 0+600x40}
      - {series: 'ephpm_kv_cache_misses_total{instance="good"}', values: 0+600x40}
      - {series: 'ephpm_kv_cache_hits_total{instance="bad"}', values: 0+500x40}
      - {series: 'ephpm_kv_cache_hits_total{instance="good"}', values: 0+700x40}
      - {series: 'ephpm_kv_cache_misses_total{instance="idle"}', values: 0+9x40}
      - {series: 'ephpm_kv_cache_hits_total{instance="idle"}', values: 0x40}
    promql_expr_test:
      - *quiet
      - expr: *firing
        eval_time: 35m
        exp_samples: [{labels: '{alertname="EphpmKvLowHitRate",instance="bad"}', value: 1}]

  - name: EphpmKvLost
    interval: 1m
    input_series:
      - {series: 'ephpm_kv_lost_total{instance="bad",reason="unresolved"}', values: 0x27 1x20}
      - {series: 'ephpm_kv_lost_total{instance="new",reason="unresolved"}', values: _x28 1x20}
      - {series: 'ephpm_kv_lost_total{instance="reused",reason="unresolved"}', values: 7x5 _x22 1x20}
      - {series: 'ephpm_kv_lost_total{instance="good",reason="unresolved"}', values: 5x12 _x10 5x3 0x20}
      - {series: 'ephpm_kv_lost_total{instance="old",reason="unresolved"}', values: 5x12 _x10 5x30}
      - {series: 'ephpm_kv_lost_total{instance="good",reason="window_ended"}', values: 0+60x40}
    promql_expr_test:
      - expr: *firing
        eval_time: 30m
        exp_samples:
          - {labels: '{alertname="EphpmKvLost",instance="bad"}', value: 1}
          - {labels: '{alertname="EphpmKvLost",instance="new"}', value: 1}
          - {labels: '{alertname="EphpmKvLost",instance="reused"}', value: 1}
      - {<<: *quiet, eval_time: 40m}

  - name: EphpmKvValuesLost
    interval: 1m
    input_series:
      - {series: 'ephpm_kv_values_lost_total{instance="bad"}', values: 0x27 1x20}
      - {series: 'ephpm_kv_values_lost_total{instance="new"}', values: _x28 1x20}
      - {series: 'ephpm_kv_values_lost_total{instance="reused"}', values: 7x5 _x22 1x20}
      - {series: 'ephpm_kv_values_lost_total{instance="good"}', values: 5x12 _x10 5x3 0x20}
      - {series: 'ephpm_kv_values_lost_total{instance="old"}', values: 5x12 _x10 5x30}
    promql_expr_test:
      - expr: *firing
        eval_time: 30m
        exp_samples:
          - {labels: '{alertname="EphpmKvValuesLost",instance="bad"}', value: 1}
          - {labels: '{alertname="EphpmKvValuesLost",instance="new"}', value: 1}
          - {labels: '{alertname="EphpmKvValuesLost",instance="reused"}', value: 1}
      - {<<: *quiet, eval_time: 40m}

  - name: EphpmKvWorkDropped
    interval: 1m
    input_series:
      - {series: 'ephpm_kv_dropped_total{instance="bad",what="undo"}', values: 0x27 1x20}
      - {series: 'ephpm_kv_dropped_total{instance="new",what="undo"}', values: _x28 1x20}
      - {series: 'ephpm_kv_dropped_total{instance="reused",what="undo"}', values: 7x5 _x22 1x20}
      - {series: 'ephpm_kv_dropped_total{instance="good",what="undo"}', values: 5x12 _x10 5x3 0x20}
      - {series: 'ephpm_kv_dropped_total{instance="old",what="undo"}', values: 5x12 _x10 5x30}
    promql_expr_test:
      - expr: *firing
        eval_time: 30m
        exp_samples:
          - {labels: '{alertname="EphpmKvWorkDropped",instance="bad"}', value: 1}
          - {labels: '{alertname="EphpmKvWorkDropped",instance="new"}', value: 1}
          - {labels: '{alertname="EphpmKvWorkDropped",instance="reused"}', value: 1}
      - {<<: *quiet, eval_time: 40m}

  - name: EphpmKvUndelivered
    interval: 1m
    input_series:
      - {series: 'ephpm_kv_shares_pending{instance="bad"}', values: 7x40}
      - {series: 'ephpm_kv_shares_pending{instance="good"}', values: 0 0 0 0 7 7 0}
    promql_expr_test:
      - *quiet
      - expr: *firing
        eval_time: 5m
        exp_samples: [{labels: '{alertname="EphpmKvUndelivered",instance="bad"}', value: 1}]

  - name: EphpmKvReplicationLag
    interval: 1m
    input_series:
      - {series: 'ephpm_kv_replication_lag_seconds{instance="bad"}', values: 1.5x40}
      - {series: 'ephpm_kv_replication_lag_seconds{instance="good"}', values: 0.9x40}
    promql_expr_test:
      - *quiet
      - expr: *firing
        eval_time: 5m
        exp_samples: [{labels: '{alertname="EphpmKvReplicationLag",instance="bad"}', value: 1}]

  - name: EphpmKvIncomplete
    interval: 1m
    input_series:
      - {series: 'ephpm_kv_complete{instance="bad"}', values: 0x40}
      - {series: 'ephpm_kv_complete{instance="good"}', values: 0 0 1x40}
      - {series: 'ephpm_kv_timeout_seconds{instance="bad"}', values: 0.05x40}
      - {series: 'ephpm_kv_timeout_seconds{instance="good"}', values: 0.05x40}
      - {series: 'ephpm_kv_complete{instance="alone"}', values: 0x40}
      - {series: 'ephpm_kv_timeout_seconds{instance="alone"}', values: 0x40}
    promql_expr_test:
      - *quiet
      - expr: *firing
        eval_time: 6m
        exp_samples: [{labels: '{alertname="EphpmKvIncomplete",instance="bad"}', value: 1}]

  - name: EphpmKvRepairs
    interval: 1m
    input_series:
      - {series: 'ephpm_kv_repairs_total{instance="bad"}', values: 0+60x40}
      - {series: 'ephpm_kv_repairs_total{instance="good"}', values: 0 60x40}
    promql_expr_test:
      - *quiet
      - expr: *firing
        eval_time: 20m
        exp_samples: [{labels: '{alertname="EphpmKvRepairs",instance="bad"}', value: 1}]

  - name: EphpmKvEjected
    interval: 1m
    input_series:
      - {series: 'ephpm_kv_ejections_total{instance="bad"}', values: 0x27 1x20}
      - {series: 'ephpm_kv_ejections_total{instance="new"}', values: _x28 1x20}
      - {series: 'ephpm_kv_ejections_total{instance="reused"}', values: 7x5 _x22 1x20}
      - {series: 'ephpm_kv_ejections_total{instance="good"}', values: 5x12 _x10 5x3 0x20}
      - {series: 'ephpm_kv_ejections_total{instance="old"}', values: 5x12 _x10 5x30}
    promql_expr_test:
      - expr: *firing
        eval_time: 30m
        exp_samples:
          - {labels: '{alertname="EphpmKvEjected",instance="bad"}', value: 1}
          - {labels: '{alertname="EphpmKvEjected",instance="new"}', value: 1}
          - {labels: '{alertname="EphpmKvEjected",instance="reused"}', value: 1}
      - {<<: *quiet, eval_time: 40m}

  - name: EphpmKvClockOffset
    interval: 1m
    input_series:
      - {series: 'ephpm_kv_clock_offset_seconds{instance="bad",node_id="bad"}', values: -300x40}
      - {series: 'ephpm_kv_clock_offset_seconds{instance="good",node_id="bad"}', values: -300x40}
      - {series: 'ephpm_kv_clock_offset_seconds{instance="good",node_id="good"}', values: 0x40}
    promql_expr_test:
      - *quiet
      - expr: count by (alertname, node_id) (ALERTS{alertstate="firing"})
        eval_time: 10m
        exp_samples: [{labels: '{alertname="EphpmKvClockOffset",node_id="bad"}', value: 1}]

  - name: EphpmKvSlowCalls
    interval: 1m
    input_series:
      - {series: 'ephpm_kv_remote_seconds_bucket{instance="bad",le="0.025"}', values: 0+980x40}
      - {series: 'ephpm_kv_remote_seconds_bucket{instance="good",le="0.025"}', values: 0+995x40}
      - {series: 'ephpm_kv_remote_seconds_bucket{instance="bad",le="0.05"}', values: 0+990x40}
      - {series: 'ephpm_kv_remote_seconds_bucket{instance="good",le="0.05"}', values: 0+999x40}
      - {series: 'ephpm_kv_remote_seconds_bucket{instance="bad",le="+Inf"}', values: 0+1000x40}
      - {series: 'ephpm_kv_remote_seconds_bucket{instance="good",le="+Inf"}', values: 0+1000x40}
    promql_expr_test:
      - *quiet
      - expr: *firing
        eval_time: 15m
        exp_samples: [{labels: '{alertname="EphpmKvSlowCalls",instance="bad"}', value: 1}]

  - name: EphpmKvNodeStarved
    interval: 1m
    input_series:
      - {series: 'ephpm_kv_node_cpu_wait_seconds_total{instance="bad"}', values: 0+35x40}
      - {series: 'ephpm_kv_node_cpu_wait_seconds_total{instance="good"}', values: 0+25x40}
    promql_expr_test:
      - *quiet
      - expr: *firing
        eval_time: 15m
        exp_samples: [{labels: '{alertname="EphpmKvNodeStarved",instance="bad"}', value: 1}]

  - name: EphpmKvPeersRejected
    interval: 1m
    input_series:
      - {series: 'ephpm_kv_refused_total{instance="bad",plane="data"}', values: 0+60x40}
      - {series: 'ephpm_kv_refused_total{instance="good",plane="data"}', values: 0 60x40}
    promql_expr_test:
      - *quiet
      - expr: *firing
        eval_time: 10m
        exp_samples: [{labels: '{alertname="EphpmKvPeersRejected",instance="bad"}', value: 1}]

  - name: EphpmKvSecondaryFailed
    interval: 1m
    input_series:
      - {series: 'ephpm_kv_session_secondary_failures_total{instance="bad"}', values: 0x27 1x20}
      - {series: 'ephpm_kv_session_secondary_failures_total{instance="new"}', values: _x28 1x20}
      - {series: 'ephpm_kv_session_secondary_failures_total{instance="reused"}', values: 7x5 _x22 1x20}
      - {series: 'ephpm_kv_session_secondary_failures_total{instance="good"}', values: 5x12 _x10 5x3 0x20}
      - {series: 'ephpm_kv_session_secondary_failures_total{instance="old"}', values: 5x12 _x10 5x30}
    promql_expr_test:
      - expr: *firing
        eval_time: 30m
        exp_samples:
          - {labels: '{alertname="EphpmKvSecondaryFailed",instance="bad"}', value: 1}
          - {labels: '{alertname="EphpmKvSecondaryFailed",instance="new"}', value: 1}
          - {labels: '{alertname="EphpmKvSecondaryFailed",instance="reused"}', value: 1}
      - {<<: *quiet, eval_time: 40m}

  - name: EphpmKvSnapshotFailed
    interval: 1m
    input_series:
      - {series: 'ephpm_kv_snapshot_failures_total{instance="bad"}', values: 0x27 1x20}
      - {series: 'ephpm_kv_snapshot_failures_total{instance="new"}', values: _x28 1x20}
      - {series: 'ephpm_kv_snapshot_failures_total{instance="reused"}', values: 7x5 _x22 1x20}
      - {series: 'ephpm_kv_snapshot_failures_total{instance="good"}', values: 5x12 _x10 5x3 0x20}
      - {series: 'ephpm_kv_snapshot_failures_total{instance="old"}', values: 5x12 _x10 5x30}
    promql_expr_test:
      - expr: *firing
        eval_time: 30m
        exp_samples:
          - {labels: '{alertname="EphpmKvSnapshotFailed",instance="bad"}', value: 1}
          - {labels: '{alertname="EphpmKvSnapshotFailed",instance="new"}', value: 1}
          - {labels: '{alertname="EphpmKvSnapshotFailed",instance="reused"}', value: 1}
      - {<<: *quiet, eval_time: 40m}

  - name: EphpmKvSnapshotOverdue
    interval: 1m
    input_series:
      - {series: 'ephpm_kv_snapshot_timestamp_seconds{instance="bad"}', values: 1x40}
      - {series: 'ephpm_kv_snapshot_timestamp_seconds{instance="good"}', values: 1+60x40}
      - {series: 'ephpm_kv_snapshot_timestamp_seconds{instance="without"}', values: 0x40}
    promql_expr_test:
      - *quiet
      - expr: *firing
        eval_time: 20m
        exp_samples: [{labels: '{alertname="EphpmKvSnapshotOverdue",instance="bad"}', value: 1}]
