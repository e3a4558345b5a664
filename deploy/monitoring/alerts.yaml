# Alerts for Prometheus: name this file under `rule_files`. The same rules for the Prometheus operator are in
# deploy/kubernetes/components/monitoring.
#
# What has the same `job` and `namespace` counts as the replicas of one stream, see docs/metrics.md.
# `runbook` is a file of deploy/runbooks.
groups:
  - name: etcd-syncer
    rules:
      - alert: EtcdSyncerNotInSync
        expr: |
          max by (namespace, job) (etcd_syncer_in_sync) == 0
          unless on (namespace, job) etcd_syncer_phase{phase="promoted"} == 1
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: Losing the primary now would lose writes, as the standby is not proven to follow it.
          runbook: not-in-sync.md

      - alert: EtcdSyncerSplitBrain
        expr: |
          max by (namespace, job) (etcd_syncer_split_brain) == 1
          or max by (namespace, job) (increase(etcd_syncer_old_primary_freezes_total[15m])) > 0
        labels:
          severity: critical
        annotations:
          summary: The old primary accepts writes, or did so until it was frozen again.
          runbook: split-brain.md

      - alert: EtcdSyncerClientsLeftBehind
        expr: max by (namespace, job) (etcd_syncer_leases_left_behind) > 0
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: Clients still renew {{ $value }} leases on the old primary.
          runbook: clients-left-behind.md

      - alert: EtcdSyncerHalted
        expr: max by (namespace, job) (etcd_syncer_phase{phase="halted"}) == 1
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: The stream has halted, and nothing reaches the standby until a person acts.
          runbook: halted.md

      - alert: EtcdSyncerNoProgress
        expr: |
          max by (namespace, job) (etcd_syncer_primary_committed_index)
            > max by (namespace, job) (etcd_syncer_durable_index)
          and on (namespace, job) sum by (namespace, job) (
            changes(etcd_syncer_durable_index[10m])
            + changes(etcd_syncer_snapshot_received_bytes[10m])
            + changes(etcd_syncer_snapshot_compared_keys[10m])
          ) == 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: The primary goes on, and nothing has reached the standby for 10 minutes.
          runbook: no-progress.md

      - alert: EtcdSyncerAbsent
        expr: |
          group by (namespace, job) (present_over_time(etcd_syncer_build_info[7d]))
          unless on (namespace, job) group by (namespace, job) (etcd_syncer_build_info)
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: No etcd-syncer of this stream runs, or Prometheus does not reach it; the standby falls behind.
          runbook: absent.md

      - alert: EtcdSyncerHeadroomLow
        expr: max by (namespace, job) (etcd_syncer_log_headroom_entries) < 1000
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: >-
            The standby is so far behind that the primary's log hardly reaches back to it: it will need a snapshot,
            and cannot be promoted while that is installed.
          runbook: headroom-low.md

      - alert: EtcdSyncerPromotedToVoter
        expr: max by (namespace, job) (etcd_syncer_promoted_to_voter) == 1
        labels:
          severity: critical
        annotations:
          summary: The learner was made a voter. It never votes, so the primary can lose one member less until it is removed.
          runbook: promoted-to-voter.md

      - alert: EtcdSyncerCertificateExpires
        expr: min by (namespace, job, link) (etcd_syncer_certificate_expiry_timestamp_seconds) - time() < 14 * 86400
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: Replication ends in {{ $value | humanizeDuration }}, with a certificate of the {{ $labels.link }} link.
          runbook: certificate-expires.md

      # Of every etcd that this Prometheus scrapes; the standby must be among them.
      - alert: EtcdSyncerDatabaseNearlyFull
        expr: |
          max by (namespace, job, instance) (etcd_mvcc_db_total_size_in_bytes)
            / max by (namespace, job, instance) (etcd_server_quota_backend_bytes) > 0.8
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: This etcd takes no writes when its database is full, and {{ $value | humanizePercentage }} are used.
          runbook: database-nearly-full.md

      - alert: EtcdSyncerStandbyChanged
        expr: max by (namespace, job) (etcd_syncer_check_differing_keys) > 0
        labels:
          severity: warning
        annotations:
          summary: Somebody else writes to the standby, and had changed {{ $value }} keys by the last check.
          runbook: standby-changed.md

      - alert: EtcdSyncerStrayWrites
        # The first term catches writes that an instance found before its first scrape.
        expr: |
          max by (namespace, job) (
            (etcd_syncer_stray_writes_total unless etcd_syncer_stray_writes_total offset 15m)
            or increase(etcd_syncer_stray_writes_total[15m])
          ) > 0
        labels:
          severity: warning
        annotations:
          summary: A client writes to the standby. Its writes are saved to a file and reverted.
          runbook: standby-changed.md

      - alert: EtcdSyncerCheckOld
        expr: |
          time() - max by (namespace, job) (etcd_syncer_check_timestamp_seconds)
            > 3 * (max by (namespace, job) (etcd_syncer_check_interval_seconds) > 0)
        for: 2h
        labels:
          severity: warning
        annotations:
          summary: The standby's keys were not checked for long, so nobody would see what others do to them.
          runbook: check-old.md

      # In Kubernetes by the metrics of kube-state-metrics, elsewhere by the address.
      - alert: EtcdSyncerReplicasTogether
        expr: |
          count by (namespace, job, node) (
            etcd_syncer_build_info
            * on (namespace, pod) group_left (node) max by (namespace, pod, node) (kube_pod_info)
          ) > 1
          or count by (namespace, job, node) (
            label_replace(etcd_syncer_build_info, "node", "$1", "instance", "(.+):[0-9]+")
          ) > 1
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: Losing {{ $labels.node }} stops replication, as all replicas run there.
          runbook: replicas-together.md

      - alert: EtcdSyncerOrderedWritesFallback
        expr: max by (namespace, job) (etcd_syncer_ordered_writes_fallback) == 1
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: The standby's peer port is not used, so revisions are merged under load.
          runbook: ordered-writes-fallback.md

      - alert: EtcdSyncerDeletionsHeld
        expr: max by (namespace, job) (etcd_syncer_zookeeper_holding - etcd_syncer_zookeeper_other_tree) == 1
        labels:
          severity: critical
        annotations:
          summary: Most nodes have vanished from ZooKeeper. Their keys will be deleted unless they return in time.
          runbook: deletions-held.md

      - alert: EtcdSyncerOtherZooKeeperTree
        expr: max by (namespace, job) (etcd_syncer_zookeeper_other_tree) == 1
        labels:
          severity: critical
        annotations:
          summary: ZooKeeper was emptied or restored, or its name leads to another ensemble. No key is deleted.
          runbook: deletions-held.md
