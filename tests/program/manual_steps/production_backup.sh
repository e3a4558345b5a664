# shellcheck shell=bash
# Follows docs/start/production-backup.md. A scenario has no network, so the store is a directory.

# shellcheck source=/dev/null
. "$REPOSITORY/tests/program/manual_steps/production_hosts.sh"

export KEY_ID=id SECRET_KEY=secret
install -d -o etcd-syncer -m 0700 /var/lib/backups
replace "s3://backups/etcd?region=eu-central-1&credentials-file=/etc/etcd-syncer/s3-credentials" \
  file:///var/lib/backups

page docs/start/production-backup.md
run_page

page docs/guides/rehearse.md
run_section "Rehearsing a restore"
