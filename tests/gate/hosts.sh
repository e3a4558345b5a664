#!/usr/bin/env bash
#
# Runs the shipped binary on distributions with an older and a newer glibc than the builder's, each
# in a container without a network.
#
#   tests/gate/hosts.sh BINARY
set -euo pipefail
binary=$(realpath "${1:?usage: $0 BINARY}")
cd "$(dirname "$0")/../.."
# shellcheck source=containers.sh
source tests/gate/containers.sh

for suite in trixie bullseye; do
  create_host "$suite" "$HOST_PACKAGES"
  echo "Debian $suite, with RHEL's nsswitch.conf"
  in_container names.sh "files dns myhostname"
  echo "Debian $suite, with Fedora's nsswitch.conf"
  in_container names.sh "files myhostname mdns4_minimal [NOTFOUND=return] resolve [!UNAVAIL=return] dns"
done

echo "Debian $suite, under systemd"
cp deploy/etcd-syncer{.service,-drill.service,-drill.timer} "$root/etc/systemd/system"
under_systemd service.sh
