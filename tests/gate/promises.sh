#!/usr/bin/env bash
#
# Runs a few soak tests against the shipped binary: for each promise, what `make test-all` cannot show
# because it needs sustained load, repeated faults or the real margins of a release build.
#
#   tests/gate/promises.sh BINARY
set -euo pipefail
binary=$(realpath "${1:?usage: $0 BINARY}")
cd "$(dirname "$0")/../.."

tests=(
  # The standby has a state of the primary, whatever fails, and however the primary compacts.
  killed_anywhere_3_7_to_3_7
  deployed_with_a_learner
  deployed_with_a_watch
  # "In sync" is verified, and a gap halts replication.
  restore_with_lower_term_and_shorter_log_halts
  standby_restored_from_older_files_halts_replication
  # The learner does not harm the primary.
  harmless_to_3_7
  # Users and passwords are replicated too.
  users_under_load_3_7
  # etcd 3.4 to 3.7 work, across upgrades and downgrades.
  upgrade_from_3_4_to_3_7_while_the_instance_is_stopped
  downgrade_to_the_previous_minor_version
  # A move ends with one writable cluster, and a switchover loses nothing.
  switchovers_lose_no_acknowledged_write
  two_round_trips_and_the_loss_of_each_site_need_no_edit_or_restart
  # Clients experience what the report says.
  clients_see_a_consistent_history_with_ordered_writes
  failover_with_data_loss_cancels_watches
  # The archive continues through outages and moves.
  one_instance_keeps_archiving
)

# nextest ignores a name that matches nothing.
for name in "${tests[@]}"; do
  grep -rqF "fn $name(" tests/soak || { echo "tests/soak has no test $name" >&2; exit 1; }
done
SIZE=short ONLY="${tests[*]}" tests/soak/run.sh "$binary" faults timings
