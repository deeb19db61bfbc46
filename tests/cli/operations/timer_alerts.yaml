# Unit tests of examples/deploy/once-backup-alerts.yaml, for `promtool test rules`. Time starts at 0.
rule_files: [../../../examples/deploy/once-backup-alerts.yaml]
evaluation_interval: 10m
tests:
- name: the backups of one host stop, and those of another continue
  interval: 10m
  input_series:
  - {series: 'node_textfile_mtime_seconds{instance="a",file="/var/lib/prometheus/node-exporter/once-backup.prom"}', values: 0x300}
  - {series: 'node_textfile_mtime_seconds{instance="b",file="/var/lib/prometheus/node-exporter/once-backup.prom"}', values: 0x143 86400x156}
  promql_expr_test:
  - {expr: ALERTS, eval_time: 47h, exp_samples: []}
  - expr: group by (alertname, alertstate, instance) (ALERTS)
    eval_time: 50h
    exp_samples:
    - {labels: '{alertname="OnceBackupMissing",alertstate="firing",instance="a"}', value: 1}
- name: no backup has ever succeeded
  interval: 10m
  input_series:
  - {series: 'node_textfile_mtime_seconds{instance="a",file="/var/lib/prometheus/node-exporter/apt.prom"}', values: 0x20}
  promql_expr_test:
  - expr: ALERTS
    eval_time: 2h
    exp_samples:
    - {labels: 'ALERTS{alertname="OnceBackupMissing",alertstate="firing"}', value: 1}
