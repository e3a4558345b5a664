# shellcheck shell=bash
# Follows the guide "Back up a Kubernetes cluster" and its runbooks. This host is the workstation, and
# has the bucket. n1 is the control plane, and n2 runs the workloads.

guide=docs/start/kubernetes-backup.md
undo=deploy/runbooks/undo.md
restore=deploy/runbooks/restore.md
files=$ROOT/tests/kubernetes/kubeadm
home=$CLUSTER_DIR/n1/home
export KEY_ID=kubeadm SECRET_KEY=only-for-this-test

# Arguments: NODE SCRIPT. The script has only the node's own programs.
on() {
  timeout 600 "$ROOT/tests/kubernetes/cluster.sh" on "$1" env -i HOME="$CLUSTER_DIR/$1/home" \
    PATH=/usr/local/bin:/usr/sbin:/usr/bin KUBECONFIG=/etc/kubernetes/admin.conf bash -euo pipefail -c "$2"
}

# Arguments: BLOCK PAGE [SED-SCRIPT]
follow() {
  local block
  block=$(manual_block "$1" "$2" | sed "${3:-}")
  on n1 "set -x; $block"
}

etcdctl() {
  on n1 "$ETCD/etcdctl --cacert /etc/kubernetes/pki/etcd/ca.crt \
    --cert /etc/kubernetes/pki/etcd/server.crt --key /etc/kubernetes/pki/etcd/server.key $*"
}

revision() { etcdctl get x --write-out json | jq .header.revision; }

# The objects that only a backup brings back, with their UIDs.
objects() {
  kubectl get namespace/shop persistentvolume/ledger crd/widgets.example.com --output json
  kubectl get widgets --all-namespaces --output json
  kubectl -n shop get deployments,statefulsets,jobs,services,secrets,persistentvolumeclaims --output json
}

identities() { objects | jq -r '.items[] | [.kind, .metadata.uid, .status.phase, .data.token] | @tsv'; }

# Arguments: RELEASE. Whether the only pod of the ledger is writing with that release.
is_writing() {
  local pod
  pod=$(kubectl -n shop get pods --selector app=ledger --output 'jsonpath={.items[*].metadata.name}')
  [[ $(tail -n 1 volume/writers) == "$pod $1" ]]
}

is_recovered() { is_writing good && diff identities.txt <(identities); }

expect_recovered() {
  eventually 180 is_recovered
  kubectl -n shop rollout status statefulset/cache --timeout 60s
  expect "pods that wrote in turns" "" "$(uniq volume/writers | sort | uniq -d)"
  expect "the runs of the Job" 1 "$(wc -l < volume/migrations)"
}

last_undo() { grep '^ *etcd-syncer undo' | tail -n 1; }

# Arguments: [SED-SCRIPT]. The last printed command must undo the whole accident.
undo_deletion() {
  follow Search "$undo" "${1:-}" | tee history.txt
  ! grep "LEAVES OUT" history.txt || fail "the command is incomplete"
  follow Pause "$undo"
  on n1 "$(last_undo < history.txt) --yes"
  follow Resume "$undo"
  expect_recovered
}

backup_continues() {
  kubectl create configmap "$1"
  on n1 "etcd-syncer status --wait" | tee status.txt
  ! grep WARNING status.txt || fail "the status warns"
  eventually 30 on n1 "etcd-syncer show /registry/configmaps/default/$1"
}

# Runs the command that `restore` has printed to restored.txt.
restore_member() {
  on n1 "PATH=\$PATH:$ETCD; $(grep '^ *etcdutl' restored.txt)"
  follow "Start etcd" "$restore"
  eventually 240 kubectl get nodes
}

step "create the cluster"
mkdir -p bucket/backups
mkdir -m 777 volume
MINIO_ROOT_USER=$KEY_ID MINIO_ROOT_PASSWORD=$SECRET_KEY MINIO_BROWSER=off MINIO_UPDATE=off HOME=$PWD \
  "$MINIO" server --address 10.9.0.1:9000 bucket > minio.log 2>&1 &
sed "s/VERSION/$(kubeadm version --output short)/" "$files/cluster.yaml" > "$home/cluster.yaml"
on n1 "install -D $ROOT/tests/soak/undo/encryption.yaml /etc/kubernetes/pki/encryption.yaml
  kubeadm init --config cluster.yaml"
on n1 "cat /etc/kubernetes/admin.conf" > "$KUBECONFIG"
on n2 "kubeadm join 10.9.0.11:6443 --token abcdef.0123456789abcdef --skip-phases preflight \
  --discovery-token-unsafe-skip-ca-verification"
yq 'select(.kind == "CustomResourceDefinition")' "$ROOT/tests/soak/undo/cluster.yaml" | kubectl create --filename -
kubectl create namespace shop
kubectl wait --for condition=Established crd/widgets.example.com
sed "s|VOLUME|$PWD/volume|" "$files/shop.yaml" | kubectl apply --filename -
kubectl -n shop wait --for condition=Complete job/migration --timeout 120s
eventually 120 is_writing good
identities > identities.txt

