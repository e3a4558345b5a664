#!/usr/bin/env bash
# `make test`: the tests that need no root, and no server but one etcd. It uses cargo's own runner,
# because compiling nextest would take longer than these tests. The Makefile's `test-rest` selects
# all other tests.
set -euo pipefail
cd "$(dirname "$0")/../.."
# shellcheck source=first-build.sh
source tests/tools/first-build.sh
# shellcheck source=parts.sh
source tests/tools/parts.sh

run_part() {
  case $1 in
    unit) "${cargo_test[@]}" --quiet --no-fail-fast --lib ;;
    bad-input) "${cargo_test[@]}" --quiet --test bad_input ;;
    promises)
      # cargo succeeds even if the filter selects no test.
      "${cargo_test[@]}" --quiet --test program -- e2e::main_promises:: --list | grep ': test$' > /dev/null || return
      # These tests often wait for etcd's timers, so two of them share a processor.
      ETCD_SYNCER_TEST_RELEASES=$etcd_minor \
        "${cargo_test[@]}" --test program -- e2e::main_promises:: --test-threads "${TEST_THREADS:-$((2 * $(nproc)))}"
      ;;
  esac
}

build_beside_etcd --lib --test bad_input --test program
status=0
run_parts unit bad-input promises || status=$?
cat << END

This ran the unit tests, the tests of bad input, and the main promises on etcd $etcd_version.
It left out the simulations, the other versions of etcd, most faults, S3, Azure, ZooKeeper, HAProxy,
the chart, the alerts and the manual's commands. To run all tests: make test-all
END
exit "$status"
