# Objects whose deletion waits for a finalizer.
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: data}
spec:
  accessModes: [ReadWriteOnce]
  resources:
    requests: {storage: 1Gi}
---
apiVersion: example.com/v1
kind: Widget
metadata: {name: owner, finalizers: [example.com/cleanup]}
---
apiVersion: v1
kind: Secret
metadata: {name: token, finalizers: [example.com/cleanup]}
stringData: {a: b}
