# `make monitoring` runs these tests. Each alert has a case in which it fires and one in which it
# must not.
rule_files:
  - alerts.yaml
evaluation_interval: 1m
group_eval_order: [etcd-syncer-primary, etcd-syncer, etcd-syncer-history]

tests:
  - name: the active instance is in sync and the other is passive, then neither is in sync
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
              summary: Stream orders is not in sync. A failover now could lose writes.
              runbook: not-in-sync.md
              runbook_url: file:///usr/share/doc/etcd-syncer/deploy/runbooks/not-in-sync.md

  - name: after a promotion, clients stay behind and the old primary accepts writes twice
    interval: 1m
    input_series:
      - series: etcd_syncer_in_sync{job="orders"}
        values: 0x60
      - series: etcd_syncer_phase{job="orders", phase="promoted"}
        values: 1x60
      - series: etcd_syncer_leases_left_behind{job="orders"}
        values: 3x5 0x54
      - series: etcd_syncer_old_primary_rejected_writes{job="billing"}
        values: 3x5 0x54
      - series: etcd_syncer_old_primary_freezes_total{job="orders"}
        values: 0x10 1x49
      - series: etcd_syncer_split_brain{job="orders"}
        values: 0x40 1x19
      - series: etcd_syncer_old_primary_unverifiable{job="orders"}
        values: 0x20 1x5 0x33
      - series: etcd_syncer_guard_interrupted{job="orders"}
        values: 0x20 1x5 0x33
    alert_rule_test:
      - alertname: EtcdSyncerGuardInterrupted
        eval_time: 21m
      - alertname: EtcdSyncerGuardInterrupted
        eval_time: 25m
        exp_alerts:
          - exp_labels: {severity: warning, job: orders}
            exp_annotations:
              summary: The old primary of stream orders is not guarded.
              runbook: split-brain.md
              runbook_url: file:///usr/share/doc/etcd-syncer/deploy/runbooks/split-brain.md
      - alertname: EtcdSyncerOldPrimaryUnverifiable
        eval_time: 20m
      - alertname: EtcdSyncerOldPrimaryUnverifiable
        eval_time: 23m
        exp_alerts:
          - exp_labels: {severity: critical, job: orders}
            exp_annotations:
              summary: A server runs at the old primary of stream orders, and may accept writes.
              runbook: split-brain.md
              runbook_url: file:///usr/share/doc/etcd-syncer/deploy/runbooks/split-brain.md
      - alertname: EtcdSyncerNotInSync
        eval_time: 20m
      - alertname: EtcdSyncerClientsLeftBehind
        eval_time: 4m
        exp_alerts:
          - exp_labels: {severity: warning, job: orders}
            exp_annotations:
              summary: Clients use a cluster that is not the primary of stream orders.
              runbook: split-brain.md
              runbook_url: file:///usr/share/doc/etcd-syncer/deploy/runbooks/split-brain.md#clients-still-use-the-old-primary
          - exp_labels: {severity: warning, job: billing}
            exp_annotations:
              summary: Clients use a cluster that is not the primary of stream billing.
              runbook: split-brain.md
              runbook_url: file:///usr/share/doc/etcd-syncer/deploy/runbooks/split-brain.md#clients-still-use-the-old-primary
      - alertname: EtcdSyncerClientsLeftBehind
        eval_time: 8m
      - alertname: EtcdSyncerSplitBrain
        eval_time: 8m
      - alertname: EtcdSyncerSplitBrain
        eval_time: 12m
        exp_alerts: &split-brain
          - exp_labels: {severity: critical, job: orders}
            exp_annotations:
              summary: >-
                The old primary of stream orders accepts writes, or did until it was frozen again.
              runbook: split-brain.md
              runbook_url: file:///usr/share/doc/etcd-syncer/deploy/runbooks/split-brain.md
      - alertname: EtcdSyncerSplitBrain
        eval_time: 35m
      - alertname: EtcdSyncerSplitBrain
        eval_time: 45m
        exp_alerts: *split-brain

  - name: a new instance freezes the old primary before its first scrape
    interval: 1m
    input_series:
      - series: etcd_syncer_old_primary_freezes_total{job="orders"}
        values: _x20 1x30
    alert_rule_test:
      - alertname: EtcdSyncerSplitBrain
        eval_time: 22m
        exp_alerts: *split-brain
      - alertname: EtcdSyncerSplitBrain
        eval_time: 40m

  - name: replication runs, then halts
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
              summary: Stream orders has halted. Replication is stopped until an operator acts.
              runbook: not-in-sync.md
              runbook_url: file:///usr/share/doc/etcd-syncer/deploy/runbooks/not-in-sync.md#replication-has-halted

  - name: a snapshot of half an hour is progress, and an idle primary needs none
    interval: 1m
    input_series:
      - series: etcd_syncer_primary_committed_index{job="installs"}
        values: 1000+100x60
      - series: etcd_syncer_covered_index{job="installs"}
        values: 500x60
      - series: etcd_syncer_snapshot_received_bytes{job="installs"}
        values: 7000x60
      - series: etcd_syncer_snapshot_compared_keys{job="installs"}
        values: 0+50x30 1500x30
      - series: etcd_syncer_primary_committed_index{job="rests"}
        values: 1000x60
      - series: etcd_syncer_covered_index{job="rests"}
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
              summary: >-
                Stream installs is behind the primary and has made no progress for 10 minutes.
              runbook: not-in-sync.md
              runbook_url: file:///usr/share/doc/etcd-syncer/deploy/runbooks/not-in-sync.md

  - name: one instance is gone, then both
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
        eval_time: 45m
        exp_alerts:
          - exp_labels: {severity: critical, job: orders}
            exp_annotations:
              summary: Stream orders has no running instance that Prometheus can scrape.
              runbook: not-in-sync.md
              runbook_url: file:///usr/share/doc/etcd-syncer/deploy/runbooks/not-in-sync.md#no-instance-responds

  - name: the active instance has enough headroom, then too little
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
                Stream orders is close to the end of the primary's retained raft log and may need a
                snapshot. The standby may be inconsistent while a snapshot is being installed.
              runbook: not-in-sync.md
              runbook_url: file:///usr/share/doc/etcd-syncer/deploy/runbooks/not-in-sync.md#the-lag-is-growing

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
              summary: >-
                The learner of stream orders was promoted to a voter. It never votes, so the primary
                tolerates one failure fewer until it is removed.
              runbook: promoted-to-voter.md
              runbook_url: file:///usr/share/doc/etcd-syncer/deploy/runbooks/promoted-to-voter.md

  - name: one certificate is valid for 20 days, the other for 10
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
              summary: >-
                A certificate for the peer connection of stream orders expires in 10d 0h 0m 0s.
              runbook: failover-at-risk.md
              runbook_url: file:///usr/share/doc/etcd-syncer/deploy/runbooks/failover-at-risk.md#a-certificate-expires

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
              summary: >-
                The database of etcd member b:2379 is at 90% of its quota. etcd rejects writes when
                it is full.
              runbook: failover-at-risk.md
              runbook_url: file:///usr/share/doc/etcd-syncer/deploy/runbooks/failover-at-risk.md#a-database-is-nearly-full

  - name: all keys match, then a check finds three changed keys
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
              summary: >-
                The last check of stream orders found 3 keys that another client changed in the
                standby.
              runbook: split-brain.md
              runbook_url: file:///usr/share/doc/etcd-syncer/deploy/runbooks/split-brain.md#a-client-writes-to-the-standby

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
              summary: >-
                Another client writes to the standby of stream orders. The stray writes are saved to
                a file and reverted.
              runbook: split-brain.md
              runbook_url: file:///usr/share/doc/etcd-syncer/deploy/runbooks/split-brain.md#a-client-writes-to-the-standby
      - alertname: EtcdSyncerStrayWrites
        eval_time: 45m
      - alertname: EtcdSyncerStrayWrites
        eval_time: 52m
        exp_alerts:
          - exp_labels: {severity: warning, job: started}
            exp_annotations:
              summary: >-
                Another client writes to the standby of stream started. The stray writes are saved
                to a file and reverted.
              runbook: split-brain.md
              runbook_url: file:///usr/share/doc/etcd-syncer/deploy/runbooks/split-brain.md#a-client-writes-to-the-standby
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
              summary: >-
                The periodic check of stream orders is overdue, so changes to the standby may go
                undetected.
              runbook: failover-at-risk.md
              runbook_url: file:///usr/share/doc/etcd-syncer/deploy/runbooks/failover-at-risk.md#the-automatic-check-is-overdue

  - name: instances on separate and shared hosts, by pod and by address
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
              summary: The instances of stream orders share n1. Losing that host stops replication.
              runbook: failover-at-risk.md
              runbook_url: file:///usr/share/doc/etcd-syncer/deploy/runbooks/failover-at-risk.md#both-instances-share-a-host
          - exp_labels: {severity: warning, job: orders, node: db1}
            exp_annotations:
              summary: The instances of stream orders share db1. Losing that host stops replication.
              runbook: failover-at-risk.md
              runbook_url: file:///usr/share/doc/etcd-syncer/deploy/runbooks/failover-at-risk.md#both-instances-share-a-host

  - name: an archive stops, never starts, or cannot store a base
    interval: 1m
    input_series:
      - series: etcd_syncer_archive_enabled{job="none"}
        values: 0x20
      - series: etcd_syncer_archive_restorable_timestamp_seconds{job="none"}
        values: 0x20
      - series: etcd_syncer_archive_enabled{job="healthy"}
        values: 1x20
      - series: etcd_syncer_archive_restorable_timestamp_seconds{job="healthy"}
        values: 0+60x20
      - series: etcd_syncer_archive_enabled{job="stopped"}
        values: 1x20
      - series: etcd_syncer_archive_restorable_timestamp_seconds{job="stopped"}
        values: 0+60x5 300x14
      - series: etcd_syncer_archive_enabled{job="never"}
        values: 1x20
      - series: etcd_syncer_archive_restorable_timestamp_seconds{job="never"}
        values: 0x20
      - series: etcd_syncer_archive_enabled{job="failing"}
        values: 1x20
      - series: etcd_syncer_archive_restorable_timestamp_seconds{job="failing"}
        values: 0+60x20
      - series: etcd_syncer_archive_restorable_timestamp_seconds{job="healthy", instance="passive"}
        values: 0x20
      - series: etcd_syncer_archive_failing{job="failing"}
        values: 1x20
    alert_rule_test:
      - alertname: EtcdSyncerArchiveStale
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: critical, job: stopped}
            exp_annotations:
              summary: The archive of stream stopped is stale or failing.
              runbook: archive-stale.md
              runbook_url: file:///usr/share/doc/etcd-syncer/deploy/runbooks/archive-stale.md
          - exp_labels: {severity: critical, job: never}
            exp_annotations:
              summary: The archive of stream never is stale or failing.
              runbook: archive-stale.md
              runbook_url: file:///usr/share/doc/etcd-syncer/deploy/runbooks/archive-stale.md
          - exp_labels: {severity: critical, job: failing}
            exp_annotations:
              summary: The archive of stream failing is stale or failing.
              runbook: archive-stale.md
              runbook_url: file:///usr/share/doc/etcd-syncer/deploy/runbooks/archive-stale.md

  - name: an archive loses history, or needs attention
    interval: 1m
    input_series:
      - series: etcd_syncer_archive_history_lost{job="noticed"}
        values: 0x100 1x20
      - series: etcd_syncer_archive_oldest_restorable_timestamp_seconds{job="restarted"}
        values: 60x90 0x9 5000x20
      - series: etcd_syncer_archive_retention_seconds{job="restarted"}
        values: 604800x120
      - series: etcd_syncer_archive_oldest_restorable_timestamp_seconds{job="expiring"}
        values: 60x100 2000x20
      - series: etcd_syncer_archive_retention_seconds{job="expiring"}
        values: 3600x120
      - series: etcd_syncer_archive_oldest_restorable_timestamp_seconds{job="new"}
        values: 0x100 6000x20
      - series: etcd_syncer_archive_retention_seconds{job="new"}
        values: 604800x120
      - series: etcd_syncer_archive_oldest_restorable_timestamp_seconds{job="lengthened"}
        values: 60x90 1500x30
      - series: etcd_syncer_archive_retention_seconds{job="lengthened"}
        values: 3600x100 604800x20
      - series: etcd_syncer_archive_notices{job="shortened"}
        values: 1x120
      - series: etcd_syncer_archive_notices{job="retried"}
        values: 0x110 1x10
    alert_rule_test:
      - alertname: EtcdSyncerArchiveHistoryLost
        eval_time: 115m
        exp_alerts:
          - exp_labels: {severity: critical, job: noticed}
            exp_annotations:
              summary: The archive of stream noticed has lost a part of its history.
              runbook: archive-stale.md
              runbook_url: file:///usr/share/doc/etcd-syncer/deploy/runbooks/archive-stale.md
          - exp_labels: {severity: critical, job: restarted}
            exp_annotations:
              summary: The archive of stream restarted has lost a part of its history.
              runbook: archive-stale.md
              runbook_url: file:///usr/share/doc/etcd-syncer/deploy/runbooks/archive-stale.md
      - alertname: EtcdSyncerArchiveNeedsAttention
        eval_time: 115m
        exp_alerts:
          - exp_labels: {severity: warning, job: shortened}
            exp_annotations:
              summary: The status of stream shortened warns about its archive.
              runbook: archive-stale.md
              runbook_url: file:///usr/share/doc/etcd-syncer/deploy/runbooks/archive-stale.md

  - name: an archive has another history
    interval: 1m
    input_series:
      - series: etcd_syncer_archive_other_history{job="emptied"}
        values: 1x10
      - series: etcd_syncer_archive_other_history{job="healthy"}
        values: 0x10
    alert_rule_test:
      - alertname: EtcdSyncerArchiveOtherHistory
        eval_time: 10m
        exp_alerts:
          - exp_labels: {severity: warning, job: emptied}
            exp_annotations:
              summary: The primary of stream emptied does not continue its archive.
              runbook: archive-stale.md
              runbook_url: file:///usr/share/doc/etcd-syncer/deploy/runbooks/archive-stale.md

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
              summary: >-
                Stream firewall cannot use the standby's peer port, so revisions are merged under
                load.
              runbook: failover-at-risk.md
              runbook_url: file:///usr/share/doc/etcd-syncer/deploy/runbooks/failover-at-risk.md#ordered-writes-are-unavailable

  - name: one instance finds a failover at risk
    interval: 1m
    input_series:
      - series: etcd_syncer_failover_risk{job="blocked", instance="a", check="peer_port"}
        values: 1x10
      - series: etcd_syncer_failover_risk{job="blocked", instance="b", check="peer_port"}
        values: 0x10
      - series: etcd_syncer_failover_risk{job="blocked", instance="a", check="space"}
        values: 0x10
    alert_rule_test:
      - alertname: EtcdSyncerFailoverAtRisk
        eval_time: 4m
      - alertname: EtcdSyncerFailoverAtRisk
        eval_time: 6m
        exp_alerts:
          - exp_labels: {severity: warning, job: blocked, check: peer_port}
            exp_annotations:
              summary: >-
                A failover or recovery of stream blocked may not work: the check peer_port fails.
              runbook: failover-at-risk.md
              runbook_url: file:///usr/share/doc/etcd-syncer/deploy/runbooks/failover-at-risk.md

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
              summary: >-
                Most ZooKeeper nodes of stream vanished have disappeared. Their keys will be deleted
                unless the nodes return in time.
              runbook: not-in-sync.md
              runbook_url: file:///usr/share/doc/etcd-syncer/deploy/runbooks/not-in-sync.md#zookeepers-deletions-are-held-back
      - alertname: EtcdSyncerOtherZooKeeperTree
        eval_time: 1m
        exp_alerts:
          - exp_labels: {severity: critical, job: other}
            exp_annotations:
              summary: >-
                The ZooKeeper tree of stream other was emptied or restored, or belongs to another
                ensemble. No keys are deleted.
              runbook: not-in-sync.md
              runbook_url: file:///usr/share/doc/etcd-syncer/deploy/runbooks/not-in-sync.md#zookeepers-deletions-are-held-back

  # Several streams in one job.
  - name: one labelled stream of a job breaks, and all are named "default"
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
      - series: etcd_syncer_build_info{job="fleet", instance="a:2", stream="users"}
        values: 1x30
      - series: etcd_syncer_stream_info{job="fleet", instance="a:2", stream="users", exported_stream="default", standby_cluster_id="s2"}
        values: 1x30
      - series: etcd_syncer_in_sync{job="fleet", instance="a:2", stream="users"}
        values: 1x10 0x20
      - series: etcd_syncer_build_info{job="fleet", instance="a:3", stream="moved"}
        values: 1x30
      - series: etcd_syncer_stream_info{job="fleet", instance="a:3", stream="moved", exported_stream="default", standby_cluster_id="s3"}
        values: 1x30
      - series: etcd_syncer_in_sync{job="fleet", instance="a:3", stream="moved"}
        values: 0x30
      - series: etcd_syncer_phase{job="fleet", instance="a:3", stream="moved", phase="promoted"}
        values: 1x30
    alert_rule_test:
      - alertname: EtcdSyncerNotInSync
        eval_time: 10m
      - alertname: EtcdSyncerNotInSync
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: critical, job: fleet, stream: users}
            exp_annotations:
              summary: Stream users is not in sync. A failover now could lose writes.
              runbook: not-in-sync.md
              runbook_url: file:///usr/share/doc/etcd-syncer/deploy/runbooks/not-in-sync.md
      - alertname: EtcdSyncerStreamLabelMissing
        eval_time: 20m
      - alertname: EtcdSyncerReplicasTogether
        eval_time: 20m

  - name: one stream breaks and one disappears in a job without target labels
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
      - series: etcd_syncer_stream_info{job="fleet", instance="b:1", stream="orders"}
        values: 1x30
      - series: etcd_syncer_in_sync{job="fleet", instance="b:1"}
        values: 0x30
      - series: etcd_syncer_build_info{job="fleet", instance="c:1"}
        values: 1x30
      - series: etcd_syncer_stream_info{job="fleet", instance="c:1", stream="users", standby_cluster_id="s1"}
        values: 1x30
      - series: etcd_syncer_in_sync{job="fleet", instance="c:1"}
        values: 1x10 0x20
      - series: etcd_syncer_build_info{job="fleet", instance="d:1"}
        values: 1x10 stale
      - series: etcd_syncer_stream_info{job="fleet", instance="d:1", stream="search", standby_cluster_id="s1"}
        values: 1x10 stale
      - series: etcd_syncer_in_sync{job="fleet", instance="d:1"}
        values: 1x10 stale
    alert_rule_test:
      - alertname: EtcdSyncerNotInSync
        eval_time: 10m
      - alertname: EtcdSyncerAbsent
        eval_time: 10m
      - alertname: EtcdSyncerNotInSync
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: critical, job: fleet, stream: users}
            exp_annotations:
              summary: Stream users is not in sync. A failover now could lose writes.
              runbook: not-in-sync.md
              runbook_url: file:///usr/share/doc/etcd-syncer/deploy/runbooks/not-in-sync.md
      - alertname: EtcdSyncerAbsent
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: critical, job: fleet, stream: search}
            exp_annotations:
              summary: Stream search has no running instance that Prometheus can scrape.
              runbook: not-in-sync.md
              runbook_url: file:///usr/share/doc/etcd-syncer/deploy/runbooks/not-in-sync.md#no-instance-responds
      - alertname: EtcdSyncerStreamLabelMissing
        eval_time: 10m
        exp_alerts:
          - exp_labels: {severity: warning, job: fleet}
            exp_annotations:
              summary: >-
                Job fleet has several streams that no target label tells apart, so a healthy stream
                can hide a broken one. Give the targets of each stream a unique "stream" label.
              runbook: not-in-sync.md
              runbook_url: file:///usr/share/doc/etcd-syncer/deploy/runbooks/not-in-sync.md#no-instance-responds

  - name: a promoted stream does not hide a broken one in a job without target labels
    interval: 1m
    input_series:
      - series: etcd_syncer_build_info{job="fleet", instance="a:1"}
        values: 1x30
      - series: etcd_syncer_stream_info{job="fleet", instance="a:1", stream="moved", standby_cluster_id="s1"}
        values: 1x30
      - series: etcd_syncer_in_sync{job="fleet", instance="a:1"}
        values: 0x30
      - series: etcd_syncer_phase{job="fleet", instance="a:1", phase="promoted"}
        values: 1x30
      - series: etcd_syncer_build_info{job="fleet", instance="c:1"}
        values: 1x30
      - series: etcd_syncer_stream_info{job="fleet", instance="c:1", stream="users", standby_cluster_id="s1"}
        values: 1x30
      - series: etcd_syncer_in_sync{job="fleet", instance="c:1"}
        values: 0x30
    alert_rule_test:
      - alertname: EtcdSyncerNotInSync
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: critical, job: fleet, stream: users}
            exp_annotations:
              summary: Stream users is not in sync. A failover now could lose writes.
              runbook: not-in-sync.md
              runbook_url: file:///usr/share/doc/etcd-syncer/deploy/runbooks/not-in-sync.md

  - name: two standbys have a stream "default", without a label or under the same label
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
      - series: etcd_syncer_build_info{job="copied", instance="c:1", stream="x"}
        values: 1x30
      - series: etcd_syncer_stream_info{job="copied", instance="c:1", stream="x", exported_stream="default", standby_cluster_id="s1"}
        values: 1x30
      - series: etcd_syncer_in_sync{job="copied", instance="c:1", stream="x"}
        values: 1x30
      - series: etcd_syncer_build_info{job="copied", instance="d:1", stream="x"}
        values: 1x30
      - series: etcd_syncer_stream_info{job="copied", instance="d:1", stream="x", exported_stream="default", standby_cluster_id="s2"}
        values: 1x30
      - series: etcd_syncer_in_sync{job="copied", instance="d:1", stream="x"}
        values: 0x30
    alert_rule_test:
      - alertname: EtcdSyncerStreamLabelMissing
        eval_time: 10m
        exp_alerts:
          - exp_labels: {severity: warning, job: fleet, stream: default}
            exp_annotations:
              summary: >-
                Job fleet has several streams that no target label tells apart, so a healthy stream
                can hide a broken one. Give the targets of each stream a unique "stream" label.
              runbook: not-in-sync.md
              runbook_url: file:///usr/share/doc/etcd-syncer/deploy/runbooks/not-in-sync.md#no-instance-responds
          - exp_labels: {severity: warning, job: copied, stream: x}
            exp_annotations:
              summary: >-
                Job copied has several streams that no target label tells apart, so a healthy stream
                can hide a broken one. Give the targets of each stream a unique "stream" label.
              runbook: not-in-sync.md
              runbook_url: file:///usr/share/doc/etcd-syncer/deploy/runbooks/not-in-sync.md#no-instance-responds

  - name: one job for a stream needs no label, and each outage fires one alert
    interval: 1m
    input_series:
      - series: etcd_syncer_build_info{job="orders", instance="a:1"}
        values: 1x21 stale
      - series: etcd_syncer_stream_info{job="orders", instance="a:1", stream="default", standby_cluster_id="s1"}
        values: 1x21 stale
      - series: etcd_syncer_in_sync{job="orders", instance="a:1"}
        values: 1x10 0x10 stale
      - series: etcd_syncer_build_info{job="orders", instance="b:1"}
        values: 1x21 stale
      - series: etcd_syncer_stream_info{job="orders", instance="b:1", stream="default"}
        values: 1x21 stale
      - series: etcd_syncer_in_sync{job="orders", instance="b:1"}
        values: 0x21 stale
    alert_rule_test:
      - alertname: EtcdSyncerNotInSync
        eval_time: 10m
      - alertname: EtcdSyncerStreamLabelMissing
        eval_time: 10m
      - alertname: EtcdSyncerNotInSync
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: critical, job: orders}
            exp_annotations:
              summary: Stream orders is not in sync. A failover now could lose writes.
              runbook: not-in-sync.md
              runbook_url: file:///usr/share/doc/etcd-syncer/deploy/runbooks/not-in-sync.md
      - alertname: EtcdSyncerAbsent
        eval_time: 30m
        exp_alerts:
          - exp_labels: {severity: critical, job: orders}
            exp_annotations:
              summary: Stream orders has no running instance that Prometheus can scrape.
              runbook: not-in-sync.md
              runbook_url: file:///usr/share/doc/etcd-syncer/deploy/runbooks/not-in-sync.md#no-instance-responds

  - name: adding the target label does not make a stream absent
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
    alert_rule_test:
      - alertname: EtcdSyncerAbsent
        eval_time: 25m

  - name: expected streams run, never start, disappear or are retired; one is not declared
    interval: 1m
    input_series:
      - series: etcd_syncer:stream_expected{job="fleet", stream="orders"}
        values: 1x30
      - series: etcd_syncer:stream_expected{job="fleet", stream="new"}
        values: 1x30
      - series: etcd_syncer:stream_expected{job="fleet", stream="lost"}
        values: 1x30
      - series: etcd_syncer:stream_expected{job="fleet", stream="retired"}
        values: 1x10 stale
      - series: etcd_syncer_build_info{job="fleet", instance="a:1", stream="orders"}
        values: 1x30
      - series: etcd_syncer_stream_info{job="fleet", instance="a:1", stream="orders", exported_stream="default", standby_cluster_id="s1"}
        values: 1x30
      - series: etcd_syncer_in_sync{job="fleet", instance="a:1", stream="orders"}
        values: 1x30
      - series: etcd_syncer_build_info{job="fleet", instance="lost:1", stream="lost"}
        values: 1x10 stale
      - series: etcd_syncer_stream_info{job="fleet", instance="lost:1", stream="lost", exported_stream="default", standby_cluster_id="s1"}
        values: 1x10 stale
      - series: etcd_syncer_in_sync{job="fleet", instance="lost:1", stream="lost"}
        values: 1x10 stale
      - series: etcd_syncer_build_info{job="fleet", instance="retired:1", stream="retired"}
        values: 1x10 stale
      - series: etcd_syncer_stream_info{job="fleet", instance="retired:1", stream="retired", exported_stream="default", standby_cluster_id="s1"}
        values: 1x10 stale
      - series: etcd_syncer_in_sync{job="fleet", instance="retired:1", stream="retired"}
        values: 1x10 stale
      - series: etcd_syncer_build_info{job="fleet", instance="undeclared:1", stream="undeclared"}
        values: 1x10 stale
      - series: etcd_syncer_stream_info{job="fleet", instance="undeclared:1", stream="undeclared", exported_stream="default", standby_cluster_id="s1"}
        values: 1x10 stale
      - series: etcd_syncer_in_sync{job="fleet", instance="undeclared:1", stream="undeclared"}
        values: 1x10 stale
    alert_rule_test:
      - alertname: EtcdSyncerExpectedStreamAbsent
        eval_time: 4m
      - alertname: EtcdSyncerExpectedStreamAbsent
        eval_time: 10m
        exp_alerts:
          - exp_labels: {severity: critical, job: fleet, stream: new}
            exp_annotations:
              summary: >-
                Stream new is expected, but never started or has no instance that Prometheus can
                scrape.
              runbook: not-in-sync.md
              runbook_url: file:///usr/share/doc/etcd-syncer/deploy/runbooks/not-in-sync.md#no-instance-responds
      - alertname: EtcdSyncerExpectedStreamAbsent
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: critical, job: fleet, stream: new}
            exp_annotations:
              summary: >-
                Stream new is expected, but never started or has no instance that Prometheus can
                scrape.
              runbook: not-in-sync.md
              runbook_url: file:///usr/share/doc/etcd-syncer/deploy/runbooks/not-in-sync.md#no-instance-responds
          - exp_labels: {severity: critical, job: fleet, stream: lost}
            exp_annotations:
              summary: >-
                Stream lost is expected, but never started or has no instance that Prometheus can
                scrape.
              runbook: not-in-sync.md
              runbook_url: file:///usr/share/doc/etcd-syncer/deploy/runbooks/not-in-sync.md#no-instance-responds
      - alertname: EtcdSyncerAbsent
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: critical, job: fleet, stream: undeclared}
            exp_annotations:
              summary: Stream undeclared has no running instance that Prometheus can scrape.
              runbook: not-in-sync.md
              runbook_url: file:///usr/share/doc/etcd-syncer/deploy/runbooks/not-in-sync.md#no-instance-responds

  - name: an expected stream is matched by its own name or by its job without a target label
    interval: 1m
    input_series:
      - series: etcd_syncer:stream_expected{job="fleet", stream="orders"}
        values: 1x30
      - series: etcd_syncer:stream_expected{job="fleet"}
        values: 1x30
      - series: etcd_syncer:stream_expected{job="new"}
        values: 1x30
      - series: etcd_syncer_build_info{job="fleet", instance="a:1"}
        values: 1x30
      - series: etcd_syncer_stream_info{job="fleet", instance="a:1", stream="orders", standby_cluster_id="s1"}
        values: 1x30
      - series: etcd_syncer_in_sync{job="fleet", instance="a:1"}
        values: 1x30
    alert_rule_test:
      - alertname: EtcdSyncerExpectedStreamAbsent
        eval_time: 10m
        exp_alerts:
          - exp_labels: {severity: critical, job: new}
            exp_annotations:
              summary: >-
                Stream new is expected, but never started or has no instance that Prometheus can
                scrape.
              runbook: not-in-sync.md
              runbook_url: file:///usr/share/doc/etcd-syncer/deploy/runbooks/not-in-sync.md#no-instance-responds

  - name: a busy stream hides neither a stalled one nor its overdue check
    interval: 1m
    input_series:
      - series: etcd_syncer_primary_committed_index{job="fleet", stream="busy"}
        values: 9000+9x400
      - series: etcd_syncer_covered_index{job="fleet", stream="busy"}
        values: 9000+9x400
      - series: etcd_syncer_snapshot_received_bytes{job="fleet", stream="busy"}
        values: 0x400
      - series: etcd_syncer_snapshot_compared_keys{job="fleet", stream="busy"}
        values: 0x400
      - series: etcd_syncer_check_timestamp_seconds{job="fleet", stream="busy"}
        values: 0+60x400
      - series: etcd_syncer_check_interval_seconds{job="fleet", stream="busy"}
        values: 3600x400
      - series: etcd_syncer_primary_committed_index{job="fleet", stream="stalled"}
        values: 100+9x400
      - series: etcd_syncer_covered_index{job="fleet", stream="stalled"}
        values: 50x400
      - series: etcd_syncer_snapshot_received_bytes{job="fleet", stream="stalled"}
        values: 0x400
      - series: etcd_syncer_snapshot_compared_keys{job="fleet", stream="stalled"}
        values: 0x400
      - series: etcd_syncer_check_timestamp_seconds{job="fleet", stream="stalled"}
        values: 0x400
      - series: etcd_syncer_check_interval_seconds{job="fleet", stream="stalled"}
        values: 3600x400
      - series: etcd_syncer_log_headroom_entries{job="fleet", stream="busy"}
        values: 5000x30
      - series: etcd_syncer_log_headroom_entries{job="fleet", stream="stalled"}
        values: 900x30
    alert_rule_test:
      - alertname: EtcdSyncerNoProgress
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: critical, job: fleet, stream: stalled}
            exp_annotations:
              summary: Stream stalled is behind the primary and has made no progress for 10 minutes.
              runbook: not-in-sync.md
              runbook_url: file:///usr/share/doc/etcd-syncer/deploy/runbooks/not-in-sync.md
      - alertname: EtcdSyncerHeadroomLow
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: warning, job: fleet, stream: stalled}
            exp_annotations:
              summary: >-
                Stream stalled is close to the end of the primary's retained raft log and may need a
                snapshot. The standby may be inconsistent while a snapshot is being installed.
              runbook: not-in-sync.md
              runbook_url: file:///usr/share/doc/etcd-syncer/deploy/runbooks/not-in-sync.md#the-lag-is-growing
      - alertname: EtcdSyncerCheckOld
        eval_time: 6h
        exp_alerts:
          - exp_labels: {severity: warning, job: fleet, stream: stalled}
            exp_annotations:
              summary: >-
                The periodic check of stream stalled is overdue, so changes to the standby may go
                undetected.
              runbook: failover-at-risk.md
              runbook_url: file:///usr/share/doc/etcd-syncer/deploy/runbooks/failover-at-risk.md#the-automatic-check-is-overdue

  - name: a site rejoins late, and its first rejoin is interrupted
    interval: 1m
    input_series:
      - series: etcd_syncer_in_sync{job="fleet", instance="a:1", stream="orders"}
        values: 1x4 0x34 1x10
      - series: etcd_syncer_phase{job="fleet", instance="a:1", stream="orders", phase="promoted"}
        values: 0x4 1x19 0x25
      - series: etcd_syncer_state{job="fleet", instance="a:1", stream="orders", state="promoted"}
        values: 0x4 1x34 0x10
      - series: etcd_syncer_in_sync{job="fleet", instance="a:2", stream="users"}
        values: 1x50
    alert_rule_test:
      - alertname: EtcdSyncerNoStandby
        eval_time: 19m
      - alertname: EtcdSyncerNoStandby
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: critical, job: fleet, stream: orders}
            exp_annotations:
              summary: The new primary of stream orders has no standby.
              runbook: rejoin.md
              runbook_url: file:///usr/share/doc/etcd-syncer/deploy/runbooks/rejoin.md
      - alertname: EtcdSyncerNoStandby
        eval_time: 35m
        exp_alerts:
          - exp_labels: {severity: critical, job: fleet, stream: orders}
            exp_annotations:
              summary: The new primary of stream orders has no standby.
              runbook: rejoin.md
              runbook_url: file:///usr/share/doc/etcd-syncer/deploy/runbooks/rejoin.md
      - alertname: EtcdSyncerNoStandby
        eval_time: 40m

  - name: a flat file's instance stays promoted, and the reverse replication dies
    interval: 1m
    input_series:
      - series: etcd_syncer_in_sync{job="orders", instance="a:1"}
        values: 0x50
      - series: etcd_syncer_phase{job="orders", instance="a:1", phase="promoted"}
        values: 1x50
      - series: etcd_syncer_stream_info{job="orders", instance="a:1", stream="default"}
        values: 1x50
      - series: etcd_syncer_in_sync{job="orders", instance="a:2"}
        values: 1x20 stale
      - series: etcd_syncer_stream_info{job="orders", instance="a:2", stream="default"}
        values: 1x20 stale
    alert_rule_test:
      - alertname: EtcdSyncerNoStandby
        eval_time: 20m
      - alertname: EtcdSyncerNoStandby
        eval_time: 40m
        exp_alerts:
          - exp_labels: {severity: critical, job: orders}
            exp_annotations:
              summary: The new primary of stream orders has no standby.
              runbook: rejoin.md
              runbook_url: file:///usr/share/doc/etcd-syncer/deploy/runbooks/rejoin.md

  - name: a healthy stream does not hide a missing standby in a job without target labels
    interval: 1m
    input_series:
      - series: etcd_syncer_in_sync{job="fleet", instance="a:1"}
        values: 0x50
      - series: etcd_syncer_phase{job="fleet", instance="a:1", phase="promoted"}
        values: 1x50
      - series: etcd_syncer_stream_info{job="fleet", instance="a:1", stream="orders"}
        values: 1x50
      - series: etcd_syncer_in_sync{job="fleet", instance="a:2"}
        values: 1x20 0x29
      - series: etcd_syncer_stream_info{job="fleet", instance="a:2", stream="orders"}
        values: 1x50
      - series: etcd_syncer_in_sync{job="fleet", instance="a:3"}
        values: 1x50
      - series: etcd_syncer_stream_info{job="fleet", instance="a:3", stream="users"}
        values: 1x50
      - series: etcd_syncer_in_sync{job="fleet", instance="a:4"}
        values: 0x50
      - series: etcd_syncer_state{job="fleet", instance="a:4", state="promoted"}
        values: 0x20 1x29
      - series: etcd_syncer_stream_info{job="fleet", instance="a:4", stream="billing"}
        values: 1x50
    alert_rule_test:
      - alertname: EtcdSyncerNoStandby
        eval_time: 20m
      - alertname: EtcdSyncerNoStandby
        eval_time: 40m
        exp_alerts:
          - exp_labels: {severity: critical, job: fleet, stream: orders}
            exp_annotations:
              summary: The new primary of stream orders has no standby.
              runbook: rejoin.md
              runbook_url: file:///usr/share/doc/etcd-syncer/deploy/runbooks/rejoin.md
          - exp_labels: {severity: critical, job: fleet, stream: billing}
            exp_annotations:
              summary: The new primary of stream billing has no standby.
              runbook: rejoin.md
              runbook_url: file:///usr/share/doc/etcd-syncer/deploy/runbooks/rejoin.md

  - name: one instance reaches neither site, and the other finds the primary emptied
    interval: 1m
    input_series:
      - series: etcd_syncer_site_info{job="fleet", instance="a:1", stream="orders", site="paris", role="undecided", state="unreachable"}
        values: 1x30
      - series: etcd_syncer_site_info{job="fleet", instance="a:1", stream="orders", site="berlin", role="undecided", state="access_denied"}
        values: 1x30
      - series: etcd_syncer_site_info{job="fleet", instance="b:1", stream="orders", site="paris", role="primary", state="accepts_writes"}
        values: 1x9 stale
      - series: etcd_syncer_site_info{job="fleet", instance="b:1", stream="orders", site="paris", role="undecided", state="empty"}
        values: _x10 1x9 stale
      - series: etcd_syncer_site_info{job="fleet", instance="b:1", stream="orders", site="berlin", role="undecided", state="has_checkpoint"}
        values: _x10 1x9 stale
    alert_rule_test:
      - alertname: EtcdSyncerRolesUndecided
        eval_time: 11m
      - alertname: EtcdSyncerRolesUndecided
        eval_time: 12m
        exp_alerts:
          - exp_labels: {severity: critical, job: fleet, stream: orders}
            exp_annotations:
              summary: The records of stream orders do not show which site is the primary.
              runbook: roles-undecided.md
              runbook_url: file:///usr/share/doc/etcd-syncer/deploy/runbooks/roles-undecided.md
      - alertname: EtcdSyncerRolesUndecided
        eval_time: 20m

  - name: a site is unreachable, and then rejects one instance's login while its role changes
    interval: 1m
    input_series:
      - series: etcd_syncer_site_info{job="fleet", instance="a:1", stream="orders", site="paris", role="primary", state="accepts_writes"}
        values: 1x30
      - series: etcd_syncer_site_info{job="fleet", instance="b:1", stream="orders", site="paris", role="primary", state="unreachable"}
        values: 1x9 stale
      - series: etcd_syncer_site_info{job="fleet", instance="b:1", stream="orders", site="paris", role="primary", state="access_denied"}
        values: _x10 1x2 stale
      - series: etcd_syncer_site_info{job="fleet", instance="b:1", stream="orders", site="paris", role="replaced", state="access_denied"}
        values: _x13 1x10
    alert_rule_test:
      - alertname: EtcdSyncerSiteAccessDenied
        eval_time: 14m
      - alertname: EtcdSyncerSiteAccessDenied
        eval_time: 15m
        exp_alerts:
          - exp_labels: {severity: warning, job: fleet, stream: orders, site: paris}
            exp_annotations:
              summary: Site paris rejects the login or the connection of stream orders.
              runbook: failover-at-risk.md
              runbook_url: file:///usr/share/doc/etcd-syncer/deploy/runbooks/failover-at-risk.md

  - name: a primary is down, unless another instance reaches it or the source is ZooKeeper
    interval: 1m
    input_series:
      - series: etcd_syncer_state{job="lost", state="primary_unreachable"}
        values: 1x30
      - series: etcd_syncer_state{job="quorum", state="primary_without_quorum"}
        values: 1x30
      - series: etcd_syncer_site_info{job="promoted", site="berlin", role="primary", state="unreachable"}
        values: 1x30
      - series: etcd_syncer_site_info{job="both", instance="a", site="paris", role="unknown", state="unreachable"}
        values: 1x30
      - series: etcd_syncer_site_info{job="both", instance="a", site="berlin", role="unknown", state="unreachable"}
        values: 1x30
      - series: etcd_syncer_state{job="cut-off", instance="a", state="primary_unreachable"}
        values: 1x30
      - series: etcd_syncer_site_info{job="cut-off", instance="b", site="paris", role="primary", state="accepts_writes"}
        values: 1x30
      - series: etcd_syncer_site_info{job="standby", instance="a", site="berlin", role="unknown", state="unreachable"}
        values: 1x30
      - series: etcd_syncer_site_info{job="standby", instance="b", site="berlin", role="unknown", state="unreachable"}
        values: 1x30
      - series: etcd_syncer_state{job="zk", state="primary_unreachable"}
        values: 1x30
      - series: etcd_syncer_source_info{job="zk", source="zookeeper"}
        values: 1x30
    alert_rule_test:
      - alertname: EtcdSyncerPrimaryDown
        eval_time: 0m
      - alertname: EtcdSyncerPrimaryDown
        eval_time: 1m
        exp_alerts:
          - exp_labels: {severity: critical, job: lost}
            exp_annotations:
              summary: >-
                The primary of stream lost is unreachable or has no quorum. If it is lost, fail over
                to the standby, or restore from the archive.
              runbook: promote.md
              runbook_url: file:///usr/share/doc/etcd-syncer/deploy/runbooks/promote.md
          - exp_labels: {severity: critical, job: quorum}
            exp_annotations:
              summary: >-
                The primary of stream quorum is unreachable or has no quorum. If it is lost, fail over
                to the standby, or restore from the archive.
              runbook: promote.md
              runbook_url: file:///usr/share/doc/etcd-syncer/deploy/runbooks/promote.md
          - exp_labels: {severity: critical, job: promoted}
            exp_annotations:
              summary: >-
                The primary of stream promoted is unreachable or has no quorum. If it is lost, fail over
                to the standby, or restore from the archive.
              runbook: promote.md
              runbook_url: file:///usr/share/doc/etcd-syncer/deploy/runbooks/promote.md
          - exp_labels: {severity: critical, job: both}
            exp_annotations:
              summary: >-
                The primary of stream both is unreachable or has no quorum. If it is lost, fail over
                to the standby, or restore from the archive.
              runbook: promote.md
              runbook_url: file:///usr/share/doc/etcd-syncer/deploy/runbooks/promote.md

  - name: each incident has one critical alert
    interval: 1m
    input_series:
      - series: etcd_syncer_in_sync{job="down"}
        values: 0x30
      - series: etcd_syncer_primary_committed_index{job="down"}
        values: 9x30
      - series: etcd_syncer_covered_index{job="down"}
        values: 5x30
      - series: etcd_syncer_snapshot_received_bytes{job="down"}
        values: 0x30
      - series: etcd_syncer_snapshot_compared_keys{job="down"}
        values: 0x30
      - series: etcd_syncer_in_sync{job="halted"}
        values: 0x30
      - series: etcd_syncer_primary_committed_index{job="halted"}
        values: 9x30
      - series: etcd_syncer_covered_index{job="halted"}
        values: 5x30
      - series: etcd_syncer_snapshot_received_bytes{job="halted"}
        values: 0x30
      - series: etcd_syncer_snapshot_compared_keys{job="halted"}
        values: 0x30
      - series: etcd_syncer_in_sync{job="stalled"}
        values: 1x5 0x24
      - series: etcd_syncer_primary_committed_index{job="stalled"}
        values: 5x5 9x24
      - series: etcd_syncer_covered_index{job="stalled"}
        values: 0+1x5 5x24
      - series: etcd_syncer_snapshot_received_bytes{job="stalled"}
        values: 0x30
      - series: etcd_syncer_snapshot_compared_keys{job="stalled"}
        values: 0x30
      - series: etcd_syncer_state{job="down", state="primary_unreachable"}
        values: 1x30
      - series: etcd_syncer_archive_enabled{job="down"}
        values: 1x30
      - series: etcd_syncer_archive_failing{job="down"}
        values: 1x30
      - series: etcd_syncer_phase{job="halted", phase="halted"}
        values: 1x30
      - series: etcd_syncer_in_sync{job="backup"}
        values: 0x30
      - series: etcd_syncer_state{job="backup", state="archive_failing"}
        values: 1x30
      - series: etcd_syncer_archive_enabled{job="backup"}
        values: 1x30
      - series: etcd_syncer_archive_failing{job="backup"}
        values: 1x30
      - series: etcd_syncer_in_sync{job="split"}
        values: 0x30
      - series: etcd_syncer_phase{job="split", phase="promoted"}
        values: 1x30
      - series: etcd_syncer_split_brain{job="split"}
        values: 1x30
    promql_expr_test:
      - expr: count by (job, alertname) (present_over_time(ALERTS{alertstate="firing", severity="critical"}[30m]))
        eval_time: 30m
        exp_samples:
          - {labels: '{job="down", alertname="EtcdSyncerPrimaryDown"}', value: 1}
          - {labels: '{job="halted", alertname="EtcdSyncerHalted"}', value: 1}
          - {labels: '{job="stalled", alertname="EtcdSyncerNotInSync"}', value: 1}
          - {labels: '{job="backup", alertname="EtcdSyncerArchiveStale"}', value: 1}
          - {labels: '{job="split", alertname="EtcdSyncerSplitBrain"}', value: 1}

  - name: instances that each reach one site page once
    interval: 1m
    input_series:
      - series: etcd_syncer_site_info{job="link", instance="p", site="paris", role="presumed", state="accepts_writes"}
        values: 1x40
      - series: etcd_syncer_site_info{job="link", instance="p", site="berlin", role="unknown", state="unreachable"}
        values: 1x40
      - series: etcd_syncer_site_info{job="link", instance="b", site="paris", role="primary", state="unreachable"}
        values: 1x40
      - series: etcd_syncer_site_info{job="link", instance="b", site="berlin", role="standby", state="has_checkpoint"}
        values: 1x40
      - series: etcd_syncer_in_sync{job="link"}
        values: 0x40
      - series: etcd_syncer_archive_enabled{job="link"}
        values: 1x40
      - series: etcd_syncer_archive_failing{job="link", instance="b"}
        values: 1x40
      - series: etcd_syncer_site_info{job="after-a-move", instance="b", site="berlin", role="primary", state="accepts_writes"}
        values: 1x40
      - series: etcd_syncer_site_info{job="after-a-move", instance="b", site="paris", role="replaced", state="unreachable"}
        values: 1x40
      - series: etcd_syncer_site_info{job="after-a-move", instance="p", site="paris", role="undecided", state="frozen"}
        values: 1x40
      - series: etcd_syncer_site_info{job="after-a-move", instance="p", site="berlin", role="undecided", state="unreachable"}
        values: 1x40
      - series: etcd_syncer_phase{job="after-a-move", phase="promoted"}
        values: 1x40
      - series: etcd_syncer_site_info{job="two-writable", instance="p", site="paris", role="presumed", state="accepts_writes"}
        values: 1x40
      - series: etcd_syncer_site_info{job="two-writable", instance="p", site="berlin", role="unknown", state="unreachable"}
        values: 1x40
      - series: etcd_syncer_site_info{job="two-writable", instance="b", site="berlin", role="primary", state="accepts_writes"}
        values: 1x40
      - series: etcd_syncer_site_info{job="two-writable", instance="b", site="paris", role="replaced", state="unreachable"}
        values: 1x40
      - series: etcd_syncer_in_sync{job="two-writable"}
        values: 0x40
      # One instance was scraped before a switchover, and the other after it.
      - series: etcd_syncer_site_info{job="switchover", instance="p", site="paris", role="primary", state="accepts_writes"}
        values: 1x40
      - series: etcd_syncer_site_info{job="switchover", instance="p", site="berlin", role="standby", state="has_checkpoint"}
        values: 1x40
      - series: etcd_syncer_site_info{job="switchover", instance="b", site="berlin", role="primary", state="accepts_writes"}
        values: 1x40
      - series: etcd_syncer_site_info{job="switchover", instance="b", site="paris", role="replaced", state="frozen"}
        values: 1x40
    promql_expr_test:
      - expr: count by (job, alertname) (present_over_time(ALERTS{alertstate="firing"}[30m]))
        eval_time: 30m
        exp_samples:
          - {labels: '{job="link", alertname="EtcdSyncerLinkDown"}', value: 1}
          - {labels: '{job="after-a-move", alertname="EtcdSyncerLinkDown"}', value: 1}
          - {labels: '{job="two-writable", alertname="EtcdSyncerSplitBrain"}', value: 1}
    alert_rule_test:
      - eval_time: 1m
        alertname: EtcdSyncerLinkDown

  - name: a rejoin ends the alert about an old primary that was frozen again
    interval: 1m
    input_series:
      - series: etcd_syncer_old_primary_freezes_total{job="orders"}
        values: 0 1 1 0x10
      - series: etcd_syncer_site_info{job="orders", instance="b", site="paris", role="standby", state="has_checkpoint"}
        values: _x3 1x10
      - series: etcd_syncer_in_sync{job="orders"}
        values: 0x40
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 2m
        exp_samples:
          - {labels: '{alertname="EtcdSyncerSplitBrain"}', value: 1}
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 9m
        exp_samples:
          - {labels: '{alertname="EtcdSyncerNotInSync"}', value: 1}

  - name: a move soon after that rejoin does not raise the alert again
    interval: 1m
    input_series:
      - series: etcd_syncer_old_primary_freezes_total{job="orders"}
        values: 0 1 1 0x10
      - series: etcd_syncer_in_sync{job="orders"}
        values: 0 0 0 1 1 0x8
    alert_rule_test:
      - eval_time: 7m
        alertname: EtcdSyncerSplitBrain

  - name: a site whose routers have no server pages, and a router's certificate warns
    interval: 1m
    input_series:
      - series: etcd_route_servers{job="one-site", instance="a", site="paris"}
        values: 3x9
      - series: etcd_route_servers{job="one-site", instance="b", site="berlin"}
        values: 0x9
      - series: etcd_route_servers{job="one-site", instance="c", site="berlin"}
        values: 3 stale
      - series: up{job="one-site", instance="c", site="berlin"}
        values: 1 0x9
      - series: etcd_route_servers{job="one-router", instance="a", site="paris"}
        values: 3x9
      - series: etcd_route_servers{job="one-router", instance="b", site="paris"}
        values: 0x9
      - series: etcd_route_servers{job="unlabelled", instance="a"}
        values: 3x9
      - series: etcd_route_servers{job="unlabelled", instance="b"}
        values: 3 stale
      - series: up{job="unlabelled", instance="b"}
        values: 1 0x9
      - series: etcd_route_servers{job="lost-site", instance="a", site="paris"}
        values: 3 stale
      - series: up{job="lost-site", instance="a", site="paris"}
        values: 1 0x9
      - series: etcd_syncer_site_info{job="lost-site", instance="s", site="paris", role="replaced", state="unreachable"}
        values: 1x9
      - series: etcd_route_servers{job="lost-primary", instance="b", site="berlin"}
        values: 0x9
      - series: etcd_syncer_state{job="lost-primary", state="primary_unreachable"}
        values: 1x9
      - series: etcd_route_certificate_expiry_timestamp_seconds{job="expiring", instance="a"}
        values: 86880x9
      - series: etcd_route_certificate_expiry_timestamp_seconds{job="valid", instance="a"}
        values: 2000000x9
      - series: etcd_route_certificate_expiry_timestamp_seconds{job="no-tls", instance="a"}
        values: 0x9
    alert_rule_test:
      - eval_time: 2m
        alertname: EtcdSyncerSiteWithoutRoute
      - eval_time: 8m
        alertname: EtcdSyncerRouterCertificateExpires
        exp_alerts:
          - exp_labels: {severity: warning, job: expiring, instance: a}
            exp_annotations:
              summary: The certificate of the router at a expires in 1d 0h 0m 0s.
              runbook: failover-at-risk.md
              runbook_url: file:///usr/share/doc/etcd-syncer/deploy/runbooks/failover-at-risk.md#a-certificate-expires
    promql_expr_test:
      - expr: count by (job, site) (ALERTS{alertstate="firing", alertname="EtcdSyncerSiteWithoutRoute"})
        eval_time: 8m
        exp_samples:
          - {labels: '{job="one-site", site="berlin"}', value: 1}
          - {labels: '{job="unlabelled", site="b"}', value: 1}

  - name: a detached learner warns, and pages only if it is forgotten
    interval: 1m
    input_series:
      - series: etcd_syncer_in_sync{job="orders"}
        values: 1 0x40
      - series: etcd_syncer_state{job="orders", state="detached"}
        values: 0 1x40
    alert_rule_test:
      - eval_time: 4m
        alertname: EtcdSyncerDetached
    promql_expr_test:
      - expr: count by (alertname) (ALERTS)
        eval_time: 29m
        exp_samples:
          - {labels: '{alertname="EtcdSyncerDetached"}', value: 1}
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 37m
        exp_samples:
          - {labels: '{alertname="EtcdSyncerDetached"}', value: 1}
          - {labels: '{alertname="EtcdSyncerNotInSync"}', value: 1}

  - name: the route of the applications, and its router
    interval: 1m
    input_series:
      - series: etcd_syncer_application_endpoint_info{job="wrong", instance="a", leads_to="wrong_cluster"}
        values: 1x9
      - series: etcd_syncer_application_endpoint_info{job="down", instance="a", leads_to="nowhere"}
        values: 1x9
      - series: etcd_syncer_application_endpoint_info{job="cut-off", instance="a", leads_to="nowhere"}
        values: 1x9
      - series: etcd_syncer_application_endpoint_info{job="cut-off", instance="b", leads_to="primary"}
        values: 1x9
      - series: etcd_route_check{job="blind", check="a"}
        values: 1x9
      - series: etcd_route_check{job="blind", check="b"}
        values: 0x9
      - series: etcd_route_check{job="healthy", check="a"}
        values: 1x9
      - series: up{job="healthy"}
        values: 1x9
      - series: etcd_route_check{job="stopped", check="a"}
        values: 1 stale
      - series: up{job="stopped"}
        values: 1 0x9
      - series: up{job="no-router"}
        values: 0x9
    alert_rule_test:
      - eval_time: 1m
        alertname: EtcdSyncerApplicationEndpointDown
      - eval_time: 1m
        alertname: EtcdSyncerRouterBlind
    promql_expr_test:
      - expr: count by (job, alertname) (ALERTS{alertstate="firing"})
        eval_time: 5m
        exp_samples:
          - {labels: '{job="wrong", alertname="EtcdSyncerClientsLeftBehind"}', value: 1}
          - {labels: '{job="down", alertname="EtcdSyncerApplicationEndpointDown"}', value: 1}
          - {labels: '{job="blind", alertname="EtcdSyncerRouterBlind"}', value: 1}
          - {labels: '{job="stopped", alertname="EtcdSyncerRouterBlind"}', value: 1}
