#!/usr/bin/env bash
# Times `make demo` in a fresh clone of HEAD, with empty caches of cargo, Go and etcd.
set -euo pipefail
cd "$(dirname "$0")/../.."

scratch=$(mktemp -d)
trap 'chmod -R u+w "$scratch"; rm -rf "$scratch"' EXIT
git clone --quiet . "$scratch/clone"
mkdir "$scratch/cargo"
# Keep cargo's configuration, which may specify a mirror.
config=${CARGO_HOME:-$HOME/.cargo}/config.toml
[ ! -f "$config" ] || cp "$config" "$scratch/cargo/"
export CARGO_HOME=$scratch/cargo CARGO_TARGET_DIR=$scratch/target ETCD_SYNCER_TEST_CACHE=$scratch/cache
export GOCACHE=$scratch/go-build GOMODCACHE=$scratch/go-modules

TIMEFORMAT='make demo: %0R s, CPU %0U s user and %0S s system'
time make -C "$scratch/clone" demo
echo "$(nproc) cores, load $(cut -d' ' -f1-3 /proc/loadavg)"
