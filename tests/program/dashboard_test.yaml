# Tests the dashboard's queries. tests/program/monitoring.rs writes them to dashboard.json in a scratch
# directory, as recording rules named <panel title>:<refId>, with all streams selected.
# The table "Streams" has the columns A (state), B (in sync), C (lag) and D (instances).
# States: 13 split brain, 12 possible split brain, 11 primary down, 10 roles undecided, 9 voter, 8 halted,
# 7 absent, 6 not in sync, 5 archive failing, 4 installing snapshot, 3 stream label missing, 2 no standby,
# 1 failover at risk, 0 in sync.
rule_files:
  - alerts.yaml
  - dashboard.json
evaluation_interval: 1m
group_eval_order: [etcd-syncer-primary, etcd-syncer, etcd-syncer-history, dashboard]

tests:
  - name: each stream of a job has its own row
    interval: 1m
    input_series:
      - series: etcd_syncer_build_info{job="fleet", instance="a:1", stream="orders"}
        values: 1x30
      - series: etcd_syncer_stream_info{job="fleet", instance="a:1", stream="orders", exported_stream="default", standby_cluster_id="s1"}
        values: 1x30
      - series: etcd_syncer_in_sync{job="fleet", instance="a:1", stream="orders"}
        values: 1x30
      - series: etcd_syncer_build_info{job="fleet", instance="b:1", stream="orders"}
        values: 1x30
      - series: etcd_syncer_stream_info{job="fleet", instance="b:1", stream="orders", exported_stream="default"}
        values: 1x30
      - series: etcd_syncer_in_sync{job="fleet", instance="b:1", stream="orders"}
        values: 0x30
      - series: etcd_syncer_lag_seconds{job="fleet", instance="a:1", stream="orders"}
        values: 2x30
      - series: etcd_syncer_lag_seconds{job="fleet", instance="b:1", stream="orders"}
        values: Inf Inf Inf Inf Inf Inf Inf Inf Inf Inf Inf Inf Inf Inf Inf Inf Inf Inf Inf Inf Inf
      - series: etcd_syncer_build_info{job="fleet", instance="c:1", stream="users"}
        values: 1x30
      - series: etcd_syncer_stream_info{job="fleet", instance="c:1", stream="users", exported_stream="default", standby_cluster_id="s1"}
        values: 1x30
      - series: etcd_syncer_in_sync{job="fleet", instance="c:1", stream="users"}
        values: 0x30
      - series: etcd_syncer_build_info{job="fleet", instance="halted:1", stream="halted"}
        values: 1x30
      - series: etcd_syncer_stream_info{job="fleet", instance="halted:1", stream="halted", exported_stream="default", standby_cluster_id="s1"}
        values: 1x30
      - series: etcd_syncer_in_sync{job="fleet", instance="halted:1", stream="halted"}
        values: 0x30
      - series: etcd_syncer_phase{job="fleet", instance="halted:1", stream="halted", phase="halted"}
        values: 1x30
      - series: etcd_syncer_build_info{job="fleet", instance="installing:1", stream="installing"}
        values: 1x30
      - series: etcd_syncer_stream_info{job="fleet", instance="installing:1", stream="installing", exported_stream="default", standby_cluster_id="s1"}
        values: 1x30
      - series: etcd_syncer_in_sync{job="fleet", instance="installing:1", stream="installing"}
        values: 0x30
      - series: etcd_syncer_phase{job="fleet", instance="installing:1", stream="installing", phase="installing"}
        values: 1x30
      - series: etcd_syncer_build_info{job="fleet", instance="promoted:1", stream="promoted"}
        values: 1x30
      - series: etcd_syncer_stream_info{job="fleet", instance="promoted:1", stream="promoted", exported_stream="default", standby_cluster_id="s1"}
        values: 1x30
      - series: etcd_syncer_in_sync{job="fleet", instance="promoted:1", stream="promoted"}
        values: 0x30
      - series: etcd_syncer_phase{job="fleet", instance="promoted:1", stream="promoted", phase="promoted"}
        values: 1x30
      - series: etcd_syncer_build_info{job="fleet", instance="d:1", stream="lost"}
        values: 1x10 stale
      - series: etcd_syncer_stream_info{job="fleet", instance="d:1", stream="lost", exported_stream="default", standby_cluster_id="s1"}
        values: 1x10 stale
      - series: etcd_syncer_in_sync{job="fleet", instance="d:1", stream="lost"}
        values: 1x10 stale
      - series: etcd_syncer_build_info{job="fleet", instance="e:1", stream="retired"}
        values: 1x10 stale
      - series: etcd_syncer_stream_info{job="fleet", instance="e:1", stream="retired", exported_stream="default", standby_cluster_id="s1"}
        values: 1x10 stale
      - series: etcd_syncer_in_sync{job="fleet", instance="e:1", stream="retired"}
        values: 1x10 stale
      - series: etcd_syncer:stream_expected{job="fleet", stream="retired"}
        values: 1x10 stale
      - series: etcd_syncer:stream_expected{job="fleet", stream="new"}
        values: 1x30
    promql_expr_test:
      - expr: max by (stream) (Streams:A)
        eval_time: 20m
        exp_samples:
          - {labels: '{stream="halted"}', value: 8}
          - {labels: '{stream="lost"}', value: 7}
          - {labels: '{stream="new"}', value: 7}
          - {labels: '{stream="users"}', value: 6}
          - {labels: '{stream="installing"}', value: 4}
          - {labels: '{stream="promoted"}', value: 2}
          - {labels: '{stream="orders"}', value: 0}
      - expr: max by (stream) (Streams:B)
        eval_time: 20m
        exp_samples:
          - {labels: '{stream="halted"}', value: 0}
          - {labels: '{stream="lost"}', value: 0}
          - {labels: '{stream="new"}', value: 0}
          - {labels: '{stream="users"}', value: 0}
          - {labels: '{stream="installing"}', value: 0}
          - {labels: '{stream="promoted"}', value: 0}
          - {labels: '{stream="orders"}', value: 1}
      # Grafana can merge the columns only if each has a row for every stream.
      - expr: count(Streams:A) - count(Streams:C)
        eval_time: 20m
        exp_samples:
          - {labels: '{}', value: 0}
      - expr: max by (stream) (Streams:C >= 0)
        eval_time: 20m
        exp_samples:
          - {labels: '{stream="orders"}', value: 2}
      - expr: max by (stream) (Streams:D)
        eval_time: 20m
        exp_samples:
          - {labels: '{stream="halted"}', value: 1}
          - {labels: '{stream="users"}', value: 1}
          - {labels: '{stream="installing"}', value: 1}
          - {labels: '{stream="promoted"}', value: 1}
          - {labels: '{stream="orders"}', value: 2}
          - {labels: '{stream="lost"}', value: 0}
          - {labels: '{stream="new"}', value: 0}
      - expr: max(Worst_state:A)
        eval_time: 20m
        exp_samples:
          - {labels: '{}', value: 8}
      - expr: max(Streams_with_a_problem:A)
        eval_time: 20m
        exp_samples:
          - {labels: '{}', value: 6}

  - name: a job without target labels does not look healthy, and its broken stream is named
    interval: 1m
    input_series:
      - series: etcd_syncer_build_info{job="fleet", instance="a:1"}
        values: 1x30
      - series: etcd_syncer_stream_info{job="fleet", instance="a:1", stream="orders", standby_cluster_id="s1"}
        values: 1x30
      - series: etcd_syncer_in_sync{job="fleet", instance="a:1"}
        values: 1x30
      - series: etcd_syncer_build_info{job="fleet", instance="b:1"}
        values: 1x30
      - series: etcd_syncer_stream_info{job="fleet", instance="b:1", stream="users", standby_cluster_id="s1"}
        values: 1x30
      - series: etcd_syncer_in_sync{job="fleet", instance="b:1"}
        values: 0x30
    promql_expr_test:
      - expr: max by (stream) (Streams:A)
        eval_time: 20m
        exp_samples:
          - {labels: '{stream="users"}', value: 6}
          - {labels: '{stream="-"}', value: 3}

  - name: a watch stream reports no received index, which is not a backlog
    interval: 1m
    input_series:
      - series: etcd_syncer_primary_committed_index{job="fleet"}
        values: 50x5
      - series: etcd_syncer_received_index{job="fleet"}
        values: 0x5
      - series: etcd_syncer_applied_index{job="fleet"}
        values: 50x5
    promql_expr_test:
      - expr: max(Backlog_by_stage:A)
        eval_time: 5m
        exp_samples:
          - {labels: '{}', value: 0}

  - name: two unlabelled streams with the same name do not look healthy
    interval: 1m
    input_series:
      - series: etcd_syncer_build_info{job="fleet", instance="a:1"}
        values: 1x30
      - series: etcd_syncer_stream_info{job="fleet", instance="a:1", stream="default", standby_cluster_id="s1"}
        values: 1x30
      - series: etcd_syncer_in_sync{job="fleet", instance="a:1"}
        values: 1x30
      - series: etcd_syncer_build_info{job="fleet", instance="b:1"}
        values: 1x30
      - series: etcd_syncer_stream_info{job="fleet", instance="b:1", stream="default", standby_cluster_id="s2"}
        values: 1x30
      - series: etcd_syncer_in_sync{job="fleet", instance="b:1"}
        values: 0x30
    promql_expr_test:
      - expr: max by (stream) (Streams:A)
        eval_time: 20m
        exp_samples:
          - {labels: '{stream="-"}', value: 3}

  - name: one job for a stream needs no label, and adding one leaves no row behind
    interval: 1m
    input_series:
      - series: etcd_syncer_build_info{job="fleet", instance="a:1"}
        values: 1x10 stale
      - series: etcd_syncer_stream_info{job="fleet", instance="a:1", stream="default", standby_cluster_id="s1"}
        values: 1x10 stale
      - series: etcd_syncer_in_sync{job="fleet", instance="a:1"}
        values: 1x10 stale
      - series: etcd_syncer_build_info{job="fleet", instance="a:1", stream="orders"}
        values: _x11 1x20
      - series: etcd_syncer_stream_info{job="fleet", instance="a:1", stream="orders", exported_stream="default", standby_cluster_id="s1"}
        values: _x11 1x20
      - series: etcd_syncer_in_sync{job="fleet", instance="a:1", stream="orders"}
        values: _x11 1x20
    promql_expr_test:
      - expr: max by (stream) (Streams:A)
        eval_time: 5m
        exp_samples:
          - {labels: '{stream="-"}', value: 0}
      - expr: max by (stream) (Streams:A)
        eval_time: 20m
        exp_samples:
          - {labels: '{stream="orders"}', value: 0}

  - name: sites have roles, and a stream that replicates in reverse has a standby
    interval: 1m
    input_series:
      - series: etcd_syncer_in_sync{job="fleet", instance="a:1", stream="orders"}
        values: 1x5
      - series: etcd_syncer_site_info{job="fleet", instance="a:1", stream="orders", site="paris", role="primary", state="accepts_writes"}
        values: 1x5
      - series: etcd_syncer_site_info{job="fleet", instance="b:1", stream="orders", site="paris", role="primary", state="accepts_writes"}
        values: 1x5
      - series: etcd_syncer_site_info{job="fleet", instance="a:1", stream="orders", site="berlin", role="standby", state="has_checkpoint"}
        values: 1x5
      - series: etcd_syncer_site_info{job="fleet", instance="a:2", stream="users", site="paris", role="undecided", state="empty"}
        values: 1x5
      - series: etcd_syncer_site_info{job="fleet", instance="a:3", stream="billing", site="paris", role="undecided", state="accepts_writes"}
        values: 1x5
      - series: etcd_syncer_split_brain{job="fleet", instance="a:3", stream="billing"}
        values: 1x5
      - series: etcd_syncer_phase{job="fleet", instance="a:4", stream="reversed", phase="promoted"}
        values: 1x5
      - series: etcd_syncer_in_sync{job="fleet", instance="b:4", stream="reversed"}
        values: 1x5
    promql_expr_test:
      - expr: max by (stream) (Streams:A)
        eval_time: 5m
        exp_samples:
          - {labels: '{stream="billing"}', value: 13}
          - {labels: '{stream="users"}', value: 10}
          - {labels: '{stream="orders"}', value: 0}
          - {labels: '{stream="reversed"}', value: 0}
      - expr: max by (site, role, state) (Sites:A{stream="orders"})
        eval_time: 5m
        exp_samples:
          - {labels: '{site="paris", role="primary", state="accepts_writes"}', value: 2}
          - {labels: '{site="berlin", role="standby", state="has_checkpoint"}', value: 1}

  - name: a stream that is in sync is not green if it has another problem
    interval: 1m
    input_series:
      - series: etcd_syncer_in_sync{job="fleet", stream="archive"}
        values: 1x5
      - series: etcd_syncer_archive_history_lost{job="fleet", stream="archive"}
        values: 1x5
      - series: etcd_syncer_in_sync{job="fleet", stream="risk"}
        values: 1x5
      - series: etcd_syncer_failover_risk{job="fleet", stream="risk"}
        values: 1x5
      - series: etcd_syncer_in_sync{job="fleet", stream="voter"}
        values: 1x5
      - series: etcd_syncer_promoted_to_voter{job="fleet", stream="voter"}
        values: 1x5
      - series: etcd_syncer_in_sync{job="fleet", stream="unverifiable"}
        values: 1x5
      - series: etcd_syncer_old_primary_unverifiable{job="fleet", stream="unverifiable"}
        values: 1x5
    promql_expr_test:
      - expr: max by (stream) (Streams:A)
        eval_time: 5m
        exp_samples:
          - {labels: '{stream="archive"}', value: 5}
          - {labels: '{stream="risk"}', value: 1}
          - {labels: '{stream="voter"}', value: 9}
          - {labels: '{stream="unverifiable"}', value: 12}

  - name: only the link between the sites has failed
    interval: 1m
    input_series:
      - series: etcd_syncer_site_info{job="fleet", instance="p", site="paris", role="presumed", state="accepts_writes"}
        values: 1x5
      - series: etcd_syncer_site_info{job="fleet", instance="p", site="berlin", role="unknown", state="unreachable"}
        values: 1x5
      - series: etcd_syncer_state{job="fleet", instance="p", state="standby_unavailable"}
        values: 1x5
      - series: etcd_syncer_build_info{job="fleet", instance="b"}
        values: 1x5
      - series: etcd_syncer_stream_info{job="fleet", instance="b", standby_cluster_id="b"}
        values: 1x5
      - series: etcd_syncer_site_info{job="fleet", instance="b", site="paris", role="primary", state="unreachable"}
        values: 1x5
      - series: etcd_syncer_site_info{job="fleet", instance="b", site="berlin", role="standby", state="has_checkpoint"}
        values: 1x5
    promql_expr_test:
      - expr: max(Is_the_primary_down_:A)
        eval_time: 5m
        exp_samples:
          - {labels: '{}', value: 0}
      - expr: max(Could_I_fail_over_:A)
        eval_time: 5m
        exp_samples:
          - {labels: '{}', value: 2}

  - name: each instance reaches one site, and both sites accept writes
    interval: 1m
    input_series:
      - series: etcd_syncer_site_info{job="fleet", instance="p", site="paris", role="presumed", state="accepts_writes"}
        values: 1x5
      - series: etcd_syncer_site_info{job="fleet", instance="p", site="berlin", role="unknown", state="unreachable"}
        values: 1x5
      - series: etcd_syncer_site_info{job="fleet", instance="b", site="paris", role="replaced", state="unreachable"}
        values: 1x5
      - series: etcd_syncer_site_info{job="fleet", instance="b", site="berlin", role="primary", state="accepts_writes"}
        values: 1x5
    promql_expr_test:
      - expr: max(Are_clients_on_the_wrong_cluster_:A)
        eval_time: 5m
        exp_samples:
          - {labels: '{}', value: 3}
      - expr: max(Worst_state:A)
        eval_time: 5m
        exp_samples:
          - {labels: '{}', value: 13}
