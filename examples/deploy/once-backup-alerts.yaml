# The alerting rule for once-backup.timer. It reads the time of the file that once-backup.sh touches
# in the directory of node_exporter's textfile collector.
groups:
- name: once-backup-timer
  rules:
  - alert: OnceBackupMissing
    # The second part fires if no backup has ever succeeded, or without node_exporter.
    expr: >-
      time() - node_textfile_mtime_seconds{file=~"(.*/)?once-backup.prom"} > 2 * 86400
      or absent(node_textfile_mtime_seconds{file=~"(.*/)?once-backup.prom"})
    for: 1h
    annotations:
      summary: "No backup has succeeded for two days, or ever ({{ or $labels.instance \"on any host\" }}). Run `journalctl -u once-backup`."
