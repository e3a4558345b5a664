# shellcheck shell=bash disable=SC2154 # link_hosts.sh sets the variables.
# After a round trip, the link between the sites fails.

# shellcheck source=/dev/null
. "$REPOSITORY/tests/program/manual_steps/link_hosts.sh"

switch_to berlin paris
has_paged ""

# paris keeps taking writes while the link is down.
while sleep 1; do "${in_paris[@]}" etcdctl --endpoints http://10.0.0.1:2379 put /app/a later; done &
ip link set wan down
eventually has_paged LinkDown
page deploy/runbooks/link-down.md
run_block "status" until_prints "^paris +primary +unreachable"
run_block "promote" until_prints "still arriving in the archive"
# By now, the alerts with a wait of five minutes would have fired too.
eventually holds 'ALERTS{alertstate="firing", alertname="EtcdSyncerLinkDown"} offset 20s'
has_paged LinkDown

etcd-syncer promote --to berlin --force --yes
promoted=$SECONDS
eventually has_paged "LinkDown SplitBrain"
((SECONDS - promoted < 60))
