# shellcheck shell=bash
# Follows the runbook for a damaged member of a primary that has an archive and a standby.

# shellcheck source=/dev/null
. "$REPOSITORY/tests/program/manual_steps/damaged_member_hosts.sh"

start_paris
printf '%s\n' "sites:" "  paris:" "    endpoints: ${endpoints:?}" \
  "  berlin:" "    endpoints: http://10.1.0.1:2379" "advertise-peer-url: http://10.1.0.9:2390" \
  "data-dir: /var/lib/etcd-syncer" "archive: file:///var/lib/archive" > /etc/etcd-syncer.yaml
etcd-syncer seed --to berlin seed.db
restore_site berlin seed.db
damage_first_member_until_it_is_named --to berlin

# The damaged member is the first endpoint, from which a seed would otherwise be copied.
etcd-syncer seed --to berlin --force seed.db
grep -qa balance=1000000 seed.db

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
prints balance=1000000 at_site berlin get /account
