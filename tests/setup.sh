#!/usr/bin/env bash
# Installs the tools that a target of the Makefile needs.
#
#   tests/setup.sh build    protoc
#   tests/setup.sh dist     also jq
#   tests/setup.sh fast     also openssl
#   tests/setup.sh lint     the linters
#   tests/setup.sh chart    jq, CA roots, helm, kustomize, yq (needs micromamba or Go)
#   tests/setup.sh cluster  a Kubernetes cluster with nodes (needs micromamba)
#   tests/setup.sh soak     PostgreSQL, Patroni, libfaketime, a Kubernetes control plane (needs micromamba)
#   tests/setup.sh          protoc, openssl, HAProxy, socat, four versions of etcd, two of ZooKeeper, Prometheus,
#                           MinIO, Azurite, age, lz4, and the tools for `chart`
#
# Debian's packages are installed only for root. For other users, the script prints the command.
set -euo pipefail

here=$(cd "$(dirname "$0")" && pwd)
# Where Debian installs haproxy.
PATH=$PATH:/usr/sbin

# Arguments: PROGRAM:PACKAGE...
need() {
  local pair missing=()
  for pair in "$@"; do
    command -v "${pair%:*}" > /dev/null || missing+=("${pair#*:}")
  done
  ((${#missing[@]} > 0)) || return 0
  if ! command -v apt-get > /dev/null || [ "$(id -u)" != 0 ]; then
    echo "tools are missing; on Debian: sudo apt-get install ${missing[*]}" >&2
    exit 1
  fi
  echo "installing ${missing[*]}" >&2
  apt-get update -qq
  DEBIAN_FRONTEND=noninteractive apt-get install -y -qq "${missing[@]}" > /dev/null
}

java=(javac:default-jdk-headless mvn:maven)
need protoc:protobuf-compiler
case ${1:-all} in
  build) ;;
  dist) need jq:jq ;;
  fast) need openssl:openssl ;;
  lint)
    need shellcheck:shellcheck pyflakes3:pyflakes3 go:golang-go npm:npm "${java[@]}"
    cd "$here/lint"
    [ node_modules -nt package-lock.json ] || npm ci --no-audit --no-fund
    ;;
  chart)
    need jq:jq update-ca-certificates:ca-certificates
    "$here/kubernetes/tools.sh" > /dev/null
    ;;
  cluster)
    need jq:jq ip:iproute2 pgrep:procps
    "$here/kubernetes/cluster.sh" install > /dev/null
    ;;
  soak)
    need pg_ctlcluster:postgresql faketime:faketime ip:iproute2
    "$here/patroni/install.sh"
    "$here/kubernetes/control-plane.sh"
    ;;
  all)
    need curl:curl openssl:openssl haproxy:haproxy socat:socat python3:python3 ip:iproute2 \
      go:golang-go npm:npm age:age lz4:lz4 "${java[@]}"
    "$here/etcd/install.sh"
    # The last 3.6 whose members read a peer's stream without a timeout.
    "$here/etcd/install.sh" 3.6.17
    "$here/zookeeper/install.sh"
    "$here/monitoring/install.sh"
    "$here/monitoring/install.sh" prometheus
    "$here/s3/install.sh"
    "$here/azure/install.sh"
    "$0" chart
    ;;
  *)
    echo "usage: $0 [build|dist|fast|lint|chart|cluster|soak]" >&2
    exit 64
    ;;
esac
