# The peer port is open to everyone, because the primary is usually outside the cluster. Without peer
# TLS, list its members under `from` (ipBlock). The status port shows key names, so it admits only
# etcd-syncer's own pods.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: etcd-syncer
spec:
  podSelector:
    matchLabels:
      app.kubernetes.io/name: etcd-syncer
  policyTypes: [Ingress]
  ingress:
    - ports:
        - port: peer
    - ports:
        - port: status
      from:
        - podSelector:
            matchLabels:
              app.kubernetes.io/name: etcd-syncer
