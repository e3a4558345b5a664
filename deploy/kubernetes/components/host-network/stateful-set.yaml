apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: etcd-syncer
spec:
  template:
    spec:
      hostNetwork: true
      dnsPolicy: ClusterFirstWithHostNet
      containers:
        - name: etcd-syncer
          env:
            - name: NODE_ADDRESS
              valueFrom:
                fieldRef:
                  fieldPath: status.hostIP
            - name: ETCD_SYNCER_REPLICA_PEER_URLS
              $patch: delete
            # An IPv6 address is put in brackets by etcd-syncer.
            - name: ETCD_SYNCER_ADVERTISE_STATUS
              value: $(NODE_ADDRESS):2391
            - name: ETCD_SYNCER_ADVERTISE_PEER_URL
              value: http://$(NODE_ADDRESS):2390
