#!/usr/bin/env bash
#
# Installs the shipped router on several releases of Debian, each with its own HAProxy, etcdctl and
# systemd, and moves a client through it.
#
#   tests/gate/routers.sh BINARY
set -euo pipefail
binary=$(realpath "${1:?usage: $0 BINARY}")
cd "$(dirname "$0")/../.."
# shellcheck source=containers.sh
source tests/gate/containers.sh

for release in bullseye=2.2 bookworm=2.6 forky=3.2; do
  echo "Debian ${release%=*}, with HAProxy ${release#*=}"
  create_host "${release%=*}" curl,dbus,etcd-client,haproxy,openssl,procps,socat,systemd
  cp -r deploy/haproxy "$root/opt"
  under_systemd router.sh "${release#*=}"
done
