apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: etcd-syncer
spec:
  template:
    spec:
      priorityClassName: system-cluster-critical
      nodeSelector:
        node-role.kubernetes.io/control-plane: ""
      tolerations:
        - key: node-role.kubernetes.io/control-plane
          effect: NoSchedule
      # Only root can read kubeadm's keys.
      securityContext:
        runAsNonRoot: false
        runAsUser: 0
        runAsGroup: 0
        fsGroup: null
      containers:
        - name: etcd-syncer
          env:
            # Keeps the order: a value can refer only to variables before it.
            - name: NODE_ADDRESS
            - name: ETCD_SYNCER_ADVERTISE_STATUS
            - name: ETCD_SYNCER_ADVERTISE_PEER_URL
              value: https://$(NODE_ADDRESS):2390
          volumeMounts:
            - name: certificates
              mountPath: /etc/kubernetes/pki/etcd
              readOnly: true
      volumes:
        - name: certificates
          hostPath:
            path: /etc/kubernetes/pki/etcd
            type: Directory
