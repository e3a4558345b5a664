# shellcheck shell=bash
# The backup tutorial sets up everything itself.

page docs/start/install.md
run_section "Check the installation"

page docs/start/backup.md
run_section "1. Start a cluster"
run_section "2. Start the backup"
run_block "put /app/size"
run_block "etcd-syncer archive" until_prints " 2 entries"
run_block "etcdctl del"
run_block "etcd-syncer history" until_prints "undo --deletions"
run_page
wait

# The guides continue with a service that archives another cluster, in a directory.
# shellcheck disable=SC2154 # shared.sh sets top.
replace "s3://backups/etcd?region=eu-central-1" "file://$top/var/lib/backups"
replace ",http://10.0.0.2:2379,http://10.0.0.3:2379" ""
replace "systemctl enable --now etcd-syncer" start_syncer
start_site paris
at_site paris put /app/color blue
at_site paris put /app/size large

page docs/guides/archive.md
replace "chown etcd-syncer" "chown $UID"
run_block "age-keygen"
run_block "cat >"
run_block "etcd-syncer attach"
wait_in_sync
run_block "etcd-syncer status" until_prints "restorable until"
at_site paris del --prefix /app/
at_site paris put /app/color green
eventually prints "revision 5 " etcd-syncer history --prefix /app/
run_page

page docs/guides/undo.md
run_page

page docs/guides/encryption.md
run_block "cp -p archive.key"
run_block "mv rotated.key"
cd "$top" || exit
eventually prints "for reading" etcd-syncer status
at_site paris put /app/color red
eventually prints '"objects":.*"objects":' bash -c "etcd-syncer archive --json | tr -d '\n'"
run_block "etcd-syncer archive"
cp "$(find "$top/var/lib/backups" -path '*/base/*' | head -n 1)" base.age
run_page
# The restored cluster has the keys of the first base.
etcd --data-dir restored.etcd > restored.log 2>&1 &
eventually prints large etcdctl get /app/size
