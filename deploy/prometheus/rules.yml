# Recording rules and alerts for rumour; docs/runbook.md says what to do about each alert.
# A cluster is one `job` with "rumour" in its name. Many nodes report one fault, so alerts aggregate over the job.
# Critical means that clients get errors now.
groups:
  - name: rumour.members
    rules:
      # Neither a node in a restart loop nor a new node of weight 0 counts as a rolling restart.
      - record: job:rumour_rolling_restart:present
        expr: |
          group by (job) (rumour_uptime_seconds < 300 unless rumour_slots_held == 0)
          unless on (job) changes(process_start_time_seconds{job=~".*rumour.*"}[30m]) > 2

      - record: job:rumour_versions:count
        expr: count by (job) (group by (job, version) (rumour_build_info))

      - record: job:rumour_members_away_for_maintenance:max
        expr: max by (job) (rumour_members_away_for_maintenance)

      # 1 if a scrape fails, otherwise 0. Omits the nodes of weight 0, which never hold a slot.
      - record: instance:rumour_owner:down
        expr: 1 - up{job=~".*rumour.*"} unless on (job, instance) max_over_time(rumour_slots_held[1d]) == 0

      - alert: RumourClusterDown
        expr: |
          (group by (job) (up{job=~".*rumour.*"}) unless on (job) rumour_ready == 1)
          or absent(up{job=~".*rumour.*"})
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: 'No node of {{ or $labels.job "any rumour cluster" }} is known to be serving.'
          runbook: docs/runbook.md#rumourclusterdown

      # Based on scrapes, because peers do not report a node that shut down gracefully as down.
      # Instances cannot be matched with names, so maintenance explains a number of them.
      - alert: RumourNodeDown
        expr: |
          instance:rumour_owner:down == 1 and on (job) rumour_ready == 1
          unless on (job) sum by (job) (instance:rumour_owner:down) <= job:rumour_members_away_for_maintenance:max
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.instance }} of {{ $labels.job }} does not respond.'
          runbook: docs/runbook.md#rumournodedown

      # Counts only members that RumourNodeDown does not already report.
      - alert: RumourMemberUnreachable
        expr: |
          max by (job) (rumour_members{state="down"}) > sum by (job) (instance:rumour_owner:down)
          unless on (job) max by (job) (rumour_members{state="down"}) <= job:rumour_members_away_for_maintenance:max
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: 'Nodes of {{ $labels.job }} see up to {{ $value }} members as down, more than fail their scrapes.'
          runbook: docs/runbook.md#rumourmemberunreachable

      # A node that is still joining has not connected to the owners yet.
      - alert: RumourSlotsOwnerless
        expr: max by (job) (rumour_slots_ownerless and rumour_ready == 1) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: '{{ $value }} of 16384 slots of {{ $labels.job }} have no reachable owner.'
          runbook: docs/runbook.md#rumourslotsownerless

      # During a rolling restart or maintenance, an owner is missing on purpose.
      - alert: RumourSlotsShort
        expr: |
          max by (job) (rumour_slots_short) > 0
          unless on (job) (job:rumour_rolling_restart:present or job:rumour_members_away_for_maintenance:max > 0)
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: '{{ $value }} of 16384 slots of {{ $labels.job }} lack a copy.'
          runbook: docs/runbook.md#rumourslotsshort

      # Owners that are down block membership changes for half a minute before their slots are suspended.
      - alert: RumourMembershipBlocked
        expr: max by (job, reason, node) (rumour_membership_blocked) > 0
        for: 3m
        labels: {severity: warning}
        annotations:
          summary: 'Membership changes of {{ $labels.job }} have waited for {{ $labels.node }} for over 3 minutes ({{ $labels.reason }}).'
          runbook: docs/runbook.md#rumourmembershipblocked

      # The nodes themselves allow for an ordinary failover.
      - alert: RumourRoutingUnavailable
        expr: sum by (job, node) (rumour_routing_waiting_for) > 0
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: '{{ $value }} nodes of {{ $labels.job }} cannot answer routed commands, and wait for {{ $labels.node }}.'
          runbook: docs/runbook.md#rumourroutingunavailable

      # Fires early, because the nodes continue without the seeds' data after --accept-loss-after.
      - alert: RumourSeedsSilent
        expr: count by (job) (rumour_silent_seeds > 0)
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: '{{ $value }} nodes of {{ $labels.job }} wait for a silent seed that may have the data.'
          runbook: docs/runbook.md#rumourseedssilent

      - alert: RumourLocksUnavailable
        expr: min by (job) (rumour_lock_leaderless_seconds) > 30
        labels: {severity: critical}
        annotations:
          summary: 'The lock group of {{ $labels.job }} has had no leader for over 30 seconds.'
          runbook: docs/runbook.md#rumourlocksunavailable

      - alert: RumourLocksLost
        expr: max by (job) (increase(rumour_lock_incomplete_recoveries_total[15m])) > 0
        labels: {severity: warning}
        annotations:
          summary: 'The lock group of {{ $labels.job }} has lost its locks, and strong keys may be older.'
          runbook: docs/runbook.md#rumourlockslost

      # Fires immediately, because the missing nodes have only minutes to return.
      - alert: RumourSlotsSuspended
        expr: max by (job) (rumour_slots_suspended) > 0
        labels: {severity: critical}
        annotations:
          summary: '{{ $value }} of 16384 slots of {{ $labels.job }} refuse quorum operations.'
          runbook: docs/runbook.md#rumourslotssuspended

      - alert: RumourSlotsLost
        expr: max by (job) (increase(rumour_slots_lost_total[30m])) > 0
        labels: {severity: warning}
        annotations:
          summary: 'Slots of {{ $labels.job }} may have lost writes that a quorum acknowledged.'
          runbook: docs/runbook.md#rumourslotslost

      - alert: RumourTooFewNodes
        expr: max by (job) (rumour_copies_missing) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.job }} needs {{ $value }} more nodes for the configured number of copies.'
          runbook: docs/runbook.md#rumourtoofewnodes

      # Uses the median, so that one observer with a slow link cannot trigger the alert.
      - alert: RumourClockOff
        expr: quantile by (job, node) (0.5, abs(rumour_clock_off_seconds)) > 0.25
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: 'The clock of {{ $labels.node }} in {{ $labels.job }} is {{ $value | humanizeDuration }} off.'
          runbook: docs/runbook.md#rumourclockoff

      - alert: RumourReplicationLagging
        expr: max by (job) (rumour_replication_lag_seconds) > 10
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: 'Writes in {{ $labels.job }} have waited {{ $value | humanizeDuration }} for a peer.'
          runbook: docs/runbook.md#rumourreplicationlagging

      # One missed scrape of the node with the other version must not reset the one-day timer.
      - alert: RumourMixedVersions
        expr: max_over_time(job:rumour_versions:count[15m]) > 1
        for: 1d
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.job }} has run {{ $value }} versions for over a day.'
          runbook: docs/runbook.md#rumourmixedversions

  - name: rumour.clients
    rules:
      # The window is well under the alert's five minutes, so that one short burst cannot trigger it.
      - record: job:rumour_operations:rate2m
        expr: sum by (job) (rate(rumour_operations_total[2m]))

      # Excludes client errors, which an operator cannot fix.
      - record: job:rumour_operations_failed:ratio_rate2m
        expr: sum by (job) (rate(rumour_operations_failed_total{error!="request"}[2m])) / (job:rumour_operations:rate2m > 0)

      # This rule and the next skip rates under one per second, which yield noise, or a NaN that would corrupt next week's average.
      - record: job_group:rumour_operation_duration_seconds:p99_rate5m
        expr: |
          histogram_quantile(0.99, sum by (job, group, le) (rate(rumour_operation_duration_seconds_bucket[5m])))
          and sum by (job, group) (rate(rumour_operation_duration_seconds_count[5m])) >= 1

      - record: job_namespace:rumour_lookup_hits:ratio_rate5m
        expr: |
          sum by (job, namespace) (rate(rumour_lookup_hits_total[5m]))
          / (sum by (job, namespace) (rate(rumour_lookups_total[5m])) >= 1)

      - alert: RumourOperationsFailing
        expr: job:rumour_operations_failed:ratio_rate2m > 0.01
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: '{{ $value | humanizePercentage }} of the commands to {{ $labels.job }} fail.'
          runbook: docs/runbook.md#rumouroperationsfailing

      # Ignores a p99 under 5 ms, and the group `other`, which has inherently slow commands such as SAVE.
      - alert: RumourSlow
        expr: |
          max by (job) (
            (job_group:rumour_operation_duration_seconds:p99_rate5m{group!="other"} > 0.005)
            / avg_over_time(job_group:rumour_operation_duration_seconds:p99_rate5m[1h] offset 1w)
          ) > 3
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: 'The p99 of {{ $labels.job }} is {{ $value | printf "%.1f" }} times that of a week ago.'
          runbook: docs/runbook.md#rumourslow

      - alert: RumourHitRatioLow
        expr: |
          job_namespace:rumour_lookup_hits:ratio_rate5m
          < 0.8 * avg_over_time(job_namespace:rumour_lookup_hits:ratio_rate5m[1h] offset 1w)
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: 'Only {{ $value | humanizePercentage }} of the lookups in {{ $labels.namespace }} of {{ $labels.job }} hit, far fewer than a week ago.'
          runbook: docs/runbook.md#rumourhitratiolow

  - name: rumour.memory
    rules:
      # A cache that evicts is meant to be full; volatile-ttl does so only while it has keys that expire.
      - record: instance:rumour_memory_unevictable:ratio
        expr: |
          rumour_memory_used_bytes / (rumour_memory_max_bytes > 0)
          and rumour_memory_evicts == 0
          unless increase(rumour_evicted_total[15m]) > 0

      - record: instance:rumour_memory_resident:ratio
        expr: process_resident_memory_bytes / (rumour_memory_limit_bytes > 0)

      - alert: RumourMemoryFull
        expr: max by (job) (instance:rumour_memory_unevictable:ratio) > 0.9
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.job }} uses {{ $value | humanizePercentage }} of --max-memory and evicts nothing.'
          nodes: '{{ range printf "instance:rumour_memory_unevictable:ratio{job=%q} > 0.9" $labels.job | query | sortByLabel "instance" }}{{ .Labels.instance }} {{ end }}'
          runbook: docs/runbook.md#rumourmemoryfull

      - alert: RumourHostMemoryLow
        expr: max by (job) (instance:rumour_memory_resident:ratio) > 0.9
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: 'A process of {{ $labels.job }} takes {{ $value | humanizePercentage }} of the memory of its container or machine.'
          nodes: '{{ range printf "instance:rumour_memory_resident:ratio{job=%q} > 0.9" $labels.job | query | sortByLabel "instance" }}{{ .Labels.instance }} {{ end }}'
          runbook: docs/runbook.md#rumourhostmemorylow

  - name: rumour.doors
    rules:
      - alert: RumourCertificateExpiring
        expr: min by (job) (rumour_certificate_expiry_timestamp_seconds) < time() + 7 * 86400
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: 'A certificate of {{ $labels.job }} expires at {{ $value | humanizeTimestamp }}.'
          nodes: '{{ range printf "rumour_certificate_expiry_timestamp_seconds{job=%q} < time() + 7 * 86400" $labels.job | query | sortByLabel "instance" }}{{ .Labels.instance }} ({{ .Labels.door }}) {{ end }}'
          runbook: docs/runbook.md#rumourcertificateexpiring

      - alert: RumourDoorUnprotected
        expr: max by (job, door) (rumour_door_unprotected) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: 'The {{ $labels.door }} port of {{ $labels.job }} accepts connections without authentication.'
          nodes: '{{ range printf "rumour_door_unprotected{job=%q,door=%q} == 1" $labels.job $labels.door | query | sortByLabel "instance" }}{{ .Labels.instance }} {{ end }}'
          runbook: docs/runbook.md#rumourdoorunprotected

  - name: rumour.storage
    rules:
      # If a cluster has no snapshot, the age counts from the start of its oldest node.
      - record: job:rumour_snapshot_age:seconds
        expr: |
          time() - (
            max by (job) (rumour_snapshot_began_timestamp_seconds > 0)
            or min by (job) (process_start_time_seconds and rumour_snapshot_began_timestamp_seconds)
          )

      # `for` outlasts the window, so that one failure is not enough.
      - alert: RumourSnapshotsFailing
        expr: |
          sum by (job) (increase(rumour_snapshots_failed_total[15m])) > 0
          unless on (job) increase(rumour_snapshots_taken_total[15m]) > 0
        for: 20m
        labels: {severity: warning}
        annotations:
          summary: 'Snapshots of {{ $labels.job }} keep failing.'
          runbook: docs/runbook.md#rumoursnapshotsfailing

      - alert: RumourSnapshotLocationFailed
        expr: max by (job, instance) (rumour_snapshot_location_failed) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.instance }} cannot write to its snapshot location.'
          runbook: docs/runbook.md#rumoursnapshotlocationfailed

      # Nodes do not export their snapshot schedule; 26 hours allow for a daily one.
      - alert: RumourSnapshotOld
        expr: |
          job:rumour_snapshot_age:seconds > 26 * 3600
          unless on (job) ALERTS{alertname="RumourSnapshotsFailing"}
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.job }} has taken no snapshot for {{ $value | humanizeDuration }}.'
          runbook: docs/runbook.md#rumoursnapshotold

      # Raise the threshold if a source's `delay` is close to a minute.
      - alert: RumourSourceLagging
        expr: max by (job, namespace) (rumour_source_oldest_seconds) > 60
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: 'Writes to {{ $labels.namespace }} of {{ $labels.job }} have waited {{ $value | humanizeDuration }} for their source.'
          runbook: docs/runbook.md#rumoursourcelagging
