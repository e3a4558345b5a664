# For a primary whose members cannot resolve or reach pods. The instances use their nodes' addresses,
# so the learner needs a URL for every eligible node: list them in the option replica-peer-urls.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
patches:
  - path: stateful-set.yaml
  # A NetworkPolicy does not apply to pods in the host's network.
  - patch: |-
      $patch: delete
      apiVersion: networking.k8s.io/v1
      kind: NetworkPolicy
      metadata:
        name: etcd-syncer
