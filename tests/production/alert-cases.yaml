# For `promtool test rules`: a fault that lasts raises its alert, and one that is soon over wakes nobody afterwards.
# The samples are a minute apart, which is Prometheus's default.
rule_files: [../../deploy/alerts.yaml]
tests:
  - name: snapshots that fail
    interval: 1m
    input_series:
      - { series: 'steadfast_shard_snapshots_failed_total{instance="lasting"}', values: 0x5 60+60x40 }
      - { series: 'steadfast_shard_snapshots_taken_total{instance="lasting"}', values: 0x4 1x41 }
      - { series: 'steadfast_shard_snapshots_failed_total{instance="brief"}', values: 0x5 60 120 180x38 }
      - { series: 'steadfast_shard_snapshots_taken_total{instance="brief"}', values: 0x7 1x38 }
      - { series: 'steadfast_shard_snapshots_failed_total{instance="repaired"}', values: 0x5 60+60x23 1500x16 }
      - { series: 'steadfast_shard_snapshots_taken_total{instance="repaired"}', values: 0x29 1x16 }
    promql_expr_test:
      - expr: group by (instance) (count_over_time(ALERTS{alertname="SnapshotsFail", alertstate="firing"}[1h]))
        eval_time: 25m
        exp_samples: [{ labels: '{instance="lasting"}', value: 1 }, { labels: '{instance="repaired"}', value: 1 }]
      - expr: group by (instance) (count_over_time(ALERTS{alertname="SnapshotsFail", alertstate="firing"}[14m]))
        eval_time: 45m
        exp_samples: [{ labels: '{instance="lasting"}', value: 1 }]

  - name: probes that fail
    interval: 1m
    input_series:
      - { series: 'steadfast_probe_operations_total{instance="lasting"}', values: 0+60x20 }
      - { series: 'steadfast_probe_failures_total{instance="lasting"}', values: 0x5 6+6x14 }
      - { series: 'steadfast_probe_operations_total{instance="brief"}', values: 0+60x20 }
      - { series: 'steadfast_probe_failures_total{instance="brief"}', values: 0x5 30 60x13 }
    promql_expr_test:
      - expr: group by (instance) (count_over_time(ALERTS{alertname="ProbeFailing", alertstate="firing"}[1h]))
        eval_time: 20m
        exp_samples: [{ labels: '{instance="lasting"}', value: 1 }]
