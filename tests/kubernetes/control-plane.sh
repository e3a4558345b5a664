#!/usr/bin/env bash
#
# Installs kube-apiserver, kube-controller-manager, kube-scheduler and kubectl from conda-forge into
# the cache that also holds etcd, and prints their directory. Needs micromamba.
#
#   tests/kubernetes/control-plane.sh [VERSION]
set -euo pipefail
# shellcheck source=../tools/cache.sh
source "$(dirname "$0")/../tools/cache.sh"

version="${1:-1.34.3}"

install_kubernetes() {
  from_conda_forge "kubernetes-server=$version" "kubernetes-client=$version"
}

install_once control-plane "$version" install_kubernetes
echo "$prefix/bin"
