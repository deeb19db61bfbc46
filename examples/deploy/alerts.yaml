# Alerting rules for Prometheus, which scrapes /metrics at the address of `once serve --health`, or
# at each replica of a service. Scrape replicas that are not ready, too.
groups:
- name: raft-once
  rules:
  - alert: OnceAllVotersDown
    # A dead voter has no series. The first part is for a cluster that had a voter within a day.
    # The second is for a Prometheus that knows no node at all.
    expr: >-
      (count by (network) (max_over_time(raft_once_is_voter[1d]) == 1)
      unless count by (network) (raft_once_is_voter == 1))
      or (absent(raft_once_links) unless on () count(max_over_time(raft_once_is_voter[1d]) == 1))
    for: 2m
    annotations:
      summary: "No voter responds to scrapes ({{ or $labels.network \"in any cluster\" }}). Start them."
  - alert: OnceNoLeader
    expr: max by (network) (raft_once_has_leader and raft_once_is_voter == 1) == 0
    for: 1m
    annotations:
      summary: "{{ $labels.network }} has no Raft leader and accepts no writes. Run `once status`."
  - alert: OnceStateCorrupt
    expr: raft_once_state_corrupt > 0
    annotations:
      summary: "The state of {{ $labels.node }} of {{ $labels.network }} is corrupt. Run `once status`."
  - alert: OnceDataDirMissing
    expr: raft_once_data_dir_missing > 0
    annotations:
      summary: "The data directory of {{ $labels.node }} of {{ $labels.network }} is gone. Run `once backup` now."
  - alert: OnceDiskLow
    expr: raft_once_disk_room_bytes < raft_once_disk_data_bytes / 3
    for: 5m
    annotations:
      summary: "{{ $labels.node }} of {{ $labels.network }} has {{ $value | humanize1024 }}B left for new data. Enlarge its disk."
  - alert: OnceDisksFull
    expr: sum by (network) (increase(raft_once_refusals_total{reason="disk_full"}[5m])) > 0
    annotations:
      summary: "{{ $labels.network }} refuses new data. Enlarge the disks that `once status` names."
  - alert: OnceVoterDiverged
    expr: max by (network) (raft_once_diverged_voters) > 0
    annotations:
      summary: "Voters of {{ $labels.network }} have decided different values. Run `once status`."
  - alert: OnceClockSkew
    expr: raft_once_clock_skew_seconds > 1
    for: 5m
    annotations:
      summary: "The clock of {{ $labels.node }} of {{ $labels.network }} is {{ $value }} s off. Check NTP."
  - alert: OnceVoterNotLinked
    # The number of other voters is 2 of three, and 4 of five. The conditions after each `and` spare
    # a sole voter and its observers.
    expr: >-
      (0 < raft_once_links{kind="voter"} < 2
        and on (network) (raft_once_links{kind="voter"} > 0 and ignoring (kind) raft_once_is_voter == 1))
      or (raft_once_links{kind="voter"} == 0 and ignoring (kind) raft_once_has_leader == 0)
    for: 5m
    annotations:
      summary: "{{ $labels.node }} of {{ $labels.network }} does not reach all voters. Run `once status`."
  - alert: OnceVoterEmptyOrBehind
    # Such a voter is connected, so the cluster looks repaired, but it cannot lose another voter.
    expr: raft_once_has_leader == 0 and raft_once_is_voter == 1
    for: 10m
    annotations:
      summary: "{{ $labels.node }} of {{ $labels.network }} has no data, lags or is partitioned. Run `once status`."
  - alert: OnceLearnerNotPromoted
    # Raise the duration if a copy of the state takes longer.
    expr: raft_once_is_learner == 1
    for: 15m
    annotations:
      summary: "{{ $labels.node }} of {{ $labels.network }} is a member but does not vote. Run `once status`."
  - alert: OnceVoterReplaced
    expr: increase(raft_once_automatic_replacements_total[1h]) > 0
    annotations:
      summary: "{{ $labels.network }} has replaced a voter whose disk was empty. Find out why it was."
  - alert: OnceCredentialRefused
    expr: increase(raft_once_refusals_total{reason="secret"}[15m]) > 0
    annotations:
      summary: "{{ $labels.node }} of {{ $labels.network }} refuses an expired or revoked ticket, or a wrong secret."
  - alert: OnceCertificateExpiring
    # Lower the 14 days if your certificates are renewed later than that.
    expr: raft_once_http_certificate_expiry_timestamp_seconds - time() < 14 * 86400
    for: 5m
    annotations:
      summary: "The HTTP certificate of {{ $labels.node }} of {{ $labels.network }} has under 14 days left. Renew it."
  - alert: OnceWritesNotConfirmed
    expr: rate(raft_once_proposals_unconfirmed_total[5m]) > 0
    for: 5m
    annotations:
      summary: "Writes at {{ $labels.node }} of {{ $labels.network }} time out without a quorum."
  - alert: OnceLeaderChanges
    # A rolling restart of three voters counts up to 4. For five voters, write 7.
    expr: increase(raft_once_leader_changes_total[15m]) > 5
    annotations:
      summary: "The Raft leader of {{ $labels.network }} changes often: the network or disks are slow."
  - alert: OnceJobFailed
    # The second part is for the first failure of a job: its series begins with it.
    expr: >-
      increase(raft_once_executions_by_job_total{outcome="failed"}[15m]) > 0
      or (raft_once_executions_by_job_total{outcome="failed"}
      unless raft_once_executions_by_job_total{outcome="failed"} offset 15m)
    annotations:
      summary: "Job {{ $labels.id }} has failed. Run `once jobs history {{ $labels.id }}`."
  - alert: OnceJobMissed
    expr: >-
      increase(raft_once_executions_by_job_total{outcome="missed"}[15m]) > 0
      or (raft_once_executions_by_job_total{outcome="missed"}
      unless raft_once_executions_by_job_total{outcome="missed"} offset 15m)
    annotations:
      summary: "Job {{ $labels.id }} did not run: no worker was free, or it was still running."
  - alert: OnceJobBlocked
    expr: max by (network) (raft_once_jobs_blocked) > 0
    annotations:
      summary: "Jobs of {{ $labels.network }} are blocked. Run `once jobs list --failed`."
  - alert: OnceNotificationFailed
    expr: >-
      increase(raft_once_job_notifications_total{outcome="failed"}[15m]) > 0
      or increase(raft_once_job_notifications_total{outcome="retried"}[15m]) > 2
    annotations:
      summary: "{{ $labels.node }} cannot deliver failure notifications. Run `once jobs list --failed`."
  - alert: OnceDiskCopied
    expr: increase(raft_once_refusals_total{reason="old_disk"}[15m]) > 0
    annotations:
      summary: "{{ $labels.node }} refuses a voter whose disk is an old copy. Run `once status`."
  - alert: OnceDiskBehind
    expr: raft_once_store_queue_bytes > 32e6
    for: 5m
    annotations:
      summary: "The disk of {{ $labels.node }} of {{ $labels.network }} is too slow."
  - alert: OnceDiskStalled
    expr: increase(raft_once_store_stalled_seconds_total[2m]) > 0
    annotations:
      summary: "An fsync at {{ $labels.node }} of {{ $labels.network }} hangs. Do not stop another voter."
  - alert: OnceFsyncSlow
    expr: histogram_quantile(0.99, rate(raft_once_store_sync_seconds_bucket[5m])) > 0.5
    for: 10m
    annotations:
      summary: "The slowest fsyncs at {{ $labels.node }} of {{ $labels.network }} take over 500 ms."
  - alert: OnceRoundTripSlow
    # Raise the threshold if the voters are in distant regions.
    expr: histogram_quantile(0.9, rate(raft_once_round_trip_seconds_bucket[5m])) > 0.25
    for: 10m
    annotations:
      summary: "Round trips from {{ $labels.node }} of {{ $labels.network }} take over 250 ms. Run `once status`."
  - alert: OnceCommitsSlow
    expr: histogram_quantile(0.99, rate(raft_once_commit_seconds_bucket[5m])) > 1
    for: 10m
    annotations:
      summary: "The slowest commits of {{ $labels.network }} take over a second. Run `once status`."
