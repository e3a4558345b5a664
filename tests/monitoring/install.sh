#!/usr/bin/env bash
# Prints the path of promtool, which checks the alerts. It is the one on PATH, or that of Debian's package
# `prometheus`, which is unpacked into a cache directory and not installed.
set -euo pipefail

if command -v promtool; then
  exit
fi
cache="${ETCD_SYNCER_TEST_CACHE:-${XDG_CACHE_HOME:-${HOME:?HOME is not set}/.cache}/etcd-syncer}/prometheus"
if [ ! -x "$cache/promtool" ]; then
  if ! command -v apt-get dpkg > /dev/null; then
    echo "promtool is missing: install Prometheus, which has it" >&2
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
  mv usr/bin/promtool "$cache/promtool"
fi
echo "$cache/promtool"
