#!/usr/bin/env bash
# `make demo`: builds the demo, and runs it with these arguments.
set -euo pipefail
cd "$(dirname "$0")/../.."
# shellcheck source=../tools/first-build.sh
source tests/tools/first-build.sh

# shellcheck disable=SC2119
build_beside_etcd
exec "${cargo_test[@]}" --test demo --quiet -- --etcd "$etcd_minor" "$@"
