#!/usr/bin/env bash
#
# Installs helm, kustomize and yq into the cache that also holds etcd, and prints their directory.
# They come from conda-forge if micromamba is installed, and are built with Go otherwise.
set -euo pipefail
# shellcheck source=../tools/cache.sh
source "$(dirname "$0")/../tools/cache.sh"

helm=4.2.0
kustomize=5.8.1
yq=4.53.2

install_tools() {
  if has_micromamba; then
    from_conda_forge "kubernetes-helm=$helm" "kustomize=$kustomize" "go-yq=$yq"
  else
    from_go "helm.sh/helm/v4/cmd/helm@v$helm"
    from_go "github.com/mikefarah/yq/v4@v$yq"
    from_go "sigs.k8s.io/kustomize/kustomize/v5@v$kustomize"
  fi
}

install_once chart-tools "$helm-$kustomize-$yq" install_tools
echo "$prefix/bin"
