# shellcheck shell=bash
# An archive with two instances: on a shared claim, then with a claim each, and a restore in a pod.

upgrade() { helm upgrade dr deploy/helm/etcd-syncer --values values.yaml --wait --timeout 180s "$@"; }
account() { kubectl get pod dr-orders-0 --output 'jsonpath={.spec.serviceAccountName}'; }
instance_ids() { cat volumes/data-dr-orders-{0,1}/lock; }

# Arguments: CLAIM ACCESS-MODE. The cluster has no provisioner, but every node sees this directory.
volume_for() {
  install -d -o 65532 -g 65532 "volumes/$1"
  kubectl create --filename - << END
apiVersion: v1
kind: PersistentVolume
metadata: {name: $1}
spec:
  accessModes: [$2]
  capacity: {storage: 8Gi}
  claimRef: {namespace: sync, name: $1}
  hostPath: {path: $PWD/volumes/$1}
END
}

shared_claim() {
  volume_for "$1" ReadWriteMany
  kubectl create --filename - << END
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: $1}
spec: {accessModes: [ReadWriteMany], resources: {requests: {storage: 8Gi}}}
END
}

archive_has_both_keys() {
  etcd-syncer restore --archive "file://$PWD/volumes/archive" --stream orders --force --json probe.db |
    jq --exit-status '.keys == 2'
}

step "two instances share a claim"
use_namespace sync
start_etcd http primary 10.0.0.1
start_etcd http standby 10.1.0.1
ctl http - 10.0.0.1 put /app/first 1
shared_claim archive
shared_claim spool
cat > values.yaml << 'END'
streams:
  orders:
    serviceAccount: {create: true}
    dataVolume: {persistentVolumeClaim: {claimName: spool}}
    volumes: [{name: archive, persistentVolumeClaim: {claimName: archive}}]
    volumeMounts: [{name: archive, mountPath: /archive}]
    config:
      primary-endpoints: http://10.0.0.1:2379
      standby-endpoints: http://10.1.0.1:2379
      archive: file:///archive
END
run_manual_flat Install
ls volumes/spool/dr-orders-{0,1}/lock
expect "the account" dr-orders "$(account)"
expect_no_restarts

step "change to a claim per instance"
volume_for data-dr-orders-0 ReadWriteOnce
volume_for data-dr-orders-1 ReadWriteOnce
yq -i '.streams.orders |= (del(.dataVolume) | .persistence.enabled = true)' values.yaml
run_manual "Change persistence"

step "the data directories outlive the pods"
before=$(instance_ids)
upgrade --set streams.orders.serviceAccount.create=false
expect "the account" default "$(account)"
expect "the instance IDs" "$before" "$(instance_ids)"

step "lose the primary, and copy a restored snapshot out"
ctl http - 10.0.0.1 put /app/second 2
expected=$(contents ctl http - 10.0.0.1)
eventually 90 archive_has_both_keys
signal_members KILL 10.0.0.1
run_manual Restore 's/--image=[^ ]*/--image=sandbox:local/'
[[ ! -e volumes/data-dr-orders-0/restored.db ]] || fail "the snapshot is still in the pod"
"$ETCD/etcdutl" snapshot restore restored.db --name 10.0.0.2 --data-dir 10.0.0.2.etcd \
  --initial-cluster 10.0.0.2=http://10.0.0.2:2380 --initial-advertise-peer-urls http://10.0.0.2:2380
start_etcd http restored 10.0.0.2
expect "the restored keys" "$expected" "$(contents ctl http - 10.0.0.2)"
