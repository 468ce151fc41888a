# `fired` is all that has fired by then, so each test also shows that every other alert stayed silent.
# Days take long to evaluate: the steps are wide, and clusters share a test.
rule_files: [../rules.yml]
evaluation_interval: 5m

tests:
  - name: mixed versions
    interval: 5m
    input_series:
      - &up {series: 'up{job="rumour", instance="a"}', values: 1x340}
      - &ready {series: 'rumour_ready{job="rumour", instance="a"}', values: 1x340}
      - {series: 'rumour_build_info{job="rumour-stuck", instance="a", version="0.3.0"}', values: 1x340}
      - {series: 'rumour_build_info{job="rumour-stuck", instance="b", version="0.2.0"}', values: 1x99 stale 1x239}
      - {series: 'rumour_build_info{job="rumour-upgraded", instance="a", version="0.3.0"}', values: 1x340}
      - {series: 'rumour_build_info{job="rumour-upgraded", instance="b", version="0.2.0"}', values: 1x240 stale}
      - {series: 'rumour_build_info{job="rumour-upgraded", instance="b", version="0.3.0"}', values: _x241 1x99}
    promql_expr_test:
      - expr: &fired 'group without (alertstate, severity) (last_over_time(ALERTS{alertstate="firing"}[2w]))'
        eval_time: 23h55m
        exp_samples: []
      - expr: *fired
        eval_time: 25h
        exp_samples:
          - {labels: '{alertname="RumourMixedVersions", job="rumour-stuck"}', value: 1}

  - name: old snapshots
    interval: 5m
    input_series:
      - *up
      - *ready
      - {series: 'rumour_snapshot_began_timestamp_seconds{job="rumour-old", instance="a"}', values: 1x340}
      - {series: 'rumour_snapshot_began_timestamp_seconds{job="rumour-old", instance="b"}', values: 1x340}
      - {series: 'rumour_snapshot_began_timestamp_seconds{job="rumour-never", instance="a"}', values: 0x340}
      - {series: 'process_start_time_seconds{job="rumour-never", instance="a"}', values: 0x340}
      - {series: 'rumour_snapshot_began_timestamp_seconds{job="rumour-daily", instance="a"}', values: 1x288 86400x51}
      - {series: 'rumour_snapshot_began_timestamp_seconds{job="rumour-daily", instance="b"}', values: 0x340}
      - {series: 'process_start_time_seconds{job="rumour-daily", instance="b"}', values: 0x340}
      - {series: 'process_start_time_seconds{job="rumour-without", instance="a"}', values: 0x340}
    promql_expr_test:
      - {expr: *fired, eval_time: 26h, exp_samples: []}
      - expr: *fired
        eval_time: 27h
        exp_samples:
          - {labels: '{alertname="RumourSnapshotOld", job="rumour-old"}', value: 1}
          - {labels: '{alertname="RumourSnapshotOld", job="rumour-never"}', value: 1}

  - name: compared with last week
    interval: 1m
    input_series:
      - {series: 'up{job="rumour", instance="a"}', values: 1x10170}
      - {series: 'rumour_ready{job="rumour", instance="a"}', values: 1x10170}
      - {series: 'rumour_operation_duration_seconds_bucket{job="rumour-slow", instance="a", group="read", le="0.001"}', values: 0+0x60 _x10019 0+0x90}
      - {series: 'rumour_operation_duration_seconds_bucket{job="rumour-slow", instance="a", group="read", le="0.01"}', values: 0+600x60 _x10019 0+0x90}
      - {series: 'rumour_operation_duration_seconds_bucket{job="rumour-slow", instance="a", group="read", le="0.1"}', values: 0+600x60 _x10019 0+600x90}
      - {series: 'rumour_operation_duration_seconds_bucket{job="rumour-slow", instance="a", group="read", le="+Inf"}', values: 0+600x60 _x10019 0+600x90}
      - {series: 'rumour_operation_duration_seconds_count{job="rumour-slow", instance="a", group="read"}', values: 0+600x60 _x10019 0+600x90}
      - {series: 'rumour_operation_duration_seconds_bucket{job="rumour-as-ever", instance="a", group="read", le="0.01"}', values: 0+0x60 _x10019 0+0x90}
      - {series: 'rumour_operation_duration_seconds_bucket{job="rumour-as-ever", instance="a", group="read", le="0.1"}', values: 0+600x60 _x10019 0+600x90}
      - {series: 'rumour_operation_duration_seconds_bucket{job="rumour-as-ever", instance="a", group="read", le="+Inf"}', values: 0+600x60 _x10019 0+600x90}
      - {series: 'rumour_operation_duration_seconds_count{job="rumour-as-ever", instance="a", group="read"}', values: 0+600x60 _x10019 0+600x90}
      - {series: 'rumour_operation_duration_seconds_bucket{job="rumour-still-quick", instance="a", group="read", le="0.0001"}', values: 0+600x60 _x10019 0+0x90}
      - {series: 'rumour_operation_duration_seconds_bucket{job="rumour-still-quick", instance="a", group="read", le="0.001"}', values: 0+600x60 _x10019 0+600x90}
      - {series: 'rumour_operation_duration_seconds_bucket{job="rumour-still-quick", instance="a", group="read", le="+Inf"}', values: 0+600x60 _x10019 0+600x90}
      - {series: 'rumour_operation_duration_seconds_count{job="rumour-still-quick", instance="a", group="read"}', values: 0+600x60 _x10019 0+600x90}
      - {series: 'rumour_operation_duration_seconds_bucket{job="rumour-new", instance="a", group="read", le="0.01"}', values: _x10080 0+0x90}
      - {series: 'rumour_operation_duration_seconds_bucket{job="rumour-new", instance="a", group="read", le="0.1"}', values: _x10080 0+600x90}
      - {series: 'rumour_operation_duration_seconds_bucket{job="rumour-new", instance="a", group="read", le="+Inf"}', values: _x10080 0+600x90}
      - {series: 'rumour_operation_duration_seconds_count{job="rumour-new", instance="a", group="read"}', values: _x10080 0+600x90}
      - {series: 'rumour_operation_duration_seconds_bucket{job="rumour-idle", instance="a", group="read", le="0.001"}', values: 0+0x60 _x10019 0+0x90}
      - {series: 'rumour_operation_duration_seconds_bucket{job="rumour-idle", instance="a", group="read", le="0.01"}', values: 0+6x60 _x10019 0+0x90}
      - {series: 'rumour_operation_duration_seconds_bucket{job="rumour-idle", instance="a", group="read", le="0.1"}', values: 0+6x60 _x10019 0+6x90}
      - {series: 'rumour_operation_duration_seconds_bucket{job="rumour-idle", instance="a", group="read", le="+Inf"}', values: 0+6x60 _x10019 0+6x90}
      - {series: 'rumour_operation_duration_seconds_count{job="rumour-idle", instance="a", group="read"}', values: 0+6x60 _x10019 0+6x90}
      - {series: 'rumour_operation_duration_seconds_bucket{job="rumour-saves", instance="a", group="other", le="0.001"}', values: 0+0x60 _x10019 0+0x90}
      - {series: 'rumour_operation_duration_seconds_bucket{job="rumour-saves", instance="a", group="other", le="0.01"}', values: 0+600x60 _x10019 0+0x90}
      - {series: 'rumour_operation_duration_seconds_bucket{job="rumour-saves", instance="a", group="other", le="0.1"}', values: 0+600x60 _x10019 0+600x90}
      - {series: 'rumour_operation_duration_seconds_bucket{job="rumour-saves", instance="a", group="other", le="+Inf"}', values: 0+600x60 _x10019 0+600x90}
      - {series: 'rumour_operation_duration_seconds_count{job="rumour-saves", instance="a", group="other"}', values: 0+600x60 _x10019 0+600x90}
      - {series: 'rumour_lookups_total{job="rumour", instance="a", namespace="fallen"}', values: 0+600x60 _x10019 0+600x90}
      - {series: 'rumour_lookup_hits_total{job="rumour", instance="a", namespace="fallen"}', values: 0+540x60 _x10019 0+420x90}
      - {series: 'rumour_lookups_total{job="rumour", instance="a", namespace="a-little-lower"}', values: 0+600x60 _x10019 0+600x90}
      - {series: 'rumour_lookup_hits_total{job="rumour", instance="a", namespace="a-little-lower"}', values: 0+540x60 _x10019 0+450x90}
      - {series: 'rumour_lookups_total{job="rumour", instance="a", namespace="always-low"}', values: 0+600x60 _x10019 0+600x90}
      - {series: 'rumour_lookup_hits_total{job="rumour", instance="a", namespace="always-low"}', values: 0+60x60 _x10019 0+60x90}
      - {series: 'rumour_lookups_total{job="rumour", instance="a", namespace="new"}', values: _x10080 0+600x90}
      - {series: 'rumour_lookup_hits_total{job="rumour", instance="a", namespace="new"}', values: _x10080 0+0x90}
      - {series: 'rumour_lookups_total{job="rumour", instance="a", namespace="idle"}', values: 0+6x60 _x10019 0+6x90}
      - {series: 'rumour_lookup_hits_total{job="rumour", instance="a", namespace="idle"}', values: 0+6x60 _x10019 0+0x90}
    promql_expr_test:
      - {expr: *fired, eval_time: 7d15m, exp_samples: []}
      - expr: *fired
        eval_time: 7d30m
        exp_samples:
          - {labels: '{alertname="RumourSlow", job="rumour-slow"}', value: 1}
          - {labels: '{alertname="RumourHitRatioLow", job="rumour", namespace="fallen"}', value: 1}
