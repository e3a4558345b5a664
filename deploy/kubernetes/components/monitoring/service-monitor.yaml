apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: etcd-syncer
spec:
  selector:
    matchLabels:
      app.kubernetes.io/name: etcd-syncer
  endpoints:
    - port: status
      interval: 15s
      relabelings:
        # Tells streams apart within one job. Pods without this label get no `stream` label.
        - sourceLabels: [__meta_kubernetes_pod_label_etcd_syncer_stream]
          targetLabel: stream
