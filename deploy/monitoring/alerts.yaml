# Prometheus alerts: list this file under `rule_files`. The same rules for the Prometheus Operator
# are in deploy/kubernetes/components/monitoring and in the Helm chart.
#
# Targets with the same `namespace`, `job` and `stream` labels are the instances of one stream; see
# docs/guides/monitoring.md. `stream` is a target label because passive and starting instances report no
# cluster ids, and names such as "default" are unique only within one standby.
#
# One incident pages once: a critical alert stays silent while another one reports its cause.
#
# `runbook_url` leads to the runbooks that the package installs. If you publish them elsewhere, set
# the external label `etcd_runbooks_url` to the URL of that directory. `runbook` is a file there.
groups:
  # A separate group, so that the alerts fire within a minute whatever the global interval is.
  - name: etcd-syncer-primary
    interval: 5s
    rules:
      # The second and third terms cover a primary without a standby, and the loss of both sites.
      # An instance that does reach the primary overrules one that is cut off.
      - alert: EtcdSyncerPrimaryDown
        expr: |
          group by (namespace, job, stream) (
            etcd_syncer_state{state=~"primary_unreachable|primary_without_quorum"} == 1
            or etcd_syncer_site_info{role="primary", state="unreachable"}
            or count by (namespace, job, stream, instance) (etcd_syncer_site_info{state="unreachable"}) == 2
          )
          unless on (namespace, job, stream) (
            etcd_syncer_site_info{role=~"primary|presumed", state="accepts_writes"}
            or etcd_syncer_source_info{source="zookeeper"}
          )
        for: 20s
        labels:
          severity: critical
        annotations:
          summary: >-
            The primary of stream {{ or $labels.stream $labels.job }} is unreachable or has no
            quorum. If it is lost, fail over to the standby, or restore from the archive.
          runbook: promote.md
          runbook_url: '{{ or $externalLabels.etcd_runbooks_url "file:///usr/share/doc/etcd-syncer/deploy/runbooks" }}/promote.md'

      # The second term combines instances that each reach only one site. In the third, `offset`
      # catches a freeze before the instance's first scrape, which `increase` cannot see. A rejoin
      # ends the alert, and resets the counter, so that the next move does not raise it again.
      - alert: EtcdSyncerSplitBrain
        expr: |
          max by (namespace, job, stream) (etcd_syncer_split_brain) == 1
          or count by (namespace, job, stream) (
            group by (namespace, job, stream, site) (
              etcd_syncer_site_info{state="accepts_writes"}
              and on (namespace, job, stream, instance) etcd_syncer_site_info{state=~"unreachable|access_denied"}
            )
          ) == 2
          or max by (namespace, job, stream) (
            (
              etcd_syncer_old_primary_freezes_total
              unless etcd_syncer_old_primary_freezes_total offset 15m
            )
            or increase(etcd_syncer_old_primary_freezes_total[15m])
            and etcd_syncer_old_primary_freezes_total > 0
          ) > 0
          unless on (namespace, job, stream) (
            etcd_syncer_in_sync == 1 or etcd_syncer_site_info{role="standby"}
          )
        labels:
          severity: critical
        annotations:
          summary: >-
            The old primary of stream {{ or $labels.stream $labels.job }} accepts writes, or did
            until it was frozen again.
          runbook: split-brain.md
          runbook_url: '{{ or $externalLabels.etcd_runbooks_url "file:///usr/share/doc/etcd-syncer/deploy/runbooks" }}/split-brain.md'

      # Each site is reached by one instance, and not by another.
      - alert: EtcdSyncerLinkDown
        expr: |
          count by (namespace, job, stream) (
            group by (namespace, job, stream, site) (etcd_syncer_site_info{state="unreachable"})
            and on (namespace, job, stream, site) etcd_syncer_site_info{state!="unreachable"}
          ) == 2
          unless on (namespace, job, stream) etcd_syncer_in_sync == 1
          unless on (namespace, job, stream) ALERTS{
            alertstate="firing", alertname=~"EtcdSyncer(PrimaryDown|SplitBrain)"
          }
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: >-
            Both sites of stream {{ or $labels.stream $labels.job }} are running, but cannot reach
            each other. Do not fail over.
          runbook: link-down.md
          runbook_url: '{{ or $externalLabels.etcd_runbooks_url "file:///usr/share/doc/etcd-syncer/deploy/runbooks" }}/link-down.md'

  - name: etcd-syncer
    rules:
      # The second term covers targets without a `stream` label, where a healthy stream would hide
      # the others. It uses the names that the instances report. A detached learner gets another
      # half an hour, for the replacement of a member.
      - alert: EtcdSyncerNotInSync
        expr: |
          (
            (
              max by (namespace, job, stream) (etcd_syncer_in_sync) == 0
              unless on (namespace, job, stream) etcd_syncer_phase{phase="promoted"} == 1
            ) or (
              group by (namespace, job, stream) (
                etcd_syncer_stream_info
                and on (namespace, job, instance) etcd_syncer_in_sync{stream=""}
              )
              and on (namespace, job) (
                etcd_syncer_in_sync{stream=""} == 1
                or etcd_syncer_phase{stream="", phase="promoted"} == 1
              )
              unless on (namespace, job, stream) (
                etcd_syncer_stream_info and on (namespace, job, instance) (
                  etcd_syncer_in_sync == 1 or etcd_syncer_phase{phase="promoted"} == 1
                )
              )
            )
          )
          unless on (namespace, job, stream) etcd_syncer_state{state=~"promoted|archive_failing"} == 1
          unless on (namespace, job, stream) (
            etcd_syncer_state{state="detached"} == 1
            and on (namespace, job, stream) max_over_time(etcd_syncer_in_sync[30m]) == 1
          )
          unless on (namespace, job, stream) ALERTS{
            alertstate="firing", alertname=~"EtcdSyncer(PrimaryDown|LinkDown|Halted|PromotedToVoter|RolesUndecided|SplitBrain|DeletionsHeld|OtherZooKeeperTree)"
          }
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: >-
            Stream {{ or $labels.stream $labels.job }} is not in sync. A failover now could lose
            writes.
          runbook: not-in-sync.md
          runbook_url: '{{ or $externalLabels.etcd_runbooks_url "file:///usr/share/doc/etcd-syncer/deploy/runbooks" }}/not-in-sync.md'

      - alert: EtcdSyncerDetached
        expr: max by (namespace, job, stream) (etcd_syncer_state{state="detached"}) == 1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: >-
            The primary has no learner of stream {{ or $labels.stream $labels.job }}, so nothing is
            replicated.
          runbook: not-in-sync.md
          runbook_url: '{{ or $externalLabels.etcd_runbooks_url "file:///usr/share/doc/etcd-syncer/deploy/runbooks" }}/not-in-sync.md'

      # The phase covers a flat file, whose instance stays promoted while another one replicates in
      # reverse. The state covers an unfinished rejoin. The second term is as in the rule above.
      - alert: EtcdSyncerNoStandby
        expr: |
          (
            (
              group by (namespace, job, stream) (
                etcd_syncer_phase{phase="promoted"} == 1 or etcd_syncer_state{state="promoted"} == 1
              )
              unless on (namespace, job, stream) etcd_syncer_in_sync == 1
            ) or (
              group by (namespace, job, stream) (
                etcd_syncer_stream_info and on (namespace, job, instance) (
                  etcd_syncer_phase{stream="", phase="promoted"} == 1
                  or etcd_syncer_state{stream="", state="promoted"} == 1
                )
              )
              and on (namespace, job) etcd_syncer_in_sync{stream=""} == 1
              unless on (namespace, job, stream) (
                etcd_syncer_stream_info and on (namespace, job, instance) etcd_syncer_in_sync == 1
              )
            )
          )
          unless on (namespace, job, stream) ALERTS{
            alertstate="firing", alertname=~"EtcdSyncer(PrimaryDown|LinkDown|RolesUndecided|SplitBrain|OldPrimaryUnverifiable)"
          }
        for: 15m
        labels:
          severity: critical
        annotations:
          summary: >-
            The new primary of stream {{ or $labels.stream $labels.job }} has no standby.
          runbook: rejoin.md
          runbook_url: '{{ or $externalLabels.etcd_runbooks_url "file:///usr/share/doc/etcd-syncer/deploy/runbooks" }}/rejoin.md'

      # An instance that can read neither site knows nothing about their records. One that can read
      # only one site is overruled by an instance that reaches the primary.
      - alert: EtcdSyncerRolesUndecided
        expr: |
          group by (namespace, job, stream) (
            etcd_syncer_site_info{role="undecided", state!~"unreachable|access_denied"}
            unless on (namespace, job, stream, instance) (
              etcd_syncer_site_info{state="unreachable"}
              and on (namespace, job, stream) etcd_syncer_site_info{role="primary", state="accepts_writes"}
            )
          )
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: >-
            The records of stream {{ or $labels.stream $labels.job }} do not show which site is the
            primary.
          runbook: roles-undecided.md
          runbook_url: '{{ or $externalLabels.etcd_runbooks_url "file:///usr/share/doc/etcd-syncer/deploy/runbooks" }}/roles-undecided.md'

      - alert: EtcdSyncerSiteAccessDenied
        expr: group by (namespace, job, stream, site) (etcd_syncer_site_info{state="access_denied"})
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: >-
            Site {{ $labels.site }} rejects the login or the connection of stream
            {{ or $labels.stream $labels.job }}.
          runbook: failover-at-risk.md
          runbook_url: '{{ or $externalLabels.etcd_runbooks_url "file:///usr/share/doc/etcd-syncer/deploy/runbooks" }}/failover-at-risk.md'

      - alert: EtcdSyncerOldPrimaryUnverifiable
        expr: max by (namespace, job, stream) (etcd_syncer_old_primary_unverifiable) == 1
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: >-
            A server runs at the old primary of stream {{ or $labels.stream $labels.job }}, and may
            accept writes.
          runbook: split-brain.md
          runbook_url: '{{ or $externalLabels.etcd_runbooks_url "file:///usr/share/doc/etcd-syncer/deploy/runbooks" }}/split-brain.md'

      - alert: EtcdSyncerGuardInterrupted
        expr: max by (namespace, job, stream) (etcd_syncer_guard_interrupted) == 1
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: The old primary of stream {{ or $labels.stream $labels.job }} is not guarded.
          runbook: split-brain.md
          runbook_url: '{{ or $externalLabels.etcd_runbooks_url "file:///usr/share/doc/etcd-syncer/deploy/runbooks" }}/split-brain.md'

      # One instance that does reach a cluster through the applications' address overrules one
      # that reaches nothing there.
      - alert: EtcdSyncerApplicationEndpointDown
        expr: |
          group by (namespace, job, stream) (etcd_syncer_application_endpoint_info{leads_to="nowhere"})
          unless on (namespace, job, stream) etcd_syncer_application_endpoint_info{leads_to!="nowhere"}
          unless on (namespace, job, stream) ALERTS{
            alertstate="firing", alertname=~"EtcdSyncer(PrimaryDown|LinkDown|RolesUndecided)"
          }
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: >-
            The address that the applications of stream {{ or $labels.stream $labels.job }} use
            leads to no cluster.
          runbook: failover-at-risk.md
          runbook_url: '{{ or $externalLabels.etcd_runbooks_url "file:///usr/share/doc/etcd-syncer/deploy/runbooks" }}/failover-at-risk.md#the-route-of-the-applications-fails'

      # From deploy/haproxy. The second term covers a router that has stopped responding.
      - alert: EtcdSyncerRouterBlind
        expr: |
          group by (namespace, job, instance) (
            etcd_route_check == 0
            or up == 0 and on (namespace, job, instance) present_over_time(etcd_route_check[1d])
          )
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: >-
            The router at {{ $labels.instance }} cannot follow the roles of both clusters, so a move
            could leave its clients without a cluster.
          runbook: failover-at-risk.md
          runbook_url: '{{ or $externalLabels.etcd_runbooks_url "file:///usr/share/doc/etcd-syncer/deploy/runbooks" }}/failover-at-risk.md#the-route-of-the-applications-fails'

      # Fires if no router with the same `site` label has a server. A router without that label
      # counts as a site of its own. One that was lost with its site's members is left out. The
      # wait is longer than those of the alerts that report a cause.
      - alert: EtcdSyncerSiteWithoutRoute
        expr: |
          max by (namespace, job, stream, site) (
            label_replace(
              label_join(
                etcd_route_servers
                or up == 0 and on (namespace, job, instance) present_over_time(etcd_route_servers[1d])
                unless on (namespace, job, stream, site) etcd_syncer_site_info{state="unreachable"},
                "place", ";", "site", "instance"
              ),
              "site", "$1", "place", ";(.*)"
            )
          ) == 0
          unless on (namespace, job, stream) ALERTS{
            alertstate="firing", alertname=~"EtcdSyncer(PrimaryDown|LinkDown|RolesUndecided|ApplicationEndpointDown)"
          }
        for: 3m
        labels:
          severity: critical
        annotations:
          summary: No router at {{ $labels.site }} leads to a cluster, so its clients cannot connect.
          runbook: failover-at-risk.md
          runbook_url: '{{ or $externalLabels.etcd_runbooks_url "file:///usr/share/doc/etcd-syncer/deploy/runbooks" }}/failover-at-risk.md#the-route-of-the-applications-fails'

      - alert: EtcdSyncerRouterCertificateExpires
        expr: (etcd_route_certificate_expiry_timestamp_seconds > 0) - time() < 14 * 86400
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: >-
            The certificate of the router at {{ $labels.instance }} expires in
            {{ $value | humanizeDuration }}.
          runbook: failover-at-risk.md
          runbook_url: '{{ or $externalLabels.etcd_runbooks_url "file:///usr/share/doc/etcd-syncer/deploy/runbooks" }}/failover-at-risk.md#a-certificate-expires'

      - alert: EtcdSyncerClientsLeftBehind
        expr: >-
          max by (namespace, job, stream) (etcd_syncer_leases_left_behind) > 0
          or max by (namespace, job, stream) (etcd_syncer_old_primary_rejected_writes) > 0
          or max by (namespace, job, stream) (etcd_syncer_application_endpoint_info{leads_to="wrong_cluster"})
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: >-
            Clients use a cluster that is not the primary of stream
            {{ or $labels.stream $labels.job }}.
          runbook: split-brain.md
          runbook_url: '{{ or $externalLabels.etcd_runbooks_url "file:///usr/share/doc/etcd-syncer/deploy/runbooks" }}/split-brain.md#clients-still-use-the-old-primary'

      - alert: EtcdSyncerHalted
        expr: |
          max by (namespace, job, stream) (etcd_syncer_phase{phase="halted"}) == 1
          unless on (namespace, job, stream) ALERTS{
            alertstate="firing", alertname=~"EtcdSyncer(PromotedToVoter)"
          }
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: >-
            Stream {{ or $labels.stream $labels.job }} has halted. Replication is stopped until an
            operator acts.
          runbook: not-in-sync.md
          runbook_url: '{{ or $externalLabels.etcd_runbooks_url "file:///usr/share/doc/etcd-syncer/deploy/runbooks" }}/not-in-sync.md#replication-has-halted'

      - alert: EtcdSyncerNoProgress
        expr: |
          max by (namespace, job, stream) (etcd_syncer_primary_committed_index)
            > max by (namespace, job, stream) (etcd_syncer_covered_index)
          and on (namespace, job, stream) sum by (namespace, job, stream) (
            changes(etcd_syncer_covered_index[10m])
            + changes(etcd_syncer_snapshot_received_bytes[10m])
            + changes(etcd_syncer_snapshot_compared_keys[10m])
          ) == 0
          unless on (namespace, job, stream) ALERTS{
            alertstate="firing", alertname=~"EtcdSyncer(PrimaryDown|LinkDown|NotInSync|Halted|PromotedToVoter|RolesUndecided|NoStandby|SplitBrain)"
          }
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: >-
            Stream {{ or $labels.stream $labels.job }} is behind the primary and has made no
            progress for 10 minutes.
          runbook: not-in-sync.md
          runbook_url: '{{ or $externalLabels.etcd_runbooks_url "file:///usr/share/doc/etcd-syncer/deploy/runbooks" }}/not-in-sync.md'

      # `etcd_syncer:stream_expected` is recorded by the Helm chart or by your own rules.
      - alert: EtcdSyncerExpectedStreamAbsent
        expr: |
          max by (namespace, job, stream) (etcd_syncer:stream_expected) == 1
          unless on (namespace, job, stream) etcd_syncer_build_info
          unless on (namespace, job, stream) etcd_syncer_stream_info
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: >-
            Stream {{ or $labels.stream $labels.job }} is expected, but never started or has no
            instance that Prometheus can scrape.
          runbook: not-in-sync.md
          runbook_url: '{{ or $externalLabels.etcd_runbooks_url "file:///usr/share/doc/etcd-syncer/deploy/runbooks" }}/not-in-sync.md#no-instance-responds'

      # Detects different stream names among unlabelled targets, and different names or standbys
      # under one label.
      - alert: EtcdSyncerStreamLabelMissing
        expr: |
          count by (namespace, job) (
            group by (namespace, job, stream) (
              etcd_syncer_stream_info
              and on (namespace, job, instance) etcd_syncer_build_info{stream=""}
            )
          ) > 1
          or count by (namespace, job, stream) (
            group by (namespace, job, stream, exported_stream, standby_cluster_id) (
              etcd_syncer_stream_info{standby_cluster_id!=""}
            )
          ) > 1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: >-
            Job {{ $labels.job }} has several streams that no target label tells apart, so a healthy
            stream can hide a broken one. Give the targets of each stream a unique "stream" label.
          runbook: not-in-sync.md
          runbook_url: '{{ or $externalLabels.etcd_runbooks_url "file:///usr/share/doc/etcd-syncer/deploy/runbooks" }}/not-in-sync.md#no-instance-responds'

      - alert: EtcdSyncerFailoverAtRisk
        expr: max by (namespace, job, stream, check) (etcd_syncer_failover_risk) == 1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: >-
            A failover or recovery of stream {{ or $labels.stream $labels.job }} may not work:
            the check {{ $labels.check }} fails.
          runbook: failover-at-risk.md
          runbook_url: '{{ or $externalLabels.etcd_runbooks_url "file:///usr/share/doc/etcd-syncer/deploy/runbooks" }}/failover-at-risk.md'

      - alert: EtcdSyncerHeadroomLow
        expr: max by (namespace, job, stream) (etcd_syncer_log_headroom_entries) < 1000
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: >-
            Stream {{ or $labels.stream $labels.job }} is close to the end of the primary's retained
            raft log and may need a snapshot. The standby may be inconsistent while a snapshot is
            being installed.
          runbook: not-in-sync.md
          runbook_url: '{{ or $externalLabels.etcd_runbooks_url "file:///usr/share/doc/etcd-syncer/deploy/runbooks" }}/not-in-sync.md#the-lag-is-growing'

      - alert: EtcdSyncerPromotedToVoter
        expr: max by (namespace, job, stream) (etcd_syncer_promoted_to_voter) == 1
        labels:
          severity: critical
        annotations:
          summary: >-
            The learner of stream {{ or $labels.stream $labels.job }} was promoted to a voter. It
            never votes, so the primary tolerates one failure fewer until it is removed.
          runbook: promoted-to-voter.md
          runbook_url: '{{ or $externalLabels.etcd_runbooks_url "file:///usr/share/doc/etcd-syncer/deploy/runbooks" }}/promoted-to-voter.md'

      - alert: EtcdSyncerCertificateExpires
        expr: |
          min by (namespace, job, stream, link) (etcd_syncer_certificate_expiry_timestamp_seconds)
            - time() < 14 * 86400
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: >-
            A certificate for the {{ $labels.link }} connection of stream
            {{ or $labels.stream $labels.job }} expires in {{ $value | humanizeDuration }}.
          runbook: failover-at-risk.md
          runbook_url: '{{ or $externalLabels.etcd_runbooks_url "file:///usr/share/doc/etcd-syncer/deploy/runbooks" }}/failover-at-risk.md#a-certificate-expires'

      # Covers every etcd member that this Prometheus scrapes, which should include the standby.
      - alert: EtcdSyncerDatabaseNearlyFull
        expr: |
          max by (namespace, job, instance) (etcd_mvcc_db_total_size_in_bytes)
            / max by (namespace, job, instance) (etcd_server_quota_backend_bytes) > 0.8
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: >-
            The database of etcd member {{ $labels.instance }} is at
            {{ $value | humanizePercentage }} of its quota. etcd rejects writes when it is full.
          runbook: failover-at-risk.md
          runbook_url: '{{ or $externalLabels.etcd_runbooks_url "file:///usr/share/doc/etcd-syncer/deploy/runbooks" }}/failover-at-risk.md#a-database-is-nearly-full'

      - alert: EtcdSyncerStandbyChanged
        expr: max by (namespace, job, stream) (etcd_syncer_check_differing_keys) > 0
        labels:
          severity: warning
        annotations:
          summary: >-
            The last check of stream {{ or $labels.stream $labels.job }} found {{ $value }} keys
            that another client changed in the standby.
          runbook: split-brain.md
          runbook_url: '{{ or $externalLabels.etcd_runbooks_url "file:///usr/share/doc/etcd-syncer/deploy/runbooks" }}/split-brain.md#a-client-writes-to-the-standby'

      - alert: EtcdSyncerStrayWrites
        # The first term catches writes that an instance found before its first scrape.
        expr: |
          max by (namespace, job, stream) (
            (etcd_syncer_stray_writes_total unless etcd_syncer_stray_writes_total offset 15m)
            or increase(etcd_syncer_stray_writes_total[15m])
          ) > 0
        labels:
          severity: warning
        annotations:
          summary: >-
            Another client writes to the standby of stream {{ or $labels.stream $labels.job }}. The
            stray writes are saved to a file and reverted.
          runbook: split-brain.md
          runbook_url: '{{ or $externalLabels.etcd_runbooks_url "file:///usr/share/doc/etcd-syncer/deploy/runbooks" }}/split-brain.md#a-client-writes-to-the-standby'

      # While the link is down, the instance beside the primary may keep the archive current.
      - alert: EtcdSyncerArchiveStale
        expr: |
          (
            time() - max by (namespace, job, stream) (etcd_syncer_archive_restorable_timestamp_seconds) > 120
            or max by (namespace, job, stream) (etcd_syncer_archive_failing) == 1
            unless on (namespace, job, stream) ALERTS{alertstate="firing", alertname="EtcdSyncerLinkDown"}
          )
          and max by (namespace, job, stream) (etcd_syncer_archive_enabled) == 1
          unless on (namespace, job, stream) ALERTS{
            alertstate="firing", alertname=~"EtcdSyncer(PrimaryDown|RolesUndecided)"
          }
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: The archive of stream {{ or $labels.stream $labels.job }} is stale or failing.
          runbook: archive-stale.md
          runbook_url: '{{ or $externalLabels.etcd_runbooks_url "file:///usr/share/doc/etcd-syncer/deploy/runbooks" }}/archive-stale.md'

      # The second condition covers a loss while no instance was running.
      - alert: EtcdSyncerArchiveHistoryLost
        expr: |
          max by (namespace, job, stream) (etcd_syncer_archive_history_lost) == 1
          or (
            max by (namespace, job, stream) (etcd_syncer_archive_oldest_restorable_timestamp_seconds)
              > time() - min_over_time((max by (namespace, job, stream) (etcd_syncer_archive_retention_seconds) > 0)[1d:5m])
            and max by (namespace, job, stream) (etcd_syncer_archive_oldest_restorable_timestamp_seconds)
              > 60 + min_over_time((max by (namespace, job, stream) (etcd_syncer_archive_oldest_restorable_timestamp_seconds) > 0)[1d:5m])
            and max by (namespace, job, stream) (etcd_syncer_archive_retention_seconds) > 0
            unless max by (namespace, job, stream) (etcd_syncer_archive_other_history) == 1
          )
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: The archive of stream {{ or $labels.stream $labels.job }} has lost a part of its history.
          runbook: archive-stale.md
          runbook_url: '{{ or $externalLabels.etcd_runbooks_url "file:///usr/share/doc/etcd-syncer/deploy/runbooks" }}/archive-stale.md'

      - alert: EtcdSyncerArchiveNeedsAttention
        expr: max by (namespace, job, stream) (etcd_syncer_archive_notices) > 0
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: The status of stream {{ or $labels.stream $labels.job }} warns about its archive.
          runbook: archive-stale.md
          runbook_url: '{{ or $externalLabels.etcd_runbooks_url "file:///usr/share/doc/etcd-syncer/deploy/runbooks" }}/archive-stale.md'

      - alert: EtcdSyncerArchiveOtherHistory
        expr: max by (namespace, job, stream) (etcd_syncer_archive_other_history) == 1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: The primary of stream {{ or $labels.stream $labels.job }} does not continue its archive.
          runbook: archive-stale.md
          runbook_url: '{{ or $externalLabels.etcd_runbooks_url "file:///usr/share/doc/etcd-syncer/deploy/runbooks" }}/archive-stale.md'

      - alert: EtcdSyncerCheckOld
        expr: |
          time() - max by (namespace, job, stream) (etcd_syncer_check_timestamp_seconds)
            > 3 * (max by (namespace, job, stream) (etcd_syncer_check_interval_seconds) > 0)
        for: 2h
        labels:
          severity: warning
        annotations:
          summary: >-
            The periodic check of stream {{ or $labels.stream $labels.job }} is overdue, so changes
            to the standby may go undetected.
          runbook: failover-at-risk.md
          runbook_url: '{{ or $externalLabels.etcd_runbooks_url "file:///usr/share/doc/etcd-syncer/deploy/runbooks" }}/failover-at-risk.md#the-automatic-check-is-overdue'

      # The host comes from kube-state-metrics in Kubernetes, otherwise from the target's address.
      - alert: EtcdSyncerReplicasTogether
        expr: |
          count by (namespace, job, stream, node) (
            etcd_syncer_build_info
            * on (namespace, pod) group_left (node) max by (namespace, pod, node) (kube_pod_info)
          ) > 1
          or count by (namespace, job, stream, node) (
            label_replace(etcd_syncer_build_info, "node", "$1", "instance", "(.+):[0-9]+")
          ) > 1
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: >-
            The instances of stream {{ or $labels.stream $labels.job }} share {{ $labels.node }}.
            Losing that host stops replication.
          runbook: failover-at-risk.md
          runbook_url: '{{ or $externalLabels.etcd_runbooks_url "file:///usr/share/doc/etcd-syncer/deploy/runbooks" }}/failover-at-risk.md#both-instances-share-a-host'

      - alert: EtcdSyncerOrderedWritesFallback
        expr: max by (namespace, job, stream) (etcd_syncer_ordered_writes_fallback) == 1
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: >-
            Stream {{ or $labels.stream $labels.job }} cannot use the standby's peer port, so
            revisions are merged under load.
          runbook: failover-at-risk.md
          runbook_url: '{{ or $externalLabels.etcd_runbooks_url "file:///usr/share/doc/etcd-syncer/deploy/runbooks" }}/failover-at-risk.md#ordered-writes-are-unavailable'

      - alert: EtcdSyncerDeletionsHeld
        expr: |
          max by (namespace, job, stream) (
            etcd_syncer_zookeeper_holding - etcd_syncer_zookeeper_other_tree
          ) == 1
        labels:
          severity: critical
        annotations:
          summary: >-
            Most ZooKeeper nodes of stream {{ or $labels.stream $labels.job }} have disappeared.
            Their keys will be deleted unless the nodes return in time.
          runbook: not-in-sync.md
          runbook_url: '{{ or $externalLabels.etcd_runbooks_url "file:///usr/share/doc/etcd-syncer/deploy/runbooks" }}/not-in-sync.md#zookeepers-deletions-are-held-back'

      - alert: EtcdSyncerOtherZooKeeperTree
        expr: max by (namespace, job, stream) (etcd_syncer_zookeeper_other_tree) == 1
        labels:
          severity: critical
        annotations:
          summary: >-
            The ZooKeeper tree of stream {{ or $labels.stream $labels.job }} was emptied or
            restored, or belongs to another ensemble. No keys are deleted.
          runbook: not-in-sync.md
          runbook_url: '{{ or $externalLabels.etcd_runbooks_url "file:///usr/share/doc/etcd-syncer/deploy/runbooks" }}/not-in-sync.md#zookeepers-deletions-are-held-back'

  # A separate group, so that reading a week of samples does not delay the other alerts.
  - name: etcd-syncer-history
    interval: 1m
    rules:
      # One term each for a labelled stream, a whole job without labels, and one stream of such a
      # job. Streams that were declared as expected are left to EtcdSyncerExpectedStreamAbsent, so
      # that removing the declaration retires a stream without an alert.
      - alert: EtcdSyncerAbsent
        expr: |
          (
            (
              group by (namespace, job, stream) (
                present_over_time(etcd_syncer_build_info{stream!=""}[7d])
              )
              unless on (namespace, job, stream) etcd_syncer_build_info
            ) or (
              group by (namespace, job) (present_over_time(etcd_syncer_build_info{stream=""}[7d]))
              unless on (namespace, job) etcd_syncer_build_info
            ) or (
              group by (namespace, job, stream) (
                present_over_time(etcd_syncer_stream_info{exported_stream=""}[7d])
              )
              and on (namespace, job) etcd_syncer_build_info{stream=""}
              unless on (namespace, job, stream) etcd_syncer_stream_info
            )
          )
          unless on (namespace, job, stream) present_over_time(etcd_syncer:stream_expected[8d])
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: >-
            Stream {{ or $labels.stream $labels.job }} has no running instance that Prometheus can
            scrape.
          runbook: not-in-sync.md
          runbook_url: '{{ or $externalLabels.etcd_runbooks_url "file:///usr/share/doc/etcd-syncer/deploy/runbooks" }}/not-in-sync.md#no-instance-responds'
