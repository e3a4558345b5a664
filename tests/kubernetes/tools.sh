#!/usr/bin/env bash
#
# Installs helm, kustomize and yq into the cache that also holds etcd, and prints their directory.
# They come from conda-forge if micromamba is installed, and are built with Go otherwise.
set -euo pipefail

helm=4.2.0
kustomize=5.8.1
yq=4.53.2
cache="${ETCD_SYNCER_TEST_CACHE:-${XDG_CACHE_HOME:-${HOME:?HOME is not set}/.cache}/etcd-syncer}/chart-tools"
target="$cache/$helm-$kustomize-$yq"

mkdir -p "$cache"
exec 9> "$cache/.lock"
flock 9
# A conda environment cannot be renamed, so a file marks it as complete.
if [[ ! -e "$target/complete" ]]; then
  echo "tools.sh: installing helm, kustomize and yq into $target" >&2
  rm -rf "$target"
  if command -v micromamba > /dev/null; then
    micromamba create --yes --quiet --prefix "$target" --override-channels --channel conda-forge \
      "kubernetes-helm=$helm" "kustomize=$kustomize" "go-yq=$yq" >&2
  elif command -v go > /dev/null; then
    for program in "helm.sh/helm/v4/cmd/helm@v$helm" "github.com/mikefarah/yq/v4@v$yq" \
      "sigs.k8s.io/kustomize/kustomize/v5@v$kustomize"; do
      CGO_ENABLED=0 GOBIN="$target/bin" go install -trimpath "$program" >&2
    done
  else
    echo "tools.sh: micromamba or Go is needed to install helm" >&2
    exit 1
  fi
  touch "$target/complete"
fi
echo "$target/bin"
