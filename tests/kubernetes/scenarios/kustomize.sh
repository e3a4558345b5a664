# shellcheck shell=bash
# The plain overlay with a nameSuffix, by the manual's commands.

step "apply the overlay and attach in a pod"
start_etcd http primary 10.0.0.{1,2,3}
start_etcd http standby 10.1.0.{1,2,3}
kubectl config set-context --current --namespace etcd-syncer
echo 'nameSuffix: -eu' >> deploy/kubernetes/overlays/plain/kustomization.yaml
run_manual Kustomize 's/etcd-syncer-0/etcd-syncer-eu-0/; s|statefulset/etcd-syncer|&-eu|'

step "each instance replicates when the other is deleted"
has_key() { [[ -n $(ctl http - 10.1.0.1 get "$1") ]]; }
for pod in etcd-syncer-eu-{0,1}; do
  kubectl delete pod "$pod"
  ctl http - 10.0.0.1 put "/app/$pod" x
  eventually 60 has_key "/app/$pod"
  kubectl rollout status statefulset/etcd-syncer-eu --timeout 120s
done
eventually 60 kubectl exec etcd-syncer-eu-0 -- etcd-syncer status --all-streams
kubectl exec etcd-syncer-eu-1 -- etcd-syncer check
expect_no_restarts

step "kill the primary, and promote in the active instance's pod"
active=etcd-syncer-eu-0
kubectl exec "$active" -- etcd-syncer status || active=etcd-syncer-eu-1
signal_members KILL 10.0.0.{1,2,3}
kubectl exec "$active" -- etcd-syncer promote --yes
ctl http - 10.1.0.1 put /app/after x
sleep 20
expect_no_restarts
