# Two replicas: one writes, the other one waits for its end. Their peer URLs both belong to the learner.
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
    spec:
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels:
                  app.kubernetes.io/name: etcd-syncer
      automountServiceAccountToken: false
      # Variables of services are not needed, and look like options: both begin with ETCD_SYNCER_.
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532
        seccompProfile:
          type: RuntimeDefault
      # A batch in flight may take 10 s to settle.
      terminationGracePeriodSeconds: 30
      containers:
        - name: etcd-syncer
          image: etcd-syncer
          args: [run, --config, /etc/etcd-syncer/etcd-syncer.yaml, --after-promotion, stay]
          env:
            - name: POD_NAME
              valueFrom:
                fieldRef:
                  fieldPath: metadata.name
            - name: POD_NAMESPACE
              valueFrom:
                fieldRef:
                  fieldPath: metadata.namespace
            - name: ETCD_SYNCER_ADVERTISE_PEER_URL
              value: http://$(POD_NAME).etcd-syncer.$(POD_NAMESPACE).svc.cluster.local:2390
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
          resources:
            requests:
              cpu: 100m
              memory: 512Mi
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
        # Passwords and certificates for the two clusters: any files that the configuration names.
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
        # Snapshots of the primary pass through here: as large as its database. All that must last is
        # in the standby.
        - name: data
          emptyDir: {}
