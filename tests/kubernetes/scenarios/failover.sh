# shellcheck shell=bash
# The manual's flat stream, with TLS and passwords, from installation to a failover under writes.

# Both log in by certificate, which also works without a quorum.
primary() { ctl https primary 10.0.0.1 "$@"; }
standby() { ctl https standby 10.1.0.1 "$@"; }
has_key() { [[ -n $(standby get "$1") ]]; }

expect_replication() {
  kubectl rollout status statefulset/dr-orders --timeout 180s
  primary put "/app/after/$1" x
  eventually 60 has_key "/app/after/$1"
  eventually 60 run_manual "In a pod" 's/ status / status --all-streams /'
  expect_no_restarts
}

step "start the primary and the standby, each with its own CA"
use_namespace sync
pods='DNS:*.dr-orders.sync.svc.cluster.local'
# Members on this host connect to the pods from 10.9.0.1.
certificate primary primary-ca IP:10.0.0.1,IP:10.0.0.2,IP:10.0.0.3,IP:10.9.0.1
certificate standby standby-ca IP:10.1.0.1
certificate orders-peer primary-ca "$pods"
certificate orders-primary primary-ca DNS:client
certificate orders-standby standby-ca DNS:client
certificate orders-standby-peer standby-ca "$pods"
certificate orders-status status-ca "$pods"
mkdir orders-{primary,standby}-password
echo first-secret > orders-primary-password/password
echo second-secret > orders-standby-password/password
for secret in orders-*; do
  kubectl create secret generic "$secret" --from-file "$secret"
done
start_etcd https primary 10.0.0.{1,2,3}
start_etcd https standby 10.1.0.1
# Without a quorum, etcd accepts no password, so `promote` reads the survivor as orders-primary.
for user in root etcd-syncer:first-secret orders-primary primary standby; do
  case $user in
    *:*) primary user add "$user" ;;
    *) primary user add "$user" --no-password ;;
  esac
  primary user grant-role "${user%:*}" root
done
primary auth enable
(
  count=0
  while sleep 0.1; do
    primary put "/app/load/$((++count))" "$count" > /dev/null 2>&1 || true
  done
) &
writer=$!

step "install, and attach as a Job"
values=$(manual_block "Flat values")
echo "$values" > values.yaml
run_manual_flat Install
expect "the learner's URLs" 2 \
  "$(primary member list --write-out json | jq '.members[] | select(.isLearner) | .peerURLs | length')"
expect_replication install
standby auth status | grep 'Authentication Status: true'
run_manual "As a Job"
run_manual_flat Save
KUBECONFIG=/dev/null run_manual_flat "On any host"

step "delete each pod, then both"
for pods in dr-orders-0 dr-orders-1 "dr-orders-0 dr-orders-1"; do
  xargs kubectl delete pod <<< "$pods"
  expect_replication "delete/$pods"
done

step "drain a node"
node=$(kubectl get pod dr-orders-0 --output 'jsonpath={.spec.nodeName}')
kubectl drain "$node" --delete-emptydir-data --timeout 120s
expect_replication drain
kubectl uncordon "$node"

step "drain a node while the standby is frozen, so that no pod is ready"
signal_members STOP 10.1.0.1
kubectl wait --for=condition=Ready=false pod/dr-orders-{0,1} --timeout 90s
node=$(kubectl get pod dr-orders-1 --output 'jsonpath={.spec.nodeName}')
kubectl drain "$node" --delete-emptydir-data --timeout 120s
kubectl uncordon "$node"
signal_members CONT 10.1.0.1
expect_replication second-drain

step "upgrade the release"
before=$(pod_ids etcd-syncer/stream=orders)
yq -i '.streams.orders.config.check-every = "30m"' values.yaml
helm upgrade dr deploy/helm/etcd-syncer --values values.yaml --wait --timeout 180s
expect_replication upgrade
[[ $(pod_ids etcd-syncer/stream=orders) != "$before" ]] || fail "the upgrade restarted no pod"

step "cut off the learner, write an entry that it misses, and kill two of three members"
ip rule add from 10.0.0.0/24 to 10.244.0.0/16 sport 2380 blackhole
ip rule add to 10.244.0.0/16 dport 2390 blackhole
primary put /app/only-on-the-survivor x
signal_members KILL 10.0.0.2 10.0.0.3
kill "$writer"
sleep 10
! has_key /app/only-on-the-survivor || fail "the entry reached the standby too early"

step "promote from a pod, and compare"
contents primary > primary.keys
run_manual_flat "Fail over" 's/ -it / /; s/ promote/ promote --yes/'
has_key /app/only-on-the-survivor || fail "the survivor's entry was lost"
contents standby > standby.keys
diff primary.keys standby.keys
echo "$(wc -l < standby.keys) keys are equal"
standby put /app/after/failover x

step "the pods keep running, also after a restart"
sleep 20
expect_no_restarts
kubectl delete pod dr-orders-0
kubectl rollout status statefulset/dr-orders --timeout 120s
sleep 20
expect_no_restarts

step "stop the stream"
run_manual Stop
eventually 60 no_instances etcd-syncer/stream=orders
