# A Deployment that must never run twice, with the objects around it.
apiVersion: v1
kind: PersistentVolume
metadata: {name: ledger}
spec:
  accessModes: [ReadWriteOnce]
  capacity: {storage: 1Gi}
  claimRef: {namespace: shop, name: ledger}
  hostPath: {path: VOLUME}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: ledger, namespace: shop}
spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}
---
apiVersion: v1
kind: Secret
metadata: {name: token, namespace: shop}
stringData: {token: secret}
---
apiVersion: v1
kind: Service
metadata: {name: ledger, namespace: shop}
spec: {type: NodePort, selector: {app: ledger}, ports: [{port: 80, targetPort: http}]}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: ledger, namespace: shop}
spec:
  strategy: {type: Recreate}
  selector: {matchLabels: {app: ledger}}
  template:
    metadata: {labels: {app: ledger}}
    spec:
      # The shell ignores SIGTERM, so a pod writes until its grace period ends.
      terminationGracePeriodSeconds: 12
      volumes: [{name: data, persistentVolumeClaim: {claimName: ledger}}]
      containers:
        - name: ledger
          image: sandbox:local
          command: [/bin/busybox, sh, -c, 'while :; do echo $HOSTNAME $RELEASE >> /data/writers; /bin/busybox sleep 0.2; done']
          env: [{name: RELEASE, value: good}]
          ports: [{name: http, containerPort: 8080}]
          resources: {limits: {memory: 64Mi}}
          volumeMounts: [{name: data, mountPath: /data}]
---
apiVersion: batch/v1
kind: Job
metadata: {name: migration, namespace: shop}
spec:
  template:
    spec:
      restartPolicy: Never
      volumes: [{name: data, hostPath: {path: VOLUME}}]
      containers:
        - name: migration
          image: sandbox:local
          command: [/bin/busybox, sh, -c, 'echo ran >> /data/migrations']
          volumeMounts: [{name: data, mountPath: /data}]
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: cache, namespace: shop}
spec:
  selector: {matchLabels: {app: cache}}
  template:
    metadata: {labels: {app: cache}}
    spec:
      terminationGracePeriodSeconds: 1
      containers: [{name: cache, image: sandbox:local}]
---
apiVersion: example.com/v1
kind: Widget
metadata: {name: one, namespace: shop}
---
apiVersion: example.com/v1
kind: Widget
metadata: {name: two, namespace: default}
