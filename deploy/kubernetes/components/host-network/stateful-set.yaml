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
            # The program puts an IPv6 address in brackets.
            - name: ETCD_SYNCER_ADVERTISE_PEER_URL
              value: http://$(NODE_ADDRESS):2390
