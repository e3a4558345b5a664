#!/usr/bin/env bash
#
# Runs `cargo nextest run` with the given arguments, and then prints the ten slowest tests.
#
# cargo-nextest is installed into the cache that also holds etcd: from conda-forge if micromamba is
# installed, and with cargo otherwise.
set -euo pipefail
cd "$(dirname "$0")/.."

version=0.9.132
cache="${ETCD_SYNCER_TEST_CACHE:-${XDG_CACHE_HOME:-${HOME:?HOME is not set}/.cache}/etcd-syncer}/nextest"
prefix="$cache/$version"

mkdir -p "$cache"
(
  flock 9
  # A conda environment cannot be renamed, so a file marks it as complete.
  [[ ! -e "$prefix/complete" ]] || exit 0
  echo "nextest.sh: installing cargo-nextest into $prefix" >&2
  rm -rf "$prefix"
  if command -v micromamba > /dev/null; then
    micromamba create --yes --quiet --prefix "$prefix" --override-channels --channel conda-forge \
      "cargo-nextest=$version" >&2
  else
    "${CARGO:-cargo}" install --locked --root "$prefix" "cargo-nextest@$version"
  fi
  touch "$prefix/complete"
) 9> "$cache/.lock"

# Cargo builds the binary before the tests of its own package, but does not tell the other packages
# where it is.
target=$("${CARGO:-cargo}" metadata --no-deps --format-version 1 | sed -E 's/.*"target_directory":"([^"]*)".*/\1/')
ETCD_SYNCER_TEST_BINARY=$(realpath --no-symlinks --canonicalize-missing "${ETCD_SYNCER_TEST_BINARY:-$target/debug/etcd-syncer}")
export ETCD_SYNCER_TEST_BINARY

report="target/nextest/${NEXTEST_PROFILE:-default}/junit.xml"
rm -f "$report"
status=0
# Selecting fewer packages would select other features, and compile the dependencies again.
"$prefix/bin/cargo-nextest" nextest run --workspace "$@" || status=$?
if [[ -e "$report" ]]; then
  echo "The slowest tests, in seconds ($report has all):"
  sed -nE 's/.*<testcase name="([^"]*)".* time="([0-9.]+)".*/\2 \1/p' "$report" |
    sort -rn | awk 'NR <= 10 { printf "%8.1f  %s\n", $1, $2 }'
fi
exit "$status"
