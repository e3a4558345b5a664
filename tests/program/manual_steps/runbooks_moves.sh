# shellcheck shell=bash
# A switchover and a failback, then a failover after which the old primary returns.

export ETCD_SYNCER_TEST_MARGIN=200
start_site paris
for key in a b c; do at_site paris put "/app/$key" good; done
lease=$(at_site paris lease grant 3600 | cut -d ' ' -f 2)
at_site paris put --lease "$lease" /app/held "by a client"
start_pair
add_hook
stop_syncer
start_syncer
wait_in_sync

has_lease() {
  prints 'granted with TTL\(3600s\), remaining\(35..s\), attached keys\(\[/app/held\]\)' \
    at_site "$1" lease timetolive --keys "$lease"
}

page deploy/runbooks/switch.md
run_section "1. Run the preflight checks"
run_block "switch --abort"
at_site paris put /app/a "last write"
run_section "3. Switch over"
hook_has_moved paris berlin
prints "last write" at_site berlin get /app/a
has_lease berlin
prints "corrupt cluster" at_site paris put /app/a stale
etcd-syncer rejoin paris 2>&1
replicates berlin paris
prints "the standby is paris, so pass --to=paris" etcd-syncer switch
etcd-syncer switchover paris 2>&1
hook_has_moved berlin paris
etcd-syncer rejoin --to berlin 2>&1

page deploy/runbooks/promote.md
run_block "promote --abort"
replicates paris berlin
seen=$(at_site paris get /probe --write-out json | jq .header.revision)
kill_site paris
run_block "status" until_prints "^paris +primary +unreachable"
# Each wrong command leads to the right one.
for wrong in "promote --to paris" "switch --to paris" "switch --to berlin"; do
  # shellcheck disable=SC2086 # The words are the arguments.
  prints "etcd-syncer promote .*--to=berlin" etcd-syncer $wrong
done
run_block "promote --to berlin"
hook_has_moved paris berlin
has_lease berlin
# A watch that resumes after the primary's last revision is cancelled.
prints compacted timeout 10 etcdctl --endpoints http://10.1.0.1:2379 watch /probe --rev $((seen + 1))

# A running instance would freeze paris as soon as it returns.
page deploy/runbooks/split-brain.md
stop_syncer
start_site paris
at_site paris put /app/late unreplicated
run_block "status" fails
run_block "--fence-primary"
start_syncer
run_block "status" until_prints "^paris +replaced +frozen"

page deploy/runbooks/rejoin.md
run_section "1. List the unreplicated writes"
prints "corrupt cluster" at_site paris put /app/a stale
run_section "2. Rejoin"
run_block "status --wait"
replicates berlin paris
test -z "$(at_site paris get /app/late)"
run_block "undo --snapshot"
prints "^/app/late$" at_site berlin get /app/late

page deploy/runbooks/rebuild-site.md
kill_site paris
run_section "2. Copy the primary"
restore_site paris seed.db
run_block "rejoin"
run_block "check"
replicates berlin paris

# The learner is replaced while the instance runs, as in the production setup. The archive has no gap.
stop_syncer
mkdir archive
echo "archive: file://${top:?}/archive" >> /etc/etcd-syncer.yaml
start_syncer
wait_in_sync
archive_key() {
  at_site berlin put "$1" value
  eventually prints created etcd-syncer history --prefix "$1"
}
eventually prints "^restorable" etcd-syncer archive
archive_key /attached
etcd-syncer detach --yes
archive_key /detached
etcd-syncer attach --yes
wait_in_sync
archive_key /attached-again
etcd-syncer archive --json | jq -e '.gaps == []'

# A failover without the file, with the options that its runbook lists.
kill_site berlin
ETCD_SYNCER_CONFIG="" etcd-syncer promote --standby-endpoints http://10.0.0.1:2379 \
  --primary-endpoints http://10.1.0.1:2379 --archive "file://$top/archive" 2>&1
start_site berlin
eventually prints "corrupt cluster" at_site berlin put /late value
