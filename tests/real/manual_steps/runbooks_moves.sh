# shellcheck shell=bash
# A switchover and a failback, then a failover after which the old primary returns.

export ETCD_SYNCER_TEST_MARGIN=200 PRIMARY=http://10.0.0.1:2379
start_site paris
for key in a b c; do at_site paris put "/app/$key" good; done
start_pair

page deploy/runbooks/promote.md
run_section "Rehearse"

page deploy/runbooks/switch.md
run_section "2. Run the preflight checks"
run_section "3. Switch over"
etcd-syncer rejoin paris 2>&1
wait_in_sync
etcd-syncer switch --to paris 2>&1
etcd-syncer rejoin berlin 2>&1
wait_in_sync

page deploy/runbooks/promote.md
kill_site paris
run_block "export"
run_block "status" until_prints "^paris +primary +unreachable"
export ETCDCTL_COMMAND_TIMEOUT=100ms
run_block "endpoint health" fails
unset ETCDCTL_COMMAND_TIMEOUT
run_block "promote --to berlin"

# A running instance would freeze paris as soon as it returns.
page deploy/runbooks/split-brain.md
stop_syncer
start_site paris
at_site paris put /app/late unreplicated
run_block "export"
run_block "status" fails
run_block "--fence-primary"
start_syncer
run_block "status" until_prints "^paris +replaced +frozen"

page deploy/runbooks/rejoin.md
run_section "2. List the unreplicated writes"
run_section "3. Rejoin"
run_block "status" until_prints "^in sync +yes"

page deploy/runbooks/rebuild-site.md
kill_site paris
run_section "2. Copy the primary"
restore_site paris seed.db
run_block "rejoin"
wait_in_sync
run_block "check"
