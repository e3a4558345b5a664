#!/usr/bin/env bash
#
# Runs the parts of `make soak` against a static binary, and prints the result of each. A part that
# fails does not stop the others.
#
#   tests/soak/run.sh BINARY [PART...]
#
# ONLY=WORDS selects the tests with one of the words in their name, and SIZE=short runs each test at
# a small size. TEST_THREADS sets how many tests run at once. tests/README.md lists the parts.
set -euo pipefail

parts=(long faults timings bounds versions workloads leases losses interruptions ways histories simulation archive kubernetes)
binary=$(realpath "${1:?usage: $0 BINARY [PART...]}")
chosen=("${@:2}")
((${#chosen[@]} > 0)) || chosen=("${parts[@]}")
for part in "${chosen[@]}"; do
  if [[ " ${parts[*]} " != *" $part "* ]]; then
    echo "unknown part $part; the parts are: ${parts[*]}" >&2
    exit 64
  fi
done
export ETCD_SYNCER_TEST_SIZE=${SIZE:-full}
case $ETCD_SYNCER_TEST_SIZE in
  full) operations=20000 leases=50000 losses=20 minutes=10 seeds=50000 ;;
  short) operations=5000 leases=10000 losses=5 minutes=1 seeds=2000 ;;
  *) echo "SIZE is full or short" >&2; exit 64 ;;
esac
read -ra only <<< "${ONLY:-}"
cd "$(dirname "$0")/../.."

# Tests that follow the manual put the binary's directory into PATH.
mkdir -p target/soak
ln -sf "$binary" target/soak/etcd-syncer
export ETCD_SYNCER_TEST_BINARY=$PWD/target/soak/etcd-syncer NEXTEST_PROFILE=soak

# The tests that assert on a duration or a rate, or that use both processors.
timed='test(/^(auth_changes|bursts|certificates::certificates_are|exact_history|kills|kubernetes::kubernetes_|learner_outages|ledger_costs|lost|moves::control_plane|partitions|repairs|revision_costs|service_registry|sites|sizes|snapshots|switchovers|takeovers|voters|watch::coming_back|zookeeper::(delay|first_copy|two_sites))/)'

# The modules of tests/program and tests/real that call `bound`. tests/fast/tidy.rs checks the list.
bounded=(
  e2e::archive::failover
  e2e::archive::failover_after_gap
  e2e::bad_input
  e2e::faults::verdict
  e2e::replication::leases
  e2e::replication::primary_upgrade
  e2e::replication::two_instances
  offline::damaged_files
)

# Arguments: TARGETS TESTS_AT_ONCE FILTER [OPTION...]
run() {
  local target targets=()
  for target in $1; do targets+=(--test "$target"); done
  tests/tools/nextest.sh "${targets[@]}" --test-threads "${TEST_THREADS:-$2}" --filterset "$3" "${@:4}" "${only[@]}"
}

run_part() {
  case $1 in
    long) env -u ETCD_SYNCER_TEST_BINARY -u NEXTEST_PROFILE make test-all ;;
    faults) run soak 3 "not $timed" ;;
    timings) run soak 1 "$timed" ;;
    bounds) ETCD_SYNCER_TEST_BOUNDS=1 run 'program real' 1 "test(/($(IFS='|'; echo "${bounded[*]}"))::/)" ;;
    versions)
      ETCD_SYNCER_TEST_RELEASES=all NEXTEST_PROFILE=default \
        tests/tools/share-processors.sh tests/tools/nextest.sh --test program --test real "${only[@]}"
      ;;
    workloads)
      ETCD_SYNCER_TEST_RELEASES=all ETCD_SYNCER_TEST_OPERATIONS=${ETCD_SYNCER_TEST_OPERATIONS:-$operations} \
        run program 1 'test(differential::)'
      ;;
    leases) ETCD_SYNCER_TEST_LEASES=${ETCD_SYNCER_TEST_LEASES:-$leases} run program 1 'test(leases_of_living)' ;;
    losses) ETCD_SYNCER_TEST_LOSSES=${ETCD_SYNCER_TEST_LOSSES:-$losses} run program 2 'test(replay::lost)' ;;
    interruptions) run program 2 'test(interrupted_moves::)' --run-ignored only ;;
    ways) ETCD_SYNCER_TEST_RELEASES=all run program 4 'test(old_clusters::)' --run-ignored all ;;
    histories)
      ETCD_SYNCER_TEST_RELEASES=all ETCD_SYNCER_TEST_MINUTES=${MINUTES:-$minutes} \
        run real 1 'test(/histories::(random|archived)/)'
      ;;
    simulation)
      ETCD_SYNCER_TEST_ALL_FAULTS=1 ETCD_SYNCER_TEST_SEEDS=${ETCD_SYNCER_TEST_SEEDS:-0..$seeds} \
        run moves 2 'all()'
      ;;
    archive)
      ETCD_SYNCER_TEST_SEEDS=${ETCD_SYNCER_TEST_SEEDS:-0..$((seeds / 20))} \
        run fast 2 'test(archive_simulation::)' --run-ignored all &&
        ETCD_SYNCER_TEST_ENCRYPTED=1 run fast 2 'test(archive_simulation::)'
      ;;
    kubernetes) make soak-kubernetes BINARY="$binary" ;;
  esac
}

# shellcheck source=../tools/parts.sh
source tests/tools/parts.sh
run_parts "${chosen[@]}"
