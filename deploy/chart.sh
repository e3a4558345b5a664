#!/usr/bin/env bash
# Packages the Helm chart. REPOSITORY becomes the default for its image.
#
#   deploy/chart.sh DIRECTORY [REPOSITORY]
set -euo pipefail
out=$(realpath -m "${1:?usage: deploy/chart.sh DIRECTORY [REPOSITORY]}")
repository=${2:-}
cd "$(dirname "$0")/.."
PATH=$(tests/kubernetes/tools.sh):$PATH

work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cp -rL deploy/helm/etcd-syncer "$work"
# Unlike yq, sed keeps the layout of the file, which `helm show values` prints.
[[ -z $repository ]] || sed -i "s|^\( *repository: \)etcd-syncer$|\1$repository|" "$work/etcd-syncer/values.yaml"
helm package "$work/etcd-syncer" --destination "$out"
