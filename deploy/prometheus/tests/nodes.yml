# `fired` is all that has fired by then, so each test also shows that every other alert stayed silent.
rule_files: [../rules.yml]
evaluation_interval: 1m

tests:
  - name: two commands in a hundred fail
    interval: 1m
    input_series:
      - &up {series: 'up{job="rumour", instance="a"}', values: 1x120}
      - &ready {series: 'rumour_ready{job="rumour", instance="a"}', values: 1x120}
      - {series: 'rumour_operations_total{job="rumour", instance="a", group="write"}', values: 0+6000x30}
      - {series: 'rumour_operations_total{job="rumour", instance="b", group="write"}', values: 0+6000x30}
      - {series: 'rumour_operations_failed_total{job="rumour", instance="a", group="write", error="unavailable"}', values: 0+120x30}
      - {series: 'rumour_operations_failed_total{job="rumour", instance="b", group="write", error="unavailable"}', values: 0+120x30}
    promql_expr_test:
      - expr: &fired 'group without (alertstate, severity) (last_over_time(ALERTS{alertstate="firing"}[2w]))'
        eval_time: 5m
        exp_samples: []
      - expr: *fired
        eval_time: 7m
        exp_samples:
          - {labels: '{alertname="RumourOperationsFailing", job="rumour"}', value: 1}

  - name: writes find no memory at one node
    interval: 1m
    input_series:
      - *up
      - *ready
      - {series: 'rumour_operations_total{job="rumour", instance="a", group="write"}', values: 0+6000x30}
      - {series: 'rumour_operations_total{job="rumour", instance="b", group="write"}', values: 0+6000x30}
      - {series: 'rumour_operations_failed_total{job="rumour", instance="a", group="write", error="memory"}', values: 0+600x30}
    promql_expr_test:
      - expr: *fired
        eval_time: 7m
        exp_samples:
          - {labels: '{alertname="RumourOperationsFailing", job="rumour"}', value: 1}

  - name: clients' mistakes, a trickle of errors, and one bad minute
    interval: 1m
    input_series:
      - *up
      - *ready
      - {series: 'rumour_operations_total{job="rumour", instance="a", group="write"}', values: 0+6000x30}
      - {series: 'rumour_operations_total{job="rumour", instance="b", group="write"}', values: 0+6000x30}
      - {series: 'rumour_operations_failed_total{job="rumour", instance="a", group="write", error="request"}', values: 0+3000x30}
      - {series: 'rumour_operations_failed_total{job="rumour", instance="a", group="write", error="memory"}', values: 0+30x30}
      - {series: 'rumour_operations_failed_total{job="rumour", instance="b", group="write", error="unavailable"}', values: 0x9 6000x20}
    promql_expr_test:
      - {expr: *fired, eval_time: 30m, exp_samples: []}

  - name: an idle cluster whose only command failed
    interval: 1m
    input_series:
      - *up
      - *ready
      - {series: 'rumour_operations_total{job="rumour", instance="a", group="write"}', values: 0x9 1x20}
      - {series: 'rumour_operations_failed_total{job="rumour", instance="a", group="write", error="unavailable"}', values: 0x9 1x20}
    promql_expr_test:
      - {expr: *fired, eval_time: 30m, exp_samples: []}

  - name: memory fills where nothing may be evicted
    interval: 1m
    input_series:
      - *up
      - *ready
      - {series: 'rumour_memory_used_bytes{job="rumour", instance="a"}', values: 89x4 95x25}
      - {series: 'rumour_memory_used_bytes{job="rumour", instance="b"}', values: 89x4 95x25}
      - {series: 'rumour_memory_max_bytes{job="rumour", instance="a"}', values: 100x30}
      - {series: 'rumour_memory_max_bytes{job="rumour", instance="b"}', values: 100x30}
      - {series: 'rumour_memory_evicts{job="rumour", instance="a"}', values: 0x30}
      - {series: 'rumour_memory_evicts{job="rumour", instance="b"}', values: 0x30}
      - {series: 'rumour_evicted_total{job="rumour", instance="a"}', values: 0x30}
      - {series: 'rumour_evicted_total{job="rumour", instance="b"}', values: 0x30}
    promql_expr_test:
      - {expr: *fired, eval_time: 9m, exp_samples: []}
      - expr: *fired
        eval_time: 10m
        exp_samples:
          - {labels: '{alertname="RumourMemoryFull", job="rumour"}', value: 1}
    alert_rule_test:
      - alertname: RumourMemoryFull
        eval_time: 10m
        exp_alerts:
          - exp_labels: {job: rumour, severity: warning}
            exp_annotations:
              summary: rumour uses 95% of --max-memory and evicts nothing.
              nodes: 'a b '
              runbook: docs/runbook.md#rumourmemoryfull

  - name: a full cache that may evict, one that evicts keys which expire, and one without a limit
    interval: 1m
    input_series:
      - *up
      - *ready
      - {series: 'rumour_memory_used_bytes{job="rumour", instance="a"}', values: 100x30}
      - {series: 'rumour_memory_max_bytes{job="rumour", instance="a"}', values: 100x30}
      - {series: 'rumour_memory_evicts{job="rumour", instance="a"}', values: 1x30}
      - {series: 'rumour_evicted_total{job="rumour", instance="a"}', values: 0x30}
      - {series: 'rumour_memory_used_bytes{job="rumour", instance="b"}', values: 100x30}
      - {series: 'rumour_memory_max_bytes{job="rumour", instance="b"}', values: 100x30}
      - {series: 'rumour_memory_evicts{job="rumour", instance="b"}', values: 0x30}
      - {series: 'rumour_evicted_total{job="rumour", instance="b"}', values: 0+50x30}
      - {series: 'rumour_memory_used_bytes{job="rumour", instance="c"}', values: 100x30}
      - {series: 'rumour_memory_max_bytes{job="rumour", instance="c"}', values: 0x30}
      - {series: 'rumour_memory_evicts{job="rumour", instance="c"}', values: 0x30}
      - {series: 'rumour_evicted_total{job="rumour", instance="c"}', values: 0x30}
    promql_expr_test:
      - {expr: *fired, eval_time: 30m, exp_samples: []}

  - name: a process nears the limit of its container
    interval: 1m
    input_series:
      - *up
      - *ready
      - {series: 'process_resident_memory_bytes{job="rumour", instance="a"}', values: 89x30}
      - {series: 'process_resident_memory_bytes{job="rumour", instance="b"}', values: 89x4 95x25}
      - {series: 'rumour_memory_limit_bytes{job="rumour", instance="a"}', values: 100x30}
      - {series: 'rumour_memory_limit_bytes{job="rumour", instance="b"}', values: 100x30}
    promql_expr_test:
      - {expr: *fired, eval_time: 9m, exp_samples: []}
      - expr: *fired
        eval_time: 10m
        exp_samples:
          - {labels: '{alertname="RumourHostMemoryLow", job="rumour"}', value: 1}
    alert_rule_test:
      - alertname: RumourHostMemoryLow
        eval_time: 10m
        exp_alerts:
          - exp_labels: {job: rumour, severity: warning}
            exp_annotations:
              summary: A process of rumour takes 95% of the memory of its container or machine.
              nodes: 'b '
              runbook: docs/runbook.md#rumourhostmemorylow

  - name: certificates enter their last week after ten minutes
    interval: 1m
    input_series:
      - *up
      - *ready
      - {series: 'rumour_certificate_expiry_timestamp_seconds{job="rumour", instance="a", door="redis"}', values: 605400x120}
      - {series: 'rumour_certificate_expiry_timestamp_seconds{job="rumour", instance="b", door="redis"}', values: 605400x120}
      - {series: 'rumour_certificate_expiry_timestamp_seconds{job="rumour", instance="a", door="peers"}', values: 9000000x120}
    promql_expr_test:
      - {expr: *fired, eval_time: 70m, exp_samples: []}
      - expr: *fired
        eval_time: 71m
        exp_samples:
          - {labels: '{alertname="RumourCertificateExpiring", job="rumour"}', value: 1}
    alert_rule_test:
      - alertname: RumourCertificateExpiring
        eval_time: 71m
        exp_alerts:
          - exp_labels: {job: rumour, severity: warning}
            exp_annotations:
              summary: A certificate of rumour expires at 1970-01-08 00:10:00 +0000 UTC.
              nodes: 'a (redis) b (redis) '
              runbook: docs/runbook.md#rumourcertificateexpiring

  - name: a certificate is renewed in time
    interval: 1m
    input_series:
      - *up
      - *ready
      - {series: 'rumour_certificate_expiry_timestamp_seconds{job="rumour", instance="a", door="peers"}', values: 500000x29 9000000x90}
    promql_expr_test:
      - {expr: *fired, eval_time: 2h, exp_samples: []}

  - name: a port is unprotected on two nodes of three
    interval: 1m
    input_series:
      - *up
      - *ready
      - {series: 'rumour_door_unprotected{job="rumour", instance="a", door="redis"}', values: 1x30}
      - {series: 'rumour_door_unprotected{job="rumour", instance="b", door="redis"}', values: 1x30}
      - {series: 'rumour_door_unprotected{job="rumour", instance="c", door="redis"}', values: 0x30}
      - {series: 'rumour_door_unprotected{job="rumour", instance="a", door="admin"}', values: 0x30}
    promql_expr_test:
      - {expr: *fired, eval_time: 4m, exp_samples: []}
      - expr: *fired
        eval_time: 5m
        exp_samples:
          - {labels: '{alertname="RumourDoorUnprotected", job="rumour", door="redis"}', value: 1}
    alert_rule_test:
      - alertname: RumourDoorUnprotected
        eval_time: 5m
        exp_alerts:
          - exp_labels: {job: rumour, severity: warning, door: redis}
            exp_annotations:
              summary: The redis port of rumour accepts connections without authentication.
              nodes: 'a b '
              runbook: docs/runbook.md#rumourdoorunprotected

  - name: snapshots fail each minute, which is also why there is none
    interval: 1m
    input_series:
      - *up
      - *ready
      - {series: 'rumour_snapshots_failed_total{job="rumour", instance="a"}', values: 0+1x60}
      - {series: 'rumour_snapshots_failed_total{job="rumour", instance="b"}', values: 0+1x60}
      - {series: 'rumour_snapshots_taken_total{job="rumour", instance="a"}', values: 0x60}
      - {series: 'rumour_snapshots_taken_total{job="rumour", instance="b"}', values: 0x60}
      - {series: 'rumour_snapshot_began_timestamp_seconds{job="rumour", instance="a"}', values: 0x60}
      - {series: 'process_start_time_seconds{job="rumour", instance="a"}', values: -100000x60}
    promql_expr_test:
      - {expr: *fired, eval_time: 20m, exp_samples: []}
      - expr: *fired
        eval_time: 1h
        exp_samples:
          - {labels: '{alertname="RumourSnapshotsFailing", job="rumour"}', value: 1}

  - name: one snapshot fails, and later some before one succeeds
    interval: 1m
    input_series:
      - *up
      - *ready
      - {series: 'rumour_snapshots_failed_total{job="rumour", instance="a"}', values: 0x4 1x24 2+1x9 11x50}
      - {series: 'rumour_snapshots_taken_total{job="rumour", instance="a"}', values: 0x39 1x50}
    promql_expr_test:
      - {expr: *fired, eval_time: 90m, exp_samples: []}

  - name: one snapshot location fails briefly, and another permanently
    interval: 1m
    input_series:
      - *up
      - *ready
      - {series: 'rumour_snapshot_location_failed{job="rumour", instance="a"}', values: 1x2 0x30}
      - {series: 'rumour_snapshot_location_failed{job="rumour", instance="b"}', values: 1x30}
    promql_expr_test:
      - expr: *fired
        eval_time: 20m
        exp_samples:
          - {labels: '{alertname="RumourSnapshotLocationFailed", job="rumour", instance="b"}', value: 1}

  - name: a source is down for three minutes, then permanently
    interval: 1m
    input_series:
      - *up
      - *ready
      - {series: 'rumour_source_oldest_seconds{job="rumour", instance="a", namespace="users"}', values: 1 61+60x2 1x5 61+60x20}
      - {series: 'rumour_source_oldest_seconds{job="rumour", instance="b", namespace="users"}', values: 1 61+60x2 1x5 61+60x20}
    promql_expr_test:
      - {expr: *fired, eval_time: 14m, exp_samples: []}
      - expr: *fired
        eval_time: 15m
        exp_samples:
          - {labels: '{alertname="RumourSourceLagging", job="rumour", namespace="users"}', value: 1}
