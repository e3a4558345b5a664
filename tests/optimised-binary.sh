#!/usr/bin/env bash
# Builds the binary that `make test` runs, and prints its path. It is optimised, but is a debug build: it
# checks for overflow, and reads ETCD_SYNCER_TEST_MARGIN.
set -euo pipefail
cd "$(dirname "$0")/.."

settings=()
for setting in opt-level=1 debug=false debug-assertions=true incremental=false codegen-units=8; do
  settings+=(--config "profile.test.package.etcd-syncer.$setting")
done
# With --examples, cargo enables the same features as for the tests, and reuses their dependencies.
built=$("${CARGO:-cargo}" build --profile test "${settings[@]}" --bin etcd-syncer --examples \
  --message-format=json-render-diagnostics | sed -n 's/.*"executable":"\([^"]*\)".*/\1/p')
# Building the tests replaces that file with an unoptimised binary.
mkdir -p target/optimised
cp --remove-destination "$built" target/optimised/etcd-syncer
echo "$PWD/target/optimised/etcd-syncer"
