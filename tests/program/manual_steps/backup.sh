# shellcheck shell=bash disable=SC2154 # shared.sh sets the variables.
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

# The other pages continue with an instance that archives another cluster, with encryption.
start_site paris
at_site paris put /app/color blue
at_site paris put /app/size large
mkdir /etc/etcd-syncer
age-keygen -o /etc/etcd-syncer/archive.key
printf '%s\n' "primary-endpoints: http://10.0.0.1:2379" "advertise-peer-url: http://10.0.0.9:2390" \
  "data-dir: /var/lib/etcd-syncer" "archive: file:///var/lib/backups" \
  "archive-key-file: /etc/etcd-syncer/archive.key" > /etc/etcd-syncer.yaml
etcd-syncer attach
start_syncer
wait_in_sync
at_site paris del --prefix /app/
at_site paris put /app/color green
eventually prints "revision 5 " etcd-syncer history --prefix /app/
prints "use --pattern" etcd-syncer history --prefix '/app/*'

page docs/reference/undo.md
run_page

page docs/guides/encryption.md
run_block "cp -p archive.key"
run_block "mv rotated.key"
cd "$top" || exit
eventually prints "for reading" etcd-syncer status
at_site paris put /app/color red
# The new key encrypts a segment and a base, in either order.
eventually prints 'objects, up to.*objects, up to' bash -c "etcd-syncer archive | tr -d '\n'"
run_block "etcd-syncer archive"
cp "$(find "/var/lib/backups" -path '*/base/*' | sort | head -n 1)" base.age
run_page
# The restored cluster has the keys of the first base.
etcd --data-dir restored.etcd > restored.log 2>&1 &
eventually prints large etcdctl get /app/size
