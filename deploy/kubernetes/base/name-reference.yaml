# Makes kustomize update this annotation when it renames the Service. The pods derive their
# advertised addresses from it.
nameReference:
  - kind: Service
    version: v1
    fieldSpecs:
      - kind: StatefulSet
        path: spec/template/metadata/annotations/etcd-syncer-service
