# shellcheck shell=bash
# Follows docs/start/production-backup.md. A scenario has no network, so the store is a directory.

# shellcheck source=/dev/null
. "$REPOSITORY/tests/program/manual_steps/production_hosts.sh"

export KEY_ID=id SECRET_KEY=secret
install -d -o etcd-syncer -m 0700 /var/lib/backups
replace "s3://backups/etcd?region=eu-central-1&credentials-file=/etc/etcd-syncer/s3-credentials" \
  file:///var/lib/backups

page docs/start/production.md
run_section "1. Issue a certificate"
run_section "2. Create the login"
page docs/start/production-backup.md
run_page

page docs/guides/rehearse.md
run_section "Rehearsing a restore"

# The backup gets a standby, as the introduction of that page says.
page docs/start/production.md
stop etcd-syncer
etcd-syncer detach --yes >&2
archive_lines=$(grep ^archive /etc/etcd-syncer.yaml)
run_section "3. Write the configuration"
echo "$archive_lines" >> /etc/etcd-syncer.yaml
run_section "4. Seed the standby"
run_section "5. Start the standby's members"
run_section "6. Attach and start"
status=$(etcd-syncer status --wait)
echo "$status" >&2
grep "^berlin  *standby" <<< "$status"
grep "^archive  *restorable until" <<< "$status"

# A failing store keeps the command waiting, although the standby is in sync.
chmod 0 /var/lib/backups
systemctl restart etcd-syncer
eventually prints "^In sync, but the archive is not" etcd-syncer status
eventually prints "^Still waiting: the standby is in sync, but the archive is not: " timeout 3 etcd-syncer status --wait
chmod 0700 /var/lib/backups
etcd-syncer status --wait >&2

# Like the status, a restore and a seed do not count metadata, such as a move leaves behind.
as_root 10.0.0.1 put -- -etcd-syncer-meta-/other/key value
as_root 10.0.0.1 put second value
eventually prints "^counted.db: 2 keys" etcd-syncer restore --force counted.db
prints "^seeded.db: 2 keys" etcd-syncer seed --to berlin seeded.db
