#!/usr/bin/env bash
#
# Tests the image, the chart and the commands of docs/guides/kubernetes.md on a real cluster with three
# nodes, and the backup of a kubeadm cluster. cluster.sh lists the requirements. Each scenario
# gets a new cluster.
#
#   tests/kubernetes/soak.sh ARCHIVE [sites|failover|operations|archive|kubeadm|kustomize|fleet|thousand]...
#
# ARCHIVE comes from `make image`. With ETCD_SYNCER_KEEP=1, a failed scenario leaves its cluster up.
set -euo pipefail

here=$(dirname "$(realpath "$0")")
export ROOT=${here%/tests/kubernetes}
cluster=$here/cluster.sh

if [[ ${1:-} == _scenario ]]; then
  # shellcheck source=scene.sh
  source "$here/scene.sh"
  trap '(($? == 0)) || { kubectl get pods --output wide; kubectl logs --prefix --tail 20 \
    --selector app.kubernetes.io/name=etcd-syncer | tail -n 100; }' EXIT
  # shellcheck disable=SC1090
  source "$here/scenarios/$2.sh"
  step "$2 passed"
  exit
fi

archive=$(realpath "${1:?usage: $0 ARCHIVE [SCENARIO...]}")
scenarios=("${@:2}")
((${#scenarios[@]} > 0)) || scenarios=(sites failover operations archive kubeadm kustomize fleet thousand)
for scenario in "${scenarios[@]}"; do
  [[ -f $here/scenarios/$scenario.sh ]] || { echo "unknown scenario $scenario" >&2; exit 64; }
done
ETCD=$("$ROOT/tests/tools/etcd/install.sh" 3.6 | cut -d' ' -f2-)
ZOOKEEPER=$("$ROOT/tests/tools/zookeeper/install.sh" 3.9)
MINIO=$("$ROOT/tests/tools/s3/install.sh")
CLUSTER_DIR=$(mktemp -u "${TMPDIR:-/tmp}/cluster.XXXXXX")
export ETCD MINIO ZOOKEEPER CLUSTER_DIR

clean_up() {
  if [[ -n ${ETCD_SYNCER_KEEP:-} && -e $CLUSTER_DIR ]]; then
    echo "stop the cluster with: CLUSTER_DIR=$CLUSTER_DIR $cluster down" >&2
  else
    "$cluster" down
  fi
}
trap clean_up EXIT

for scenario in "${scenarios[@]}"; do
  if [[ $scenario == kubeadm ]]; then
    "$cluster" hosts 2
  else
    "$cluster" up 3
    "$cluster" load "$archive"
  fi
  work=$CLUSTER_DIR/work
  mkdir -p "$work/image"
  cp -r "$ROOT/deploy" "$work"
  # Commands outside the pods use the image's binary too.
  layer=$(tar -xOf "$archive" manifest.json | jq -r '.[0].Layers[0]')
  tar -xOf "$archive" "$layer" | tar -x -C "$work/image"
  (cd "$work" && PATH=$work/image/usr/local/bin:$PATH "$cluster" in "$here/soak.sh" _scenario "$scenario")
  "$cluster" down
done
