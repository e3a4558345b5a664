# For a primary without TLS whose members can resolve and reach the pods. Otherwise add
# ../../components/host-network and relax the policy in namespace.yaml. See docs/guides/kubernetes.md.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
namespace: etcd-syncer
resources:
  - namespace.yaml
  - ../../base
configMapGenerator:
  - name: etcd-syncer
    files: [etcd-syncer.yaml]
images:
  - name: etcd-syncer
    newTag: 0.8.0
