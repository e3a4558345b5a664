#!/usr/bin/env bash
#
# Installs kube-apiserver, kube-controller-manager, kube-scheduler and kubectl from conda-forge into
# the cache that also holds etcd, and prints their directory. Needs micromamba.
#
#   tests/kubernetes/control-plane.sh [VERSION]
set -euo pipefail

version="${1:-1.34.3}"
cache="${ETCD_SYNCER_TEST_CACHE:-${XDG_CACHE_HOME:-${HOME:?HOME is not set}/.cache}/etcd-syncer}/control-plane"
target="$cache/$version"

mkdir -p "$cache"
exec 9> "$cache/.lock"
flock 9
# A conda environment cannot be renamed, so a file marks it as complete.
if [[ ! -e "$target/complete" ]]; then
  if ! command -v micromamba > /dev/null; then
    echo "control-plane.sh: micromamba is needed to install Kubernetes from conda-forge" >&2
    exit 1
  fi
  echo "control-plane.sh: installing Kubernetes $version into $target" >&2
  rm -rf "$target"
  micromamba create --yes --quiet --prefix "$target" --override-channels --channel conda-forge \
    "kubernetes-server=$version" "kubernetes-client=$version" >&2
  touch "$target/complete"
fi
echo "$target/bin"
