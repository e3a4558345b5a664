# shellcheck shell=bash
# Follows docs/start/migrate.md until the clients have moved, and then takes its way back.

# shellcheck source=/dev/null
. "$REPOSITORY/tests/program/manual_steps/migration_hosts.sh"

page docs/start/migrate.md
run_section "1. Give etcd-syncer a login"
run_section "2. Describe both clusters"
start_berlin
run_section "4. Replicate"
run_section "5. Move the clients"
route_to 10.1.0.1
application put greeting "from berlin"
run_section "The way back"
route_to 10.0.0.1
prints "from berlin" application get greeting
application put greeting "from paris"
prints "from paris" as_root 10.0.0.1 get greeting
