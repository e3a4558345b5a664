# The streams, by name. Each takes the same keys as `defaults` and is merged over them: maps are
# merged, lists and other values are replaced, and null removes an inherited key. In any value,
# {stream} is replaced with the stream's name. See docs/guides/kubernetes.md.
streams: {}

defaults:
  # The two clusters, by name. Their records decide which is the primary. Only `endpoints` is required.
  #
  #   paris:
  #     # The options of a site (docs/reference/configuration.md).
  #     config: {endpoints: "https://10.0.0.1:2379"}
  #     # Secrets as below, mounted at /etc/etcd-syncer-paris-client, -peer and -password.
  #     tls:
  #       client: {secret: "", caOnly: false}
  #       peer: {secret: ""}
  #     password: {secret: "", key: password}
  sites: {}

  # The options of etcd-syncer, as in its configuration file (docs/reference/options.md). `stream` defaults to
  # the stream's name. The chart sets the listen and advertise addresses and the data directory.
  # For `archive` (docs/reference/stores.md), pass the credentials in `env` or use `serviceAccount`. Without
  # `sites` or `standby-endpoints`, the stream only archives, and a learner needs `instances: 1`.
  config: {}

  # 2 runs an active and a passive instance on different nodes.
  instances: 2
  # Runs no pods and expects no metrics. Jobs still work, and the learner stays in the primary.
  stopped: false

  # Secrets with the keys ca.crt, tls.crt and tls.key, each mounted at /etc/etcd-syncer-NAME.
  # With caOnly, the Secret needs only ca.crt, and no client certificate is presented.
  # A Secret is ignored if the stream does not use that connection. A stream with `sites` uses only
  # `status`, and none of `passwords`.
  tls:
    peer: {secret: ""}
    primary: {secret: "", caOnly: false}
    standby: {secret: "", caOnly: false}
    standby-peer: {secret: ""}
    zookeeper: {secret: "", caOnly: false}
    status: {secret: ""}
  # Secrets with a password, each mounted at /etc/etcd-syncer-NAME-password.
  passwords:
    primary: {secret: "", key: password}
    standby: {secret: "", key: password}
    zookeeper: {secret: "", key: password}
  # The Secret with the key file that encrypts the archive, mounted at /etc/etcd-syncer-archive-key.
  # A bucket needs it, unless `config` has `archive-key-file: none`.
  archiveKey: {secret: "", key: archive.key}

  image:
    repository: etcd-syncer
    tag: 0.8.0
    pullPolicy: IfNotPresent
  imagePullSecrets: []

  # The account of the instances and Jobs, for a cloud role. Its API token is not mounted.
  serviceAccount:
    create: false
    # Defaults to RELEASE-STREAM with `create`, and otherwise to the namespace's default account.
    name: ""
    # For a created account, such as eks.amazonaws.com/role-arn or azure.workload.identity/client-id.
    annotations: {}

  # The host at which the primary's members reach an instance. It may contain $(POD_NAME).
  # The default is the pod's DNS name, or with hostNetwork the node's address.
  advertiseHost: ""
  # For a primary that cannot reach pods. Streams that share a node need different ports. List the
  # peer URL of every eligible node in the option replica-peer-urls.
  hostNetwork: false
  # "::" for IPv6.
  listenAddress: 0.0.0.0
  ports:
    peer: 2390
    status: 2391

  # Enough for a small stream at rest. For a large database or an archive, see
  # docs/reference/performance.md.
  resources:
    requests:
      cpu: 15m
      memory: 64Mi
  # The data directory receives snapshots, so it needs as much space as the primary's database. It is
  # an emptyDir by default. An archive needs more space, and has a gap when its spool is lost.
  # `persistence` creates a claim for each instance. To change it, first delete the StatefulSet.
  persistence:
    enabled: false
    size: 8Gi
    # "" is the cluster's default class, and "-" is no class.
    storageClass: ""
    accessModes: [ReadWriteOnce]
    annotations: {}
  # Instead of `persistence`: any volume source, such as an existing claim. Two instances that share
  # a volume (ReadWriteMany) each use a subdirectory with the pod's name.
  dataVolume: {}

  podSecurityContext:
    runAsNonRoot: true
    runAsUser: 65532
    runAsGroup: 65532
    fsGroup: 65532
    seccompProfile:
      type: RuntimeDefault
  securityContext:
    allowPrivilegeEscalation: false
    readOnlyRootFilesystem: true
    capabilities:
      drop: [ALL]

  # Passed to the pods unchanged. A podAntiAffinity replaces the chart's own.
  affinity: {}
  nodeSelector: {}
  tolerations: []
  priorityClassName: ""
  podAnnotations: {}
  podLabels: {}
  env: []
  volumes: []
  volumeMounts: []

clusterDomain: cluster.local

networkPolicy:
  enabled: true
  # Who may connect to the peer port; an empty list allows everyone. Without peer TLS, list the
  # primary's members here (ipBlock).
  peerFrom: []
  # Who may connect to the status port, which shows key names, besides the release's own pods:
  #
  #   - namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: monitoring}}
  statusFrom: []

monitoring:
  # These two need the Prometheus operator.
  serviceMonitor:
    enabled: false
    labels: {}
    interval: 15s
    # For status ports with TLS. The default trusts ca.crt of the first stream that has one.
    tlsConfig: {}
  prometheusRule:
    enabled: false
    labels: {}
    # The alerts cover all releases, so keep them in only one release per Prometheus. The rules that
    # list this release's streams are always included.
    alerts: true
  # A ConfigMap for Grafana's sidecar.
  dashboard:
    enabled: false
    labels:
      grafana_dashboard: "1"
    annotations: {}

# Renders templates/job.yaml, which runs one command for one stream. deploy/helm/job.sh sets this.
job:
  stream: ""
  args: []
