# For the Prometheus operator.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
resources:
  - prometheus-rule.yaml
  - service-monitor.yaml
patches:
  # Admits the namespace of Prometheus to the status port.
  - target: {kind: NetworkPolicy}
    patch: |-
      - op: add
        path: /spec/ingress/1/from/-
        value: {namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: monitoring}}}