step "set up the backup"
"$ROOT/deploy/package.sh" "$(command -v etcd-syncer)" "$(find image -name third-party-notices.txt)" \
  "$(dpkg --print-architecture)" packages
HOME=$PWD bash -euxo pipefail -c "$(manual_block Prepare "$guide" |
  sed 's|region=eu-central-1|endpoint=http://10.9.0.1:9000|')"
cp -r etcd-syncer-settings packages/*.deb "$home"
follow Install "$guide"
follow Start "$guide"
follow Save "$guide"
mv "$home/n1.tar.age" .

step "undo a deleted namespace"
kubectl delete namespace shop --timeout 120s
! on n1 "$(follow Search "$undo" | last_undo) --yes" 2> refusal.txt || fail "undo has not refused"
grep controllers-running refusal.txt
undo_deletion

step "undo a deleted CustomResourceDefinition"
kubectl delete crd widgets.example.com
undo_deletion 's|--namespace shop|--prefix /registry/|'

step "undo a bad release"
good=$(revision)
kubectl -n shop set env deployment/ledger RELEASE=bad
eventually 120 is_writing bad
follow Search "$undo" "s/shop/shop --show-values --since 45s/" | tee history.txt
grep -E '^ +\+ +value: bad$' history.txt
! on n1 "etcd-syncer undo --namespace shop --until-revision $good --yes" > undo.txt || fail "nothing is left to kubectl"
on n1 "$(grep '^ *kubectl replace' undo.txt)"
expect_recovered

step "show prints every object as kubectl does"
resources=$(kubectl api-resources --verbs list --output name |
  grep -vxE 'secrets|componentstatuses|events.events.k8s.io' | paste -sd,)
kubectl get "$resources" --all-namespaces --output json > kubectl.json
etcdctl snapshot save saved.db
mapfile -t keys < <(etcdctl get --prefix /registry/ --keys-only --rev "$("$ETCD/etcdutl" snapshot status \
  "$home/saved.db" --write-out json | jq .revision)" | grep .)
for key in "${keys[@]}"; do
  printf -- '---\nkey: "%s"\n' "$key"
  etcd-syncer show --snapshot "$home/saved.db" "$key" 2> show.log
done | yq --output-format json > shown.json
comparable='del(.key, .metadata.resourceVersion) | del(.. | nulls)'
# An object that has changed meanwhile is read again, from the archive.
jq -r --slurpfile shown shown.json "INDEX(\$shown[]; .metadata.uid) as \$by_uid | .items[] |
  \$by_uid[.metadata.uid] as \$other | select(($comparable) != (\$other | $comparable)) |
  [.metadata.uid, .metadata.resourceVersion, \$other.key] | @tsv" kubectl.json > changed.tsv
while read -r uid version key; do
  diff <(jq -S ".items[] | select(.metadata.uid == \"$uid\") | $comparable" kubectl.json) \
    <(on n1 "etcd-syncer show '$key' --until-revision $version" < /dev/null |
      yq --output-format json | jq -S "$comparable")
done < changed.tsv
jq -r '"\(.items | length) objects of \([.items[].kind] | unique | length) kinds are equal"' kubectl.json

step "restore after the kubelet has restarted etcd without its data"
backup_continues before-the-loss
on n1 "rm -r /var/lib/etcd/member; pkill -KILL -x etcd"
eventually 180 on n1 "etcd-syncer archive --json | jq --exit-status '.latest | length == 2'"
! on n1 "etcd-syncer restore restored.db" 2> candidates.txt || fail "restore has chosen a history"
cat candidates.txt
on n1 "$(grep -o 'etcd-syncer restore [^`]*' candidates.txt | head -n 1)" | tee restored.txt
follow "Stop etcd" "$restore"
restore_member
kubectl get configmap before-the-loss
expect_recovered
backup_continues after-the-loss

step "restore a wiped control plane"
writer=$(tail -n 1 volume/writers)
on n1 'systemctl kill --signal KILL etcd-syncer; systemctl disable --now etcd-syncer; systemctl stop kubelet
  pkill -KILL "^(etcd|kube-.*|busybox)$"
  dpkg --purge etcd-syncer
  rm -r /etc/kubernetes /etc/etcd-syncer /etc/systemd/system/etcd-syncer.service.d /var/lib/{etcd*,kubelet} ./*'
cp -r etcd-syncer-settings packages/*.deb n1.tar.age "$home"
follow Install "$guide"
follow "Rebuild a node" "$restore"
on n1 "etcd-syncer restore restored.db" | tee restored.txt
restore_member
follow "Finish a rebuilt node" "$restore"
on n1 "grep kubelet-client-current.pem /etc/kubernetes/kubelet.conf"
follow "Check the nodes" "$restore"
kubectl get configmap after-the-loss
expect_recovered
expect "the pod that writes" "$writer" "$(tail -n 1 volume/writers)"
backup_continues after-the-wipe
on n1 "systemctl stop etcd-syncer"
