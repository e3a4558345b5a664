# shellcheck shell=bash
# Follows the runbook for a damaged member of a primary that has an archive, and no standby.

# shellcheck source=/dev/null
. "$REPOSITORY/tests/program/manual_steps/damaged_member_hosts.sh"

start_paris
printf '%s\n' "primary-endpoints: ${endpoints:?}" "advertise-peer-url: http://10.1.0.9:2390" \
  "data-dir: /var/lib/etcd-syncer" "archive: file:///var/lib/archive" > /etc/etcd-syncer.yaml
damage_first_member_until_it_is_named

# An operator who skips the runbook's first step gets neither a base nor a watch from that member.
etcd-syncer detach --yes
eventually prints 'restorable until.*recording' sh -c 'etcd-syncer status | tr -d "\n"'
restores_the_majority
prints '^etcd_debugging_mvcc_watcher_total 0$' curl -s http://10.0.0.1:2379/metrics
eventually etcd-syncer attach --yes
eventually prints '^in sync +yes' etcd-syncer status

page deploy/runbooks/archive-stale.md
run_block "# Find the member" until_prints "probably damaged"
stop_member 1
page docs/guides/replace-member.md
run_block "detach"
eventually prints 'recording a watch' etcd-syncer status
replace_first_member
run_block "attach"
restores_the_majority
eventually names_no_member
page deploy/runbooks/archive-stale.md
run_block "--verify"
