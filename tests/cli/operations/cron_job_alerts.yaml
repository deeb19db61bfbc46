# Unit tests of examples/deploy/backup-alerts.yaml, for `promtool test rules`. Time starts at 0.
rule_files: [../../../examples/deploy/backup-alerts.yaml]
evaluation_interval: 10m
tests:
- name: the backups of one namespace stop, and those of another continue
  interval: 10m
  input_series:
  - {series: 'kube_cronjob_info{namespace="shop",cronjob="orders-backup",schedule="0 3 * * *"}', values: 1x300}
  - {series: 'kube_cronjob_status_last_successful_time{namespace="shop",cronjob="orders-backup"}', values: 0x300}
  - {series: 'kube_cronjob_info{namespace="bank",cronjob="orders-backup",schedule="0 3 * * *"}', values: 1x300}
  - {series: 'kube_cronjob_status_last_successful_time{namespace="bank",cronjob="orders-backup"}', values: 0x143 86400x156}
  promql_expr_test:
  - {expr: ALERTS, eval_time: 47h, exp_samples: []}
  - expr: ALERTS
    eval_time: 50h
    exp_samples:
    - {labels: 'ALERTS{alertname="OnceBackupMissing",alertstate="firing",namespace="shop",cronjob="orders-backup"}', value: 1}
- name: no backup has ever succeeded, although another CronJob has
  interval: 10m
  input_series:
  - {series: 'kube_cronjob_info{namespace="shop",cronjob="orders-backup",schedule="0 3 * * *"}', values: 1x20}
  - {series: 'kube_cronjob_status_last_successful_time{namespace="shop",cronjob="archiver"}', values: 0x20}
  promql_expr_test:
  - expr: ALERTS
    eval_time: 2h
    exp_samples:
    - {labels: 'ALERTS{alertname="OnceBackupMissing",alertstate="firing",namespace="shop",cronjob="orders-backup"}', value: 1}
- name: the CronJob does not exist
  interval: 10m
  input_series:
  - {series: 'kube_cronjob_info{namespace="shop",cronjob="archiver",schedule="0 3 * * *"}', values: 1x20}
  promql_expr_test:
  - expr: ALERTS
    eval_time: 2h
    exp_samples:
    - {labels: 'ALERTS{alertname="OnceBackupMissing",alertstate="firing",cronjob="orders-backup"}', value: 1}
