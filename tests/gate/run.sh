#!/usr/bin/env bash
#
# The release gate: checks the commit, and the files of `make release` in target/dist. Prints the
# result of each part. A part that fails does not stop the others.
#
#   tests/gate/run.sh amd64|arm64 [PART...]
set -euo pipefail
cd "$(dirname "$0")/../.."

architecture=${1:?usage: $0 amd64|arm64 [PART...]}
parts=("${@:2}")
((${#parts[@]} > 0)) || parts=(commit packages upgrade hosts routers promises)

# As in .ci/run, so that the other parts reuse its build.
export CARGO_INCREMENTAL=0

run_part() {
  case $1 in
    commit) .ci/run ;;
    packages) tests/gate/packages.sh "$architecture" ;;
    upgrade) tests/gate/upgrade.sh "target/dist/etcd-syncer-linux-$architecture" target/dist/etcd-syncer_*_"$architecture".deb ;;
    hosts) tests/gate/hosts.sh "target/dist/etcd-syncer-linux-$architecture" ;;
    routers) tests/gate/routers.sh "target/dist/etcd-syncer-linux-$architecture" ;;
    promises) tests/gate/promises.sh "target/dist/etcd-syncer-linux-$architecture" ;;
    *) echo "unknown part $1; the parts are: commit packages upgrade hosts routers promises" >&2; exit 64 ;;
  esac
}

# shellcheck source=../tools/parts.sh
source tests/tools/parts.sh
run_parts "${parts[@]}"
