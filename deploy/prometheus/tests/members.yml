# `fired` is all that has fired by then, so each test also shows that every other alert stayed silent.
rule_files: [../rules.yml]
evaluation_interval: 30s

tests:
  - name: a killed node is one alert, although both peers miss it
    interval: 1m
    input_series:
      - &up {series: 'up{job="rumour", instance="a"}', values: 1x60}
      - &ready {series: 'rumour_ready{job="rumour", instance="a"}', values: 1x60}
      - {series: 'up{job="rumour", instance="b"}', values: 1x60}
      - {series: 'up{job="rumour", instance="c"}', values: 1x4 0x55}
      - {series: 'rumour_members{job="rumour", instance="a", state="down"}', values: 0x4 1x55}
      - {series: 'rumour_members{job="rumour", instance="b", state="down"}', values: 0x4 1x55}
    promql_expr_test:
      - expr: &fired 'group without (alertstate, severity) (last_over_time(ALERTS{alertstate="firing"}[2w]))'
        eval_time: 5m30s
        exp_samples: []
      - expr: *fired
        eval_time: 15m
        exp_samples:
          - {labels: '{alertname="RumourNodeDown", job="rumour", instance="c"}', value: 1}
    alert_rule_test:
      - alertname: RumourNodeDown
        eval_time: 6m
        exp_alerts:
          - exp_labels: {job: rumour, severity: warning, instance: c}
            exp_annotations:
              summary: c of rumour does not respond.
              runbook: docs/runbook.md#rumournodedown

  - name: a node that shut down gracefully and stays down
    interval: 1m
    input_series:
      - *up
      - *ready
      - {series: 'up{job="rumour", instance="b"}', values: 1x4 0x55}
      - {series: 'rumour_members{job="rumour", instance="a", state="down"}', values: 0x60}
    promql_expr_test:
      - expr: *fired
        eval_time: 15m
        exp_samples:
          - {labels: '{alertname="RumourNodeDown", job="rumour", instance="b"}', value: 1}

  - name: a dead node of weight 0 is no alert, and hides no unreachable member
    interval: 1m
    input_series:
      - *up
      - *ready
      - {series: 'up{job="rumour", instance="worker"}', values: 1x4 0x55}
      - {series: 'rumour_slots_held{job="rumour", instance="worker"}', values: 0x4 stale}
      - {series: 'rumour_members{job="rumour", instance="a", state="down"}', values: 0x29 1x30}
    promql_expr_test:
      - expr: *fired
        eval_time: 45m
        exp_samples:
          - {labels: '{alertname="RumourMemberUnreachable", job="rumour"}', value: 1}

  - name: maintenance explains one missing node, but not a second
    interval: 1m
    input_series:
      - *up
      - *ready
      - {series: 'up{job="rumour", instance="b"}', values: 1x29 0x30}
      - {series: 'up{job="rumour", instance="c"}', values: 1x4 0x55}
      - {series: 'rumour_members{job="rumour", instance="a", state="down"}', values: 0x4 1x24 2x30}
      - {series: 'rumour_slots_short{job="rumour", instance="a"}', values: 0x4 16384x55}
      - &away {series: 'rumour_members_away_for_maintenance{job="rumour", instance="a"}', values: 0x4 1x55}
    promql_expr_test:
      - {expr: *fired, eval_time: 29m, exp_samples: []}
      - expr: *fired
        eval_time: 35m
        exp_samples:
          - {labels: '{alertname="RumourNodeDown", job="rumour", instance="b"}', value: 1}
          - {labels: '{alertname="RumourNodeDown", job="rumour", instance="c"}', value: 1}

  - name: a member in maintenance is no longer scraped
    interval: 1m
    input_series:
      - *up
      - *ready
      - *away
      - {series: 'rumour_members{job="rumour", instance="a", state="down"}', values: 0x4 1x55}
    promql_expr_test:
      - {expr: *fired, eval_time: 15m, exp_samples: []}

  - name: other jobs are not ours
    interval: 1m
    input_series:
      - *up
      - *ready
      - {series: 'up{job="postgres", instance="x"}', values: 0x60}
      - {series: 'up{job="postgres", instance="y"}', values: 1x60}
    promql_expr_test:
      - {expr: *fired, eval_time: 15m, exp_samples: []}

  - name: all nodes down are one alert
    interval: 1m
    input_series:
      - {series: 'up{job="rumour", instance="a"}', values: 1x4 0x55}
      - {series: 'up{job="rumour", instance="b"}', values: 1x4 0x55}
      - {series: 'up{job="rumour", instance="c"}', values: 1x4 0x55}
      - {series: 'rumour_ready{job="rumour", instance="a"}', values: 1x4 stale}
    promql_expr_test:
      - {expr: *fired, eval_time: 5m30s, exp_samples: []}
      - expr: *fired
        eval_time: 15m
        exp_samples:
          - {labels: '{alertname="RumourClusterDown", job="rumour"}', value: 1}

  - name: all nodes wait at their start, next to a healthy cluster
    interval: 1m
    input_series:
      - *up
      - *ready
      - {series: 'up{job="rumour-2", instance="a"}', values: 1x60}
      - {series: 'up{job="rumour-2", instance="b"}', values: 1x60}
      - {series: 'rumour_ready{job="rumour-2", instance="a"}', values: 0x60}
      - {series: 'rumour_ready{job="rumour-2", instance="b"}', values: 0x60}
    promql_expr_test:
      - expr: *fired
        eval_time: 15m
        exp_samples:
          - {labels: '{alertname="RumourClusterDown", job="rumour-2"}', value: 1}

  - name: nothing is scraped
    interval: 1m
    input_series:
      - {series: 'up{job="rumour", instance="a"}', values: 1x4 stale}
      - {series: 'rumour_ready{job="rumour", instance="a"}', values: 1x4 stale}
    promql_expr_test:
      - {expr: *fired, eval_time: 5m30s, exp_samples: []}
      - expr: *fired
        eval_time: 15m
        exp_samples:
          - {labels: '{alertname="RumourClusterDown"}', value: 1}

  - name: a network partition
    interval: 1m
    input_series:
      - *up
      - *ready
      - {series: 'up{job="rumour", instance="b"}', values: 1x60}
      - {series: 'up{job="rumour", instance="c"}', values: 1x60}
      - {series: 'rumour_members{job="rumour", instance="a", state="down"}', values: 0x4 1x55}
      - {series: 'rumour_members{job="rumour", instance="b", state="down"}', values: 0x4 1x55}
      - {series: 'rumour_members{job="rumour", instance="c", state="down"}', values: 0x4 2x55}
    promql_expr_test:
      - {expr: *fired, eval_time: 5m30s, exp_samples: []}
      - expr: *fired
        eval_time: 15m
        exp_samples:
          - {labels: '{alertname="RumourMemberUnreachable", job="rumour"}', value: 1}

  - name: a dead member that is no longer scraped
    interval: 1m
    input_series:
      - *up
      - *ready
      - {series: 'up{job="rumour", instance="b"}', values: 1x60}
      - {series: 'up{job="rumour", instance="c"}', values: 1x4 stale}
      - {series: 'rumour_members{job="rumour", instance="a", state="down"}', values: 0x4 1x55}
      - {series: 'rumour_members{job="rumour", instance="b", state="down"}', values: 0x4 1x55}
    promql_expr_test:
      - expr: *fired
        eval_time: 15m
        exp_samples:
          - {labels: '{alertname="RumourMemberUnreachable", job="rumour"}', value: 1}

  - name: a rolling restart in which some node is down or syncing for twelve minutes
    interval: 30s
    input_series:
      - {series: 'up{job="rumour", instance="a"}', values: 1x9 0 1x50}
      - {series: 'rumour_ready{job="rumour", instance="a"}', values: 1x9 stale 0x6 1x43}
      - {series: 'rumour_uptime_seconds{job="rumour", instance="a"}', values: 9000+30x9 stale 10+30x50}
      - {series: 'process_start_time_seconds{job="rumour", instance="a"}', values: -9000x9 stale 320x50}
      - {series: 'rumour_slots_short{job="rumour", instance="a"}', values: 0x9 16384x23 0x27}
      - {series: 'rumour_slots_ownerless{job="rumour", instance="a"}', values: 0x9 stale 16384x2 0x47}
      - {series: 'up{job="rumour", instance="b"}', values: 1x17 0 1x42}
      - {series: 'rumour_ready{job="rumour", instance="b"}', values: 1x17 stale 0x6 1x35}
      - {series: 'rumour_uptime_seconds{job="rumour", instance="b"}', values: 9000+30x17 stale 10+30x42}
      - {series: 'process_start_time_seconds{job="rumour", instance="b"}', values: -9000x17 stale 560x42}
      - {series: 'rumour_slots_short{job="rumour", instance="b"}', values: 0x9 16384x23 0x27}
      - {series: 'rumour_slots_ownerless{job="rumour", instance="b"}', values: 0x17 stale 16384x2 0x39}
      - {series: 'up{job="rumour", instance="c"}', values: 1x25 0 1x34}
      - {series: 'rumour_ready{job="rumour", instance="c"}', values: 1x25 stale 0x6 1x27}
      - {series: 'rumour_uptime_seconds{job="rumour", instance="c"}', values: 9000+30x25 stale 10+30x34}
      - {series: 'process_start_time_seconds{job="rumour", instance="c"}', values: -9000x25 stale 800x34}
      - {series: 'rumour_slots_short{job="rumour", instance="c"}', values: 0x9 16384x23 0x27}
      - {series: 'rumour_slots_ownerless{job="rumour", instance="c"}', values: 0x25 stale 16384x2 0x31}
    promql_expr_test:
      - {expr: *fired, eval_time: 30m, exp_samples: []}

  - name: a node in a restart loop does not excuse missing copies
    interval: 1m
    input_series:
      - *up
      - *ready
      - {series: 'rumour_uptime_seconds{job="rumour", instance="b"}', values: 20x60}
      - {series: 'process_start_time_seconds{job="rumour", instance="b"}', values: 0+60x60}
      - {series: 'rumour_slots_short{job="rumour", instance="a"}', values: 9830x60}
    promql_expr_test:
      - expr: *fired
        eval_time: 15m
        exp_samples:
          - {labels: '{alertname="RumourSlotsShort", job="rumour"}', value: 1}

  - name: slots lack a copy
    interval: 1m
    input_series:
      - *up
      - *ready
      - {series: 'rumour_slots_short{job="rumour", instance="a"}', values: 0x4 9830x55}
      - {series: 'rumour_slots_short{job="rumour", instance="b"}', values: 0x4 9830x55}
      - {series: 'rumour_uptime_seconds{job="rumour", instance="a"}', values: 9000+60x60}
      - {series: 'rumour_uptime_seconds{job="rumour", instance="b"}', values: 9000+60x60}
    promql_expr_test:
      - {expr: *fired, eval_time: 14m, exp_samples: []}
      - expr: *fired
        eval_time: 15m
        exp_samples:
          - {labels: '{alertname="RumourSlotsShort", job="rumour"}', value: 1}

  - name: slots lack all owners
    interval: 1m
    input_series:
      - *up
      - *ready
      - {series: 'rumour_ready{job="rumour", instance="b"}', values: 1x60}
      - {series: 'rumour_slots_ownerless{job="rumour", instance="a"}', values: 0x4 1638x55}
      - {series: 'rumour_slots_ownerless{job="rumour", instance="b"}', values: 0x4 1638x55}
    promql_expr_test:
      - {expr: *fired, eval_time: 5m30s, exp_samples: []}
      - expr: *fired
        eval_time: 6m
        exp_samples:
          - {labels: '{alertname="RumourSlotsOwnerless", job="rumour"}', value: 1}

  - name: membership is blocked on one node, and two others report it
    interval: 1m
    input_series:
      - *up
      - *ready
      - {series: 'rumour_membership_blocked{job="rumour", instance="a", reason="no_majority", node="c"}', values: _x4 1x55}
      - {series: 'rumour_membership_blocked{job="rumour", instance="b", reason="no_majority", node="c"}', values: _x4 1x55}
    promql_expr_test:
      - {expr: *fired, eval_time: 6m, exp_samples: []}
      - expr: *fired
        eval_time: 8m
        exp_samples:
          - {labels: '{alertname="RumourMembershipBlocked", job="rumour", node="c", reason="no_majority"}', value: 1}

  - name: slots are suspended, and then their loss is accepted
    interval: 1m
    input_series:
      - *up
      - *ready
      - {series: 'rumour_slots_suspended{job="rumour", instance="a"}', values: 0x4 2340x4 0x50}
      - {series: 'rumour_slots_lost_total{job="rumour", instance="a"}', values: 0x9 2340x50}
    promql_expr_test:
      - {expr: *fired, eval_time: 4m, exp_samples: []}
      - expr: *fired
        eval_time: 5m
        exp_samples:
          - {labels: '{alertname="RumourSlotsSuspended", job="rumour"}', value: 1}
      - expr: *fired
        eval_time: 10m
        exp_samples:
          - {labels: '{alertname="RumourSlotsSuspended", job="rumour"}', value: 1}
          - {labels: '{alertname="RumourSlotsLost", job="rumour"}', value: 1}

  - name: there are fewer nodes than copies
    interval: 1m
    input_series:
      - *up
      - *ready
      - {series: 'rumour_copies_missing{job="rumour", instance="a"}', values: 0x4 1x55}
    promql_expr_test:
      - {expr: *fired, eval_time: 14m, exp_samples: []}
      - expr: *fired
        eval_time: 15m
        exp_samples:
          - {labels: '{alertname="RumourTooFewNodes", job="rumour"}', value: 1}

  - name: one clock is behind, and all nodes report it
    interval: 1m
    input_series:
      - *up
      - *ready
      - {series: 'rumour_clock_off_seconds{job="rumour", instance="a", node="cache-3"}', values: 0x4 -0.3x55}
      - {series: 'rumour_clock_off_seconds{job="rumour", instance="b", node="cache-3"}', values: 0x4 -0.3x55}
      - {series: 'rumour_clock_off_seconds{job="rumour", instance="c", node="cache-3"}', values: 0x4 -0.3x55}
      - {series: 'rumour_clock_off_seconds{job="rumour", instance="a", node="cache-1"}', values: 0.2x60}
      - {series: 'rumour_clock_off_seconds{job="rumour", instance="b", node="cache-1"}', values: 0.2x60}
    promql_expr_test:
      - {expr: *fired, eval_time: 9m, exp_samples: []}
      - expr: *fired
        eval_time: 10m
        exp_samples:
          - {labels: '{alertname="RumourClockOff", job="rumour", node="cache-3"}', value: 1}

  - name: only one observer reports a wrong clock
    interval: 1m
    input_series:
      - *up
      - *ready
      - {series: 'rumour_clock_off_seconds{job="rumour", instance="a", node="cache-1"}', values: 0.001x60}
      - {series: 'rumour_clock_off_seconds{job="rumour", instance="b", node="cache-1"}', values: 0.001x60}
      - {series: 'rumour_clock_off_seconds{job="rumour", instance="c", node="cache-1"}', values: 0.4x60}
    promql_expr_test:
      - {expr: *fired, eval_time: 15m, exp_samples: []}

  - name: lag counts once it lasts
    interval: 1m
    input_series:
      - *up
      - *ready
      - {series: 'rumour_replication_lag_seconds{job="rumour", instance="a"}', values: 40x3 9x9 40x46}
      - {series: 'rumour_replication_lag_seconds{job="rumour", instance="b"}', values: 40x3 9x9 40x46}
    promql_expr_test:
      - {expr: *fired, eval_time: 18m, exp_samples: []}
      - expr: *fired
        eval_time: 19m
        exp_samples:
          - {labels: '{alertname="RumourReplicationLagging", job="rumour"}', value: 1}

  - name: the lock group loses its leader, and then most of its voters
    interval: 1m
    input_series:
      - *up
      - *ready
      - {series: 'rumour_lock_leaderless_seconds{job="rumour", instance="a"}', values: 0 3 0x3 20 80 140 0x52}
      - {series: 'rumour_lock_incomplete_recoveries_total{job="rumour", instance="a"}', values: 0x8 1x51}
    promql_expr_test:
      - expr: *fired
        eval_time: 5m
        exp_samples: []
      - expr: *fired
        eval_time: 15m
        exp_samples:
          - {labels: '{alertname="RumourLocksUnavailable", job="rumour"}', value: 1}
          - {labels: '{alertname="RumourLocksLost", job="rumour"}', value: 1}

  - name: an outage of routing that lasts is one alert, which names the slow member
    interval: 30s
    input_series:
      - *up
      - *ready
      - {series: 'rumour_routing_waiting_for{job="rumour", instance="a", node="b"}', values: 0x30}
      - {series: 'rumour_routing_waiting_for{job="rumour", instance="a", node="c"}', values: 0 1 0x9 1x18}
      - {series: 'rumour_routing_waiting_for{job="rumour", instance="b", node="c"}', values: 0 1 0x9 1x18}
    promql_expr_test:
      - {expr: *fired, eval_time: 6m, exp_samples: []}
      - expr: *fired
        eval_time: 7m
        exp_samples:
          - {labels: '{alertname="RumourRoutingUnavailable", job="rumour", node="c"}', value: 1}

  - name: a restarted node keeps waiting for a seed
    interval: 30s
    input_series:
      - *up
      - *ready
      - {series: 'rumour_silent_seeds{job="rumour", instance="b"}', values: 2 1 0x9 1x18}
    promql_expr_test:
      - {expr: *fired, eval_time: 6m, exp_samples: []}
      - expr: *fired
        eval_time: 7m
        exp_samples:
          - {labels: '{alertname="RumourSeedsSilent", job="rumour"}', value: 1}
