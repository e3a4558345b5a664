#!/usr/bin/env bash
#
# Builds kube-apiserver, kubeadm and kubectl for the soak tests, from the Go module proxy, into a
# cache directory outside the repository, and prints that directory.
#
#   tests/kubernetes/install.sh [VERSION]
#
# The cache is ${ETCD_SYNCER_TEST_CACHE:-${XDG_CACHE_HOME:-~/.cache}/etcd-syncer}/kubernetes. A build
# takes minutes and 2 GB of memory.

set -euo pipefail
# shellcheck source=../tools/cache.sh
source "$(dirname "$0")/../tools/cache.sh"

version="${1:-1.36.3}"
cache="$cache_root/kubernetes"

log() {
  printf 'install.sh: %s\n' "$*" >&2
}

# A module of our own that has the requirements of Kubernetes. Its go.mod takes the libraries that
# are published beside it (k8s.io/api and so on) from its source tree, which the proxy does not have;
# their releases are numbered 0.X.Y for Kubernetes 1.X.Y.
write_module() {
  local module="$1" libraries="v${version/#1./0.}" kubernetes
  kubernetes="$(cd "$module" && go mod download -json "k8s.io/kubernetes@v$version" |
    sed -n 's/^\t"Dir": "\(.*\)",$/\1/p')"
  [[ -n "$kubernetes" ]] || { log "the module proxy has no k8s.io/kubernetes v$version"; return 1; }
  sed -e 's|^module .*|module kubernetes-binaries|' \
    -e "s|^\(\tk8s\.io/[a-z-]*\) v0\.0\.0$|\1 $libraries|" \
    -e "s|=> \./staging/src/\(.*\)|=> \1 $libraries|" "$kubernetes/go.mod" >"$module/go.mod"
  printf 'require k8s.io/kubernetes v%s\n' "$version" >>"$module/go.mod"
  install -m 644 "$kubernetes/go.sum" "$module/go.sum"
}

# The directory appears in one rename: if it exists, it is complete.
build() {
  local scratch="$1" found
  mkdir "$scratch/module" "$scratch/out"
  write_module "$scratch/module"
  (
    cd "$scratch/module"
    CGO_ENABLED=0 go build -mod=mod -trimpath -p 2 \
      -ldflags="-s -w -X k8s.io/component-base/version.gitVersion=v$version" \
      -o "$scratch/out/" k8s.io/kubernetes/cmd/{kube-apiserver,kubeadm,kubectl} >&2
  )
  found="$("$scratch/out/kube-apiserver" --version)"
  if [[ "$found" != "Kubernetes v$version" ]]; then
    log "the kube-apiserver that was built is '$found'"
    return 1
  fi
  mv -T "$scratch/out" "$cache/$version"
}

mkdir -p "$cache"
exec 9>"$cache/.$version.lock"
flock 9
if [[ ! -d "$cache/$version" ]]; then
  require go
  log "building Kubernetes $version into $cache/$version"
  scratch="$(mktemp -d "$cache/.install.XXXXXX")"
  trap 'rm -rf "$scratch"' EXIT
  build "$scratch"
fi
echo "$cache/$version"
