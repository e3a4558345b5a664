apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
  - disruption-budget.yaml
  - network-policy.yaml
  - service.yaml
  - stateful-set.yaml
configurations:
  - name-reference.yaml
labels:
  - pairs:
      app.kubernetes.io/name: etcd-syncer
