# Replicates the etcd of this kubeadm cluster. The instances run on the control plane nodes and use
# kubeadm's certificates. See docs/guides/kubeadm.md.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
namespace: kube-system
resources:
  - ../../base
components:
  - ../../components/host-network
configMapGenerator:
  - name: etcd-syncer
    files: [etcd-syncer.yaml]
images:
  - name: etcd-syncer
    newTag: 0.8.0
patches:
  - path: stateful-set.yaml
