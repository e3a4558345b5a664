# The cases that span days. They would be slow with the evaluation interval of alerts_test.yaml.
rule_files:
  - alerts.yaml
evaluation_interval: 30m

tests:
  - name: a stream without instances is still reported after days
    interval: 1m
    input_series:
      - series: etcd_syncer_build_info{job="orders", instance="a:2391", version="0.1.0"}
        values: 1x30
    alert_rule_test:
      - alertname: EtcdSyncerAbsent
        eval_time: 2d
        exp_alerts:
          - exp_labels: {severity: critical, job: orders}
            exp_annotations:
              summary: Stream orders has no running instance that Prometheus can scrape.
              runbook: not-in-sync.md
              runbook_url: file:///usr/share/doc/etcd-syncer/deploy/runbooks/not-in-sync.md#no-instance-responds
