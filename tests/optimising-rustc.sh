#!/usr/bin/env bash
# A RUSTC_WORKSPACE_WRAPPER that optimises the library, the binary, the simulation of moves and the
# benchmark's load generator. The other tests take longer to optimise than to run. A Cargo profile
# cannot tell the targets of one package apart.
#
# The result is a debug build: it checks for overflow, and reads ETCD_SYNCER_TEST_MARGIN.
set -euo pipefail

is_product() { [[ " $* " == *" --crate-name etcd_syncer "* && " $* " != *" --test "* ]]; }

if is_product "$@" || [[ " $* " == *" --crate-name moves "* ]]; then
  exec "$@" -C opt-level=1 -C lto=off -C debug-assertions=on -C debuginfo=0
fi
if [[ " $* " == *" --crate-name bench "* ]]; then
  exec "$@" -C opt-level=2 -C debuginfo=0
fi
exec "$@"
