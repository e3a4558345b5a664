# shellcheck shell=bash
# Loses keys, the archive's store, both clusters, and a new primary. Then removes etcd-syncer.

export ETCD_SYNCER_TEST_MARGIN=200
start_site paris
for key in a b c; do at_site paris put "/app/$key" good; done
start_pair "archive: file:///var/lib/archive"

wait_archived() {
  eventually prints "at revision $1," etcd-syncer restore --force trial.db
}

page deploy/runbooks/undo.md
wait_archived 4
at_site paris del --prefix /app/
wait_archived 5
run_section "1. Find the deletion"
run_section "2. Undo the deletion"
at_site paris put /app/a wrong
at_site paris put /app/a bad
wait_archived 8
run_block "--changes"
wait_archived 9
run_block "etcd-syncer show"
at_site paris snapshot save nightly.db
at_site paris del /app/c
at_site paris snapshot save flushed.db
replace /var/lib/etcd/member paris.etcd/member
run_block "snap/db now.db"
run_section "From a snapshot file"

page deploy/runbooks/archive-stale.md
# A running instance could create the directory again between two of these commands.
signal_syncer STOP
mv /var/lib/archive moved-archive
touch /var/lib/archive
signal_syncer CONT
at_site paris put /app/b later
run_block "status" until_prints "^WARNING +cannot write to the archive"
signal_syncer STOP
rm /var/lib/archive
mv moved-archive /var/lib/archive
signal_syncer CONT
wait_archived 12
run_block "etcd-syncer archive"

page deploy/runbooks/restore.md
stop_syncer
kill_site paris
kill_site berlin
run_block "restore restored.db"
eval "$(grep -o 'etcdutl snapshot restore .*' "$(grep -l 'restored.db: ' .steps/*.out)")"
run_block "chown"
site_user=etcd start_site paris --data-dir /var/lib/etcd
run_section "3. Restore the members"
run_section "4. Protect the cluster again"
if grep "THE ARCHIVE HAS" .steps/*.out >&2; then exit 1; fi
prints later at_site paris get /app/b
start_syncer
etcd-syncer seed --to berlin seed.db
restore_site berlin seed.db
etcd-syncer rejoin berlin 2>&1
replicates paris berlin
prints later at_site berlin get /app/b

page deploy/runbooks/roles-undecided.md
etcd-syncer switch --to berlin 2>&1
kill_site berlin
rm -r berlin.etcd
start_site berlin
run_block "status" until_prints "^berlin +undecided +empty"
add_hook
run_block "--as-is"
hook_has_moved berlin paris
stop_syncer
start_syncer
run_block "rejoin"
replicates paris berlin
prints later at_site berlin get /app/b

page deploy/runbooks/remove.md
run_page
stop_syncer
prints "nothing to remove from paris" etcd-syncer remove
test -z "$(at_site paris get --prefix --keys-only -- -etcd-syncer)"
test "$(at_site paris member list | wc -l)" = 1
prints later at_site paris get /app/b
