# For pods or nodes with IPv6 addresses. Also replace 0.0.0.0 with [::] in listen-peer-url of the
# overlay's etcd-syncer.yaml.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
patches:
  - patch: |-
      apiVersion: apps/v1
      kind: StatefulSet
      metadata:
        name: etcd-syncer
      spec:
        template:
          spec:
            containers:
              - name: etcd-syncer
                env:
                  - name: ETCD_SYNCER_LISTEN_STATUS
                    value: "[::]:2391"
