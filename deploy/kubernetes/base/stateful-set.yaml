# An active and a passive instance. The learner has the peer URLs of both.
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: etcd-syncer
spec:
  replicas: 2
  serviceName: etcd-syncer
  podManagementPolicy: Parallel
  selector:
    matchLabels:
      app.kubernetes.io/name: etcd-syncer
  template:
    metadata:
      labels:
        app.kubernetes.io/name: etcd-syncer
        # Becomes the `stream` label of the metrics.
        etcd-syncer/stream: default
      annotations:
        # Follows namePrefix and nameSuffix; see name-reference.yaml.
        etcd-syncer-service: etcd-syncer
    spec:
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels:
                  app.kubernetes.io/name: etcd-syncer
      automountServiceAccountToken: false
      # The Service's variables would start with ETCD_SYNCER_, like options.
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532
        seccompProfile:
          type: RuntimeDefault
      # A batch in flight may take 10 s to complete.
      terminationGracePeriodSeconds: 30
      containers:
        - name: etcd-syncer
          image: etcd-syncer
          args: [run]
          env:
            - name: POD_NAME
              valueFrom:
                fieldRef:
                  fieldPath: metadata.name
            - name: POD_NAMESPACE
              valueFrom:
                fieldRef:
                  fieldPath: metadata.namespace
            - name: SERVICE
              valueFrom:
                fieldRef:
                  fieldPath: metadata.annotations['etcd-syncer-service']
            - name: DOMAIN
              value: $(SERVICE).$(POD_NAMESPACE).svc.cluster.local
            - name: ETCD_SYNCER_ADVERTISE_PEER_URL
              value: http://$(POD_NAME).$(DOMAIN):2390
            - name: ETCD_SYNCER_REPLICA_PEER_URLS
              value: http://$(SERVICE)-0.$(DOMAIN):2390,http://$(SERVICE)-1.$(DOMAIN):2390
            - name: ETCD_SYNCER_ADVERTISE_STATUS
              value: $(SERVICE)-0.$(DOMAIN):2391,$(SERVICE)-1.$(DOMAIN):2391
            - name: ETCD_SYNCER_CONFIG
              value: /etc/etcd-syncer/etcd-syncer.yaml
            - name: ETCD_SYNCER_DATA_DIR
              value: /var/lib/etcd-syncer
            - name: ETCD_SYNCER_LISTEN_STATUS
              value: 0.0.0.0:2391
          ports:
            - name: peer
              containerPort: 2390
            - name: status
              containerPort: 2391
          livenessProbe:
            httpGet:
              path: /healthz
              port: status
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet:
              path: /readyz
              port: status
            periodSeconds: 5
            timeoutSeconds: 5
          # Enough for a small stream at rest. For a large database, see docs/reference/performance.md.
          resources:
            requests:
              cpu: 15m
              memory: 64Mi
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          volumeMounts:
            - name: config
              mountPath: /etc/etcd-syncer
            - name: primary
              mountPath: /etc/etcd-syncer-primary
              readOnly: true
            - name: standby
              mountPath: /etc/etcd-syncer-standby
              readOnly: true
            - name: data
              mountPath: /var/lib/etcd-syncer
      volumes:
        - name: config
          configMap:
            name: etcd-syncer
        # Passwords and certificates for the two clusters, for use in the configuration file.
        - name: primary
          secret:
            secretName: etcd-syncer-primary
            defaultMode: 0440
            optional: true
        - name: standby
          secret:
            secretName: etcd-syncer-standby
            defaultMode: 0440
            optional: true
        # Receives snapshots, so it needs as much space as the primary's database. It need not persist.
        - name: data
          emptyDir: {}
