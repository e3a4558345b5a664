#!/usr/bin/env bash
#
# Runs `cargo nextest run` with the given arguments, and then prints the ten slowest tests.
set -euo pipefail
cd "$(dirname "$0")/../.."

nextest=$(tests/tools/tool.sh cargo-nextest)

# Cargo builds the binary before the tests of its own package, but does not tell the other packages
# where it is.
target=$("${CARGO:-cargo}" metadata --no-deps --format-version 1 | sed -E 's/.*"target_directory":"([^"]*)".*/\1/')
ETCD_SYNCER_TEST_BINARY=$(realpath --no-symlinks --canonicalize-missing "${ETCD_SYNCER_TEST_BINARY:-$target/debug/etcd-syncer}")
export ETCD_SYNCER_TEST_BINARY

report="target/nextest/${NEXTEST_PROFILE:-default}/junit.xml"
rm -f "$report"
status=0
# Selecting fewer packages would select other features, and compile the dependencies again.
"$nextest" nextest run --workspace "$@" || status=$?
if [[ -e "$report" ]]; then
  echo "The slowest tests, in seconds ($report has all):"
  sed -nE 's/.*<testcase name="([^"]*)".* time="([0-9.]+)".*/\2 \1/p' "$report" |
    sort -rn | awk 'NR <= 10 { printf "%8.1f  %s\n", $1, $2 }'
fi
exit "$status"
