# Unit tests of examples/deploy/alerts.yaml, for `promtool test rules`.
rule_files: [../../../examples/deploy/alerts.yaml]
evaluation_interval: 1m
tests:
- name: all voters of one cluster die, beside its observer and a healthy cluster
  interval: 1m
  input_series:
  - {series: 'raft_once_is_voter{network="shop",node="a"}', values: 1x10 stale}
  - {series: 'raft_once_is_voter{network="shop",node="b"}', values: 1x10 stale}
  - {series: 'raft_once_is_voter{network="shop",node="observer"}', values: 0x60}
  - {series: 'raft_once_has_leader{network="shop",node="observer"}', values: 0x60}
  - {series: 'raft_once_is_voter{network="bank",node="a"}', values: 1x60}
  - {series: 'raft_once_links{network="bank",node="a",kind="voter"}', values: 2x60}
  promql_expr_test:
  - {expr: ALERTS, eval_time: 10m, exp_samples: []}
  - expr: ALERTS
    eval_time: 15m
    exp_samples:
    - {labels: 'ALERTS{alertname="OnceAllVotersDown",alertstate="firing",network="shop"}', value: 1}
- name: no voter has been scraped at all
  interval: 1m
  input_series:
  - {series: 'up{job="once"}', values: 0x10}
  promql_expr_test:
  - expr: ALERTS
    eval_time: 5m
    exp_samples:
    - {labels: 'ALERTS{alertname="OnceAllVotersDown",alertstate="firing"}', value: 1}
- name: one voter loses the leader, then all do
  interval: 1m
  input_series:
  - {series: 'raft_once_links{network="shop",node="a",kind="voter"}', values: 2x20}
  - {series: 'raft_once_is_voter{network="shop",node="a"}', values: 1x20}
  - {series: 'raft_once_is_voter{network="shop",node="b"}', values: 1x20}
  - {series: 'raft_once_has_leader{network="shop",node="a"}', values: 1x5 0x15}
  - {series: 'raft_once_has_leader{network="shop",node="b"}', values: 1x10 0x10}
  promql_expr_test:
  - {expr: 'ALERTS{alertstate="firing"}', eval_time: 10m, exp_samples: []}
  - expr: ALERTS{alertstate="firing"}
    eval_time: 13m
    exp_samples:
    - {labels: 'ALERTS{alertname="OnceNoLeader",alertstate="firing",network="shop"}', value: 1}
- name: an observer reaches one voter of three, and another its sole voter
  interval: 1m
  input_series:
  - {series: 'raft_once_is_voter{network="shop",node="a"}', values: 1x10}
  - {series: 'raft_once_links{network="shop",node="a",kind="voter"}', values: 2x10}
  - {series: 'raft_once_is_voter{network="shop",node="observer"}', values: 0x10}
  - {series: 'raft_once_links{network="shop",node="observer",kind="voter"}', values: 1x10}
  - {series: 'raft_once_is_voter{network="bank",node="a"}', values: 1x10}
  - {series: 'raft_once_links{network="bank",node="a",kind="voter"}', values: 0x10}
  - {series: 'raft_once_is_voter{network="bank",node="observer"}', values: 0x10}
  - {series: 'raft_once_links{network="bank",node="observer",kind="voter"}', values: 1x10}
  promql_expr_test:
  - expr: ALERTS
    eval_time: 6m
    exp_samples:
    - {labels: 'ALERTS{alertname="OnceVoterNotLinked",alertstate="firing",network="shop",node="observer",kind="voter"}', value: 1}
- name: two voters report that the third has diverged
  interval: 1m
  input_series:
  - {series: 'raft_once_links{network="shop",node="a",kind="voter"}', values: 2x20}
  - {series: 'raft_once_diverged_voters{network="shop",node="a"}', values: 0x5 1x15}
  - {series: 'raft_once_diverged_voters{network="shop",node="b"}', values: 0x5 1x15}
  promql_expr_test:
  - {expr: ALERTS, eval_time: 5m, exp_samples: []}
  - expr: ALERTS
    eval_time: 7m
    exp_samples:
    - {labels: 'ALERTS{alertname="OnceVoterDiverged",alertstate="firing",network="shop"}', value: 1}
- name: a disk fills, and a directory is deleted
  interval: 1m
  input_series:
  - {series: 'raft_once_links{network="shop",node="a",kind="voter"}', values: 2x20}
  - {series: 'raft_once_disk_data_bytes{network="shop",node="a"}', values: 900x20}
  - {series: 'raft_once_disk_room_bytes{network="shop",node="a"}', values: 301x5 299x8 0x7}
  - {series: 'raft_once_disk_data_bytes{network="shop",node="observer"}', values: 0x20}
  - {series: 'raft_once_disk_room_bytes{network="shop",node="observer"}', values: 0x20}
  - {series: 'raft_once_refusals_total{network="shop",node="a",reason="disk_full"}', values: 0x15 7x5}
  - {series: 'raft_once_data_dir_missing{network="shop",node="b"}', values: 0x15 1x5}
  promql_expr_test:
  - {expr: ALERTS, eval_time: 5m, exp_samples: []}
  - expr: ALERTS
    eval_time: 13m
    exp_samples:
    - {labels: 'ALERTS{alertname="OnceDiskLow",alertstate="firing",network="shop",node="a"}', value: 1}
  - expr: ALERTS
    eval_time: 18m
    exp_samples:
    - {labels: 'ALERTS{alertname="OnceDiskLow",alertstate="firing",network="shop",node="a"}', value: 1}
    - {labels: 'ALERTS{alertname="OnceDisksFull",alertstate="firing",network="shop"}', value: 1}
    - {labels: 'ALERTS{alertname="OnceDataDirMissing",alertstate="firing",network="shop",node="b"}', value: 1}
- name: a corrupt state and clock skew
  interval: 1m
  input_series:
  - {series: 'raft_once_links{network="shop",node="a",kind="voter"}', values: 2x20}
  - {series: 'raft_once_state_corrupt{network="shop",node="a"}', values: 0x5 1x15}
  - {series: 'raft_once_clock_skew_seconds{network="shop",node="b"}', values: 0x5 45x15}
  promql_expr_test:
  - {expr: ALERTS, eval_time: 5m, exp_samples: []}
  - expr: ALERTS
    eval_time: 15m
    exp_samples:
    - {labels: 'ALERTS{alertname="OnceStateCorrupt",alertstate="firing",network="shop",node="a"}', value: 1}
    - {labels: 'ALERTS{alertname="OnceClockSkew",alertstate="firing",network="shop",node="b"}', value: 1}
