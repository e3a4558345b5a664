# Gives each instance a DNS name, whether or not it is ready. The primary's members find the active
# instance by trying both.
apiVersion: v1
kind: Service
metadata:
  name: etcd-syncer
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    app.kubernetes.io/name: etcd-syncer
  ports:
    - name: peer
      port: 2390
      targetPort: peer
    - name: status
      port: 2391
      targetPort: status
