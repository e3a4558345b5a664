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
cache="$cache_root/prometheus"
if [ ! -x "$cache/$program" ]; then
  if ! command -v apt-get dpkg > /dev/null; then
    echo "$program is missing: install Prometheus" >&2
    exit 1
  fi
  mkdir -p "$cache"
  scratch=$(mktemp -d "$cache/.install.XXXXXX")
  trap 'rm -rf "$scratch"' EXIT
  cd "$scratch"
  # Without package lists the download fails: fetch them and try once more.
  { apt-get download prometheus || { apt-get update && apt-get download prometheus; }; } >&2
  dpkg -x ./*.deb .
  # In one step, as others may be doing the same.
  mv usr/bin/promtool usr/bin/prometheus "$cache"
fi
echo "$cache/$program"
