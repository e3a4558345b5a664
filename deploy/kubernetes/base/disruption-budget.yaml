apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: etcd-syncer
spec:
  minAvailable: 1
  # Instances are not ready while the primary is unreachable, which must not block a node drain.
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector:
    matchLabels:
      app.kubernetes.io/name: etcd-syncer
