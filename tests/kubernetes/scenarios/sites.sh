# shellcheck shell=bash
# The manual's two sites, with TLS, passwords and two instances: a round trip under writes, without
# a change to the release. Then a failover, and the return of the lost site with a write of its own.

declare -A addresses=([paris]=10.0.0.1 [berlin]=10.1.0.1)

# Arguments: SITE ARGUMENT... Runs etcdctl.
at() { ctl https "$1" "${addresses[$1]}" "${@:2}"; }
job() { deploy/helm/job.sh dr orders "$@"; }
has_key() { [[ -n $(at "$1" get "$2") ]]; }
is_frozen() { [[ -n $(at "$1" alarm list) ]]; }
learner_urls() { at "$1" member list --write-out json | jq '[.members[] | select(.isLearner).peerURLs[]] | length'; }

# Arguments: TEXT. Both instances must report this state, followed by the sites' roles.
instances_report() {
  local pod found
  for pod in dr-orders-{0,1}; do
    found=$(curl --silent --show-error --noproxy '*' --max-time 5 --cacert status-ca.crt \
      "https://$pod.dr-orders.sync.svc.cluster.local:2391/status" |
      jq -r '[.verdict.state, (.sites[] | "\(.name)=\(.role)")] | join(" ")')
    [[ $found == "$1" ]] || { echo "$pod reports '$found'"; return 1; }
  done
}

# Arguments: PRIMARY STANDBY
expect_replication() {
  local key=/app/marker/$SECONDS
  at "$1" put "$key" x
  eventually 60 has_key "$2" "$key"
  eventually 60 instances_report "in_sync $1=primary $2=standby"
  expect "the learner's URLs in $1" 2 "$(learner_urls "$1")"
  expect "the learner's URLs in $2" 0 "$(learner_urls "$2")"
  kubectl rollout status statefulset/dr-orders --timeout 180s
  expect_no_restarts
}

# Arguments: FROM TO COMMAND... Runs a switchover while a client writes to the primary.
switch_under_writes() {
  local count=0 writer
  while sleep 0.1; do
    if at "$1" put "/app/load/$1/$((++count))" x &> "$1.response"; then echo "/app/load/$1/$count"; fi
    # The switchover waits for its clients to leave.
    if grep -qE "corrupt cluster|space exceeded" "$1.response"; then break; fi
  done > "$1.acknowledged" &
  writer=$!
  eventually 60 test -s "$1.acknowledged"
  "${@:3}"
  wait "$writer"
  ! at "$1" put /app/too-late x 2> /dev/null || fail "$1 still accepts writes"
  expect "acknowledged writes that $2 is missing" "" \
    "$(comm -23 <(sort "$1.acknowledged") <(at "$2" get --prefix /app/load/ --keys-only | sort))"
  eventually 60 instances_report "promoted $2=primary $1=replaced"
  at "$2" put "/app/before-rejoin/$1" x
}

step "give each site its own CA, and start paris"
use_namespace sync
pods='DNS:*.dr-orders.sync.svc.cluster.local'
# Members on this host connect to the pods from 10.9.0.1.
certificate paris paris-ca IP:10.0.0.1,IP:10.0.0.2,IP:10.0.0.3,IP:10.9.0.1
certificate berlin berlin-ca IP:10.1.0.1,IP:10.9.0.1
certificate orders-status status-ca "$pods"
for site in paris berlin; do
  certificate "orders-$site-client" "$site-ca" DNS:client
  certificate "orders-$site-peer" "$site-ca" "$pods"
  mkdir "orders-$site-password"
  echo "$site-secret" > "orders-$site-password/password"
done
for secret in orders-*; do
  kubectl create secret generic "$secret" --from-file "$secret"
done
start_etcd https paris 10.0.0.{1,2,3}
at paris user add etcd-syncer:paris-secret
for user in root paris berlin; do
  at paris user add "$user" --no-password
done
for user in root paris berlin etcd-syncer; do
  at paris user grant-role "$user" root
done
at paris auth enable
at paris put /app/first x

step "install, seed berlin, and attach as a Job"
values=$(manual_block values.yaml)
echo "$values" > values.yaml
run_manual Install '/helm install/!d'
run_manual Save
run_manual Seed
"$ETCD/etcdutl" snapshot restore seed.db --name 10.1.0.1 --data-dir 10.1.0.1.etcd --initial-cluster-token berlin \
  --initial-cluster 10.1.0.1=https://10.1.0.1:2380 --initial-advertise-peer-urls https://10.1.0.1:2380
start_etcd https berlin 10.1.0.1
run_manual Install '/helm install/d'
expect_replication paris berlin
before=$(pod_ids etcd-syncer/stream=orders)

step "move to berlin, and rejoin paris, in a pod"
switch_under_writes paris berlin run_manual "Switch over" 's/ -it / /; s/ switch / switch --yes --clients-reconfigured /'
run_manual Rejoin 's/ -it / /; s/ rejoin / rejoin --yes /'
expect_replication berlin paris
run_manual "In a pod"
run_manual "As a Job"

step "move back to paris, and rejoin berlin, as Jobs"
switch_under_writes berlin paris run_manual "Fail back" '/rejoin/d; s/ switch / switch --clients-reconfigured /'
run_manual "Fail back" /switch/d
expect_replication paris berlin
expect "the keys" "$(contents at paris)" "$(contents at berlin)"
expect "the pods" "$before" "$(pod_ids etcd-syncer/stream=orders)"
KUBECONFIG=/dev/null run_manual "On any host"

step "stop the stream, lose paris with an unreplicated write, and fail over as a Job"
run_manual Stop
eventually 60 no_instances etcd-syncer/stream=orders
at paris put /app/only-in-paris x
signal_members KILL 10.0.0.{1,2,3}
job promote --to berlin --yes

step "paris returns, and new pods freeze it"
start_etcd https paris 10.0.0.{1,2,3}
helm upgrade dr deploy/helm/etcd-syncer --values values.yaml --wait --timeout 180s
eventually 60 is_frozen paris
eventually 60 instances_report "promoted berlin=primary paris=replaced"

step "rejoin paris as a Job while the stream is stopped, and start the pods in the new direction"
run_manual Stop
eventually 60 no_instances etcd-syncer/stream=orders
! job rejoin paris --yes > refused.log 2>&1 || fail "rejoin saved the unreplicated write in an emptyDir"
grep -q directory-not-durable refused.log || fail "$(cat refused.log)"
install -d -o 65532 -g 65532 saved
helm upgrade dr deploy/helm/etcd-syncer --reuse-values --set "streams.orders.dataVolume.hostPath.path=$PWD/saved"
job rejoin paris --yes | tee rejoin.log
ls saved/old-primary-*.db
grep -q /app/only-in-paris rejoin.log || fail "rejoin did not list the unreplicated write"
helm upgrade dr deploy/helm/etcd-syncer --values values.yaml --wait --timeout 180s
expect_replication berlin paris
expect "the keys" "$(contents at berlin)" "$(contents at paris)"
