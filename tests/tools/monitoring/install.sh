#!/usr/bin/env bash
# Prints the path of promtool, which checks the alerts, or with the argument `prometheus` that of the server. It is
# the one on PATH, or that of Debian's package `prometheus`, which is unpacked into a cache directory and not installed.
set -euo pipefail
# shellcheck source=../cache.sh
source "$(dirname "$0")/../cache.sh"

program=${1:-promtool}
if command -v "$program"; then
  exit
fi

install_prometheus() {
  from_debian "$prefix" prometheus
  # Since Debian 13, promtool has a package of its own.
  [[ -x $prefix/usr/bin/promtool ]] || from_debian "$prefix" promtool
}

install_once prometheus packaged install_prometheus
echo "$prefix/usr/bin/$program"
