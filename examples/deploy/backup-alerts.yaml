# The alerting rule for the CronJob of backup.yaml. It reads the metrics of kube-state-metrics.
groups:
- name: orders-backup
  rules:
  - alert: OnceBackupMissing
    # The first part also matches a CronJob that has never succeeded. The second fires without the
    # CronJob, or without kube-state-metrics.
    # Unlike kube_cronjob_created, kube_cronjob_info also exists on OpenShift.
    expr: >-
      (group by (namespace, cronjob) (kube_cronjob_info{cronjob="orders-backup"})
      unless on (namespace, cronjob) time() - kube_cronjob_status_last_successful_time < 2 * 86400)
      or absent(kube_cronjob_info{cronjob="orders-backup"})
    for: 1h
    annotations:
      summary: "The CronJob {{ $labels.cronjob }} has not succeeded for two days, or ever. Read the logs of its Jobs."
