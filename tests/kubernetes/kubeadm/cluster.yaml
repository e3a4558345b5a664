# The control plane is n1. The nodes have no network beyond the test, and so no add-ons.
apiVersion: kubeadm.k8s.io/v1beta4
kind: InitConfiguration
nodeRegistration: {imagePullPolicy: Never}
bootstrapTokens: [{token: abcdef.0123456789abcdef}]
skipPhases: [preflight, addon]
---
apiVersion: kubeadm.k8s.io/v1beta4
kind: ClusterConfiguration
kubernetesVersion: VERSION
controlPlaneEndpoint: 10.9.0.11:6443
dns: {disabled: true}
proxy: {disabled: true}
apiServer:
  extraArgs: [{name: encryption-provider-config, value: /etc/kubernetes/pki/encryption.yaml}]
---
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
cgroupDriver: cgroupfs
evictionHard: {memory.available: 1Mi}
failSwapOn: false
imageGCHighThresholdPercent: 100
makeIPTablesUtilChains: false
oomScoreAdj: 1
protectKernelDefaults: true
