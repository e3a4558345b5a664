# shellcheck shell=bash disable=SC2154 # link_hosts.sh sets the variables.
# paris is lost, and returns before the link does. After its rejoin, a round trip must page nobody.

# shellcheck source=/dev/null
. "$REPOSITORY/tests/program/manual_steps/link_hosts.sh"

eventually prints "^restorable" etcd-syncer archive
kill -9 "${paris_pids[@]}"
ip link set wan down
eventually etcd-syncer promote --to berlin --yes
at_site berlin put /app/a "from berlin"
eventually prints follows etcd-syncer archive
start_paris_member
start_paris_instance

page deploy/runbooks/split-brain.md
replace "etcd-syncer status" "${in_paris[*]} etcd-syncer status --listen-status 192.0.2.2:2391"
run_section "The sites cannot reach each other" until_prints "^paris +replaced +frozen"
eventually holds 'etcd_syncer_split_brain{instance="192.0.2.2:2391"} == 0'
etcd-syncer promote --to berlin --fence-primary --yes &> repeated
prints "DID NOT FREEZE THE PRIMARY" cat repeated
prints "has NOT FROZEN the old primary" cat repeated

ip link set wan up
eventually etcd-syncer rejoin paris --yes
eventually holds 'count(etcd_syncer_in_sync == 1) == 2 unless on () ALERTS{severity="critical"}'
rejoined=$SECONDS
switch_to paris berlin
has_paged "" "$((SECONDS - rejoined - 1))s"
