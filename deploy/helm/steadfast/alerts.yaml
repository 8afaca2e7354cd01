# Alert rules for Prometheus. NodeDown expects the job name "steadfast". See docs/operate/monitoring.md.
groups:
  - name: steadfast
    rules:
      - alert: NodeDown
        expr: up{job="steadfast"} == 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} does not answer, and another failure may stop the cluster. Run steadfast cluster status."
          runbook: docs/operate/runbooks.md#nodedown
      - alert: ShardWithoutLeader
        expr: max by (job, shard) (steadfast_shard_leads) == 0
        for: 30s
        labels: { severity: critical }
        annotations:
          summary: "Shard {{ $labels.shard }} has no leader, so requests to it fail. Run steadfast cluster status."
          runbook: docs/operate/runbooks.md#shardwithoutleader
      - alert: NodeImpaired
        expr: max_over_time(steadfast_impaired[1m]) == 1
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: "The {{ $labels.part }} of {{ $labels.instance }} is stalled or slow, and another failure may stop the cluster. Run steadfast doctor."
          runbook: docs/operate/runbooks.md#nodeimpaired
      - alert: PeerUnreachable
        expr: steadfast_peer_connected == 0
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} cannot reach node {{ $labels.peer }}. Run steadfast doctor."
          runbook: docs/operate/runbooks.md#peerunreachable
      - alert: PeerConnectionUnstable
        expr: increase(steadfast_peer_reconnects_total[15m]) > 5
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} keeps losing its connection to node {{ $labels.peer }}. Check that node and the network."
          runbook: docs/operate/runbooks.md#peerconnectionunstable
      - alert: LeadersMove
        expr: sum by (job, shard) (increase(steadfast_shard_leader_changes_total[15m])) > 10
        labels: { severity: warning }
        annotations:
          summary: "Shard {{ $labels.shard }} keeps changing its leader. Run steadfast doctor."
          runbook: docs/operate/runbooks.md#leadersmove
      - alert: ProbeViolation
        expr: increase(steadfast_probe_violations_total[1h]) > 0
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} saw a stale read or a lost write. Save the logs of all nodes before any restart."
          runbook: docs/operate/runbooks.md#probeviolation
      - alert: ProbeFailing
        # Without the second line, a brief outage would stay in the window long enough to fire after its end.
        expr: >-
          rate(steadfast_probe_failures_total[5m]) / rate(steadfast_probe_operations_total[5m]) > 0.05
            and increase(steadfast_probe_failures_total[3m]) > 0
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "Requests through {{ $labels.instance }} fail. Run steadfast cluster status."
          runbook: docs/operate/runbooks.md#probefailing
      - alert: WritesRefused
        expr: steadfast_log_room_bytes == 0 or steadfast_disk_room_bytes < 1e9
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} has a nearly full disk or a full write-ahead log. Delete nothing in its data directory."
          runbook: docs/operate/runbooks.md#writesrefused
      - alert: SnapshotsFail
        expr: >-
          increase(steadfast_shard_snapshots_failed_total[15m]) > 0
            unless increase(steadfast_shard_snapshots_taken_total[5m]) > 0
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} cannot snapshot shard {{ $labels.shard }}, so its log grows. Check its disk."
          runbook: docs/operate/runbooks.md#snapshotsfail
      - alert: SlowDisk
        expr: histogram_quantile(0.99, rate(steadfast_log_sync_seconds_bucket[5m])) > 0.1
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "The disk of {{ $labels.instance }} syncs slowly, which can delay writes. Run steadfast doctor."
          runbook: docs/operate/runbooks.md#slowdisk
      - alert: ReplicaDamaged
        expr: |
          increase(steadfast_scrub_divergences_total[2h]) + increase(steadfast_scrub_damaged_logs_total[2h])
            + increase(steadfast_scrub_damaged_snapshots_total[2h]) > 0
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} found damaged data, so its disk or memory may be failing. Read its log."
          runbook: docs/operate/runbooks.md#replicadamaged
      - alert: DataNearMemoryMax
        expr: >-
          steadfast_memory_bytes{part="data"} / steadfast_memory_budget_bytes > 0.9
            unless ignoring (part) steadfast_eviction_enabled == 1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} is about to refuse writes. Delete keys, raise memory_limit, or enable eviction."
          runbook: docs/operate/runbooks.md#datanearmemorymax
      - alert: ReservedMemoryNearFull
        expr: steadfast_memory_bytes{part=~"sessions|idempotency"} / steadfast_memory_budget_bytes > 0.9
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} is about to refuse requests that need memory for {{ $labels.part }}."
          runbook: docs/operate/runbooks.md#reservedmemorynearfull
      - alert: MemoryNearLimit
        expr: process_resident_memory_bytes / steadfast_memory_limit_bytes > 0.9
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} risks an out-of-memory kill. Raise memory_limit, or lower memory_max."
          runbook: docs/operate/runbooks.md#memorynearlimit
      - alert: CertificateExpires
        expr: steadfast_certificate_left_seconds < 14 * 86400
        labels: { severity: warning }
        annotations:
          summary: "Clients and peers will reject {{ $labels.instance }} within two weeks. Renew its certificate."
          runbook: docs/operate/runbooks.md#certificateexpires
      - alert: TokenExpires
        expr: min by (job) (steadfast_token_left_seconds) < 7 * 86400
        labels: { severity: warning }
        annotations:
          summary: "A user's token expires within a week. Run steadfast doctor."
          runbook: docs/operate/runbooks.md#tokenexpires
      - alert: FollowerBehind
        expr: min by (job) (steadfast_follow_lag_seconds) > 60
        labels: { severity: warning }
        annotations:
          summary: "A standby, or a cluster that follows a Redis, is over a minute behind. Check that its stream or replicator runs."
          runbook: docs/operate/runbooks.md#followerbehind
      - alert: JobOverdue
        expr: min by (job, id, kind) (steadfast_job_overdue) > 0
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "A scheduled backup, a stream or a standby has stopped. Run steadfast job list."
          runbook: docs/operate/runbooks.md#joboverdue
      - alert: BackupTooOld
        expr: |
          time() - max by (job) (steadfast_last_backup_timestamp_seconds) > 3 * 3600
            unless max by (job) (steadfast_follow_lag_seconds) > 0
        labels: { severity: warning }
        annotations:
          summary: "No backup has been taken for three hours. Check the backup job, and run steadfast backup."
          runbook: docs/operate/runbooks.md#backuptooold
