# `make monitoring` runs these: one case in which an alert fires, and one in which it must not.
rule_files:
  - alerts.yaml
evaluation_interval: 1m

tests:
  - name: one replica proves it and the other waits, then nobody proves it
    interval: 1m
    input_series:
      - series: etcd_syncer_in_sync{job="orders", instance="a:2391"}
        values: 1x10 0x20
      - series: etcd_syncer_in_sync{job="orders", instance="b:2391"}
        values: 0x30
    alert_rule_test:
      - alertname: EtcdSyncerNotInSync
        eval_time: 10m
      - alertname: EtcdSyncerNotInSync
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: critical, job: orders}
            exp_annotations:
              summary: Losing the primary now would lose writes, as the standby is not proven to follow it.
              runbook: not-in-sync.md

  - name: after a promotion, clients stay behind and the old primary is thawed twice
    interval: 1m
    input_series:
      - series: etcd_syncer_in_sync{job="orders"}
        values: 0x60
      - series: etcd_syncer_phase{job="orders", phase="promoted"}
        values: 1x60
      - series: etcd_syncer_leases_left_behind{job="orders"}
        values: 3x5 0x54
      - series: etcd_syncer_old_primary_freezes_total{job="orders"}
        values: 0x10 1x49
      - series: etcd_syncer_split_brain{job="orders"}
        values: 0x40 1x19
    alert_rule_test:
      - alertname: EtcdSyncerNotInSync
        eval_time: 20m
      - alertname: EtcdSyncerClientsLeftBehind
        eval_time: 4m
        exp_alerts:
          - exp_labels: {severity: warning, job: orders}
            exp_annotations:
              summary: Clients still renew 3 leases on the old primary.
              runbook: clients-left-behind.md
      - alertname: EtcdSyncerClientsLeftBehind
        eval_time: 8m
      - alertname: EtcdSyncerSplitBrain
        eval_time: 8m
      - alertname: EtcdSyncerSplitBrain
        eval_time: 12m
        exp_alerts: &split-brain
          - exp_labels: {severity: critical, job: orders}
            exp_annotations:
              summary: The old primary accepts writes, or did so until it was frozen again.
              runbook: split-brain.md
      - alertname: EtcdSyncerSplitBrain
        eval_time: 35m
      - alertname: EtcdSyncerSplitBrain
        eval_time: 45m
        exp_alerts: *split-brain

  - name: it streams, then it has halted
    interval: 1m
    input_series:
      - series: etcd_syncer_phase{job="orders", phase="halted"}
        values: 0x10 1x10
      - series: etcd_syncer_phase{job="orders", phase="streaming"}
        values: 1x10 0x10
    alert_rule_test:
      - alertname: EtcdSyncerHalted
        eval_time: 10m
      - alertname: EtcdSyncerHalted
        eval_time: 15m
        exp_alerts:
          - exp_labels: {severity: critical, job: orders}
            exp_annotations:
              summary: The stream has halted, and nothing reaches the standby until a person acts.
              runbook: halted.md

  - name: a snapshot of half an hour is progress, and a primary at rest needs none
    interval: 1m
    input_series:
      - series: etcd_syncer_primary_committed_index{job="installs"}
        values: 1000+100x60
      - series: etcd_syncer_durable_index{job="installs"}
        values: 500x60
      - series: etcd_syncer_snapshot_received_bytes{job="installs"}
        values: 7000x60
      - series: etcd_syncer_snapshot_compared_keys{job="installs"}
        values: 0+50x30 1500x30
      - series: etcd_syncer_primary_committed_index{job="rests"}
        values: 1000x60
      - series: etcd_syncer_durable_index{job="rests"}
        values: 1000x60
      - series: etcd_syncer_snapshot_received_bytes{job="rests"}
        values: 0x60
      - series: etcd_syncer_snapshot_compared_keys{job="rests"}
        values: 0x60
    alert_rule_test:
      - alertname: EtcdSyncerNoProgress
        eval_time: 30m
      - alertname: EtcdSyncerNoProgress
        eval_time: 45m
        exp_alerts:
          - exp_labels: {severity: critical, job: installs}
            exp_annotations:
              summary: The primary goes on, and nothing has reached the standby for 10 minutes.
              runbook: no-progress.md

  - name: one replica is gone, then both
    interval: 1m
    input_series:
      - series: etcd_syncer_build_info{job="orders", instance="a:2391", version="0.1.0"}
        values: 1x30
      - series: etcd_syncer_build_info{job="orders", instance="b:2391", version="0.1.0"}
        values: 1x10 stale
    alert_rule_test:
      - alertname: EtcdSyncerAbsent
        eval_time: 20m
      - alertname: EtcdSyncerAbsent
        eval_time: 2d
        exp_alerts:
          - exp_labels: {severity: critical, job: orders}
            exp_annotations:
              summary: No etcd-syncer of this stream runs, or Prometheus does not reach it; the standby falls behind.
              runbook: absent.md

  - name: the log waits for the replica that writes, then it hardly does
    interval: 1m
    input_series:
      - series: etcd_syncer_log_headroom_entries{job="orders", instance="a:2391"}
        values: 5000x10 900x10
      - series: etcd_syncer_log_headroom_entries{job="orders", instance="b:2391"}
        values: NaN+0x20
    alert_rule_test:
      - alertname: EtcdSyncerHeadroomLow
        eval_time: 10m
      - alertname: EtcdSyncerHeadroomLow
        eval_time: 15m
        exp_alerts:
          - exp_labels: {severity: warning, job: orders}
            exp_annotations:
              summary: >-
                The standby is so far behind that the primary's log hardly reaches back to it: it will need a snapshot,
                and cannot be promoted while that is installed.
              runbook: headroom-low.md

  - name: a learner, then a voter
    interval: 1m
    input_series:
      - series: etcd_syncer_promoted_to_voter{job="orders"}
        values: 0x10 1x10
    alert_rule_test:
      - alertname: EtcdSyncerPromotedToVoter
        eval_time: 10m
      - alertname: EtcdSyncerPromotedToVoter
        eval_time: 12m
        exp_alerts:
          - exp_labels: {severity: critical, job: orders}
            exp_annotations:
              summary: The learner was made a voter. It never votes, so the primary can lose one member less until it is removed.
              runbook: promoted-to-voter.md

  - name: one certificate is good for 20 days, the other for 10
    interval: 1m
    input_series:
      - series: etcd_syncer_certificate_expiry_timestamp_seconds{job="orders", link="standby"}
        values: 1728000x60
      - series: etcd_syncer_certificate_expiry_timestamp_seconds{job="orders", link="peer"}
        values: 867600x60
    alert_rule_test:
      - alertname: EtcdSyncerCertificateExpires
        eval_time: 1h
        exp_alerts:
          - exp_labels: {severity: warning, job: orders, link: peer}
            exp_annotations:
              summary: Replication ends in 10d 0h 0m 0s, with a certificate of the peer link.
              runbook: certificate-expires.md

  - name: one member of the standby has room, the other hardly any
    interval: 1m
    input_series:
      - series: etcd_mvcc_db_total_size_in_bytes{job="etcd", instance="a:2379"}
        values: 1000x30
      - series: etcd_server_quota_backend_bytes{job="etcd", instance="a:2379"}
        values: 2000x30
      - series: etcd_mvcc_db_total_size_in_bytes{job="etcd", instance="b:2379"}
        values: 1800x30
      - series: etcd_server_quota_backend_bytes{job="etcd", instance="b:2379"}
        values: 2000x30
    alert_rule_test:
      - alertname: EtcdSyncerDatabaseNearlyFull
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: warning, job: etcd, instance: "b:2379"}
            exp_annotations:
              summary: This etcd takes no writes when its database is full, and 90% are used.
              runbook: database-nearly-full.md

  - name: all keys are right, then others had changed three
    interval: 1m
    input_series:
      - series: etcd_syncer_check_differing_keys{job="orders"}
        values: 0x10 3x10
    alert_rule_test:
      - alertname: EtcdSyncerStandbyChanged
        eval_time: 10m
      - alertname: EtcdSyncerStandbyChanged
        eval_time: 15m
        exp_alerts:
          - exp_labels: {severity: warning, job: orders}
            exp_annotations:
              summary: Somebody else writes to the standby, and had changed 3 keys by the last check.
              runbook: standby-changed.md

  - name: stray writes while an instance runs, and before the first scrape of another
    interval: 1m
    input_series:
      - series: etcd_syncer_stray_writes_total{job="orders"}
        values: 0x20 3x60
      - series: etcd_syncer_stray_writes_total{job="started"}
        values: _x50 2x30
    alert_rule_test:
      - alertname: EtcdSyncerStrayWrites
        eval_time: 20m
      - alertname: EtcdSyncerStrayWrites
        eval_time: 22m
        exp_alerts:
          - exp_labels: {severity: warning, job: orders}
            exp_annotations:
              summary: A client writes to the standby. Its writes are saved to a file and reverted.
              runbook: standby-changed.md
      - alertname: EtcdSyncerStrayWrites
        eval_time: 45m
      - alertname: EtcdSyncerStrayWrites
        eval_time: 52m
        exp_alerts:
          - exp_labels: {severity: warning, job: started}
            exp_annotations:
              summary: A client writes to the standby. Its writes are saved to a file and reverted.
              runbook: standby-changed.md
      - alertname: EtcdSyncerStrayWrites
        eval_time: 75m

  - name: a check is 4 hours old, another one is switched off
    interval: 1m
    input_series:
      - series: etcd_syncer_check_timestamp_seconds{job="orders"}
        values: 3600x480
      - series: etcd_syncer_check_interval_seconds{job="orders"}
        values: 3600x480
      - series: etcd_syncer_check_timestamp_seconds{job="unchecked"}
        values: 0x480
      - series: etcd_syncer_check_interval_seconds{job="unchecked"}
        values: 0x480
    alert_rule_test:
      - alertname: EtcdSyncerCheckOld
        eval_time: 5h
      - alertname: EtcdSyncerCheckOld
        eval_time: 7h
        exp_alerts:
          - exp_labels: {severity: warning, job: orders}
            exp_annotations:
              summary: The standby's keys were not checked for long, so nobody would see what others do to them.
              runbook: check-old.md

  - name: replicas apart and together, by pods and by addresses
    interval: 1m
    input_series:
      - series: etcd_syncer_build_info{namespace="apart", job="orders", pod="s-0", instance="10.0.0.1:2391"}
        values: 1x30
      - series: etcd_syncer_build_info{namespace="apart", job="orders", pod="s-1", instance="10.0.0.2:2391"}
        values: 1x30
      - series: kube_pod_info{namespace="apart", pod="s-0", node="n1"}
        values: 1x30
      - series: kube_pod_info{namespace="apart", pod="s-1", node="n2"}
        values: 1x30
      - series: etcd_syncer_build_info{namespace="together", job="orders", pod="s-0", instance="10.0.0.3:2391"}
        values: 1x30
      - series: etcd_syncer_build_info{namespace="together", job="orders", pod="s-1", instance="10.0.0.4:2391"}
        values: 1x30
      - series: kube_pod_info{namespace="together", pod="s-0", node="n1"}
        values: 1x30
      - series: kube_pod_info{namespace="together", pod="s-1", node="n1"}
        values: 1x30
      - series: etcd_syncer_build_info{job="orders", instance="db1:2391"}
        values: 1x30
      - series: etcd_syncer_build_info{job="orders", instance="db1:2491"}
        values: 1x30
    alert_rule_test:
      - alertname: EtcdSyncerReplicasTogether
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: warning, namespace: together, job: orders, node: n1}
            exp_annotations:
              summary: Losing n1 stops replication, as all replicas run there.
              runbook: replicas-together.md
          - exp_labels: {severity: warning, job: orders, node: db1}
            exp_annotations:
              summary: Losing db1 stops replication, as all replicas run there.
              runbook: replicas-together.md

  - name: ordered writes fall back for longer than an election
    interval: 1m
    input_series:
      - series: etcd_syncer_ordered_writes_fallback{job="election"}
        values: 0x17 1x3
      - series: etcd_syncer_ordered_writes_fallback{job="firewall"}
        values: 1x20
    alert_rule_test:
      - alertname: EtcdSyncerOrderedWritesFallback
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: warning, job: firewall}
            exp_annotations:
              summary: The standby's peer port is not used, so revisions are merged under load.
              runbook: ordered-writes-fallback.md

  - name: deletions from ZooKeeper are held back
    interval: 1m
    input_series:
      - series: etcd_syncer_zookeeper_holding{job="well"}
        values: 0x5
      - series: etcd_syncer_zookeeper_other_tree{job="well"}
        values: 0x5
      - series: etcd_syncer_zookeeper_holding{job="vanished"}
        values: 1x5
      - series: etcd_syncer_zookeeper_other_tree{job="vanished"}
        values: 0x5
      - series: etcd_syncer_zookeeper_holding{job="other"}
        values: 1x5
      - series: etcd_syncer_zookeeper_other_tree{job="other"}
        values: 1x5
    alert_rule_test:
      - alertname: EtcdSyncerDeletionsHeld
        eval_time: 1m
        exp_alerts:
          - exp_labels: {severity: critical, job: vanished}
            exp_annotations:
              summary: Most nodes have vanished from ZooKeeper. Their keys will be deleted unless they return in time.
              runbook: deletions-held.md
      - alertname: EtcdSyncerOtherZooKeeperTree
        eval_time: 1m
        exp_alerts:
          - exp_labels: {severity: critical, job: other}
            exp_annotations:
              summary: ZooKeeper was emptied or restored, or its name leads to another ensemble. No key is deleted.
              runbook: deletions-held.md
