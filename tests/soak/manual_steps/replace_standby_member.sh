# shellcheck shell=bash
# Replaces the standby's first endpoint with a member at another address, and then moves the
# clients there and back.

# shellcheck source=/dev/null
. "$REPOSITORY/tests/soak/manual_steps/shared.sh"

page docs/start/production.md
run_section "1. Issue certificates"
run_section "3. Create the logins"
run_section "4. Write the configuration"
run_section "5. Seed the standby"
run_section "6. Attach and start"
verify_replication

in_berlin() {
  as_root berlin 10.1.0.2 "$@"
}

id_of() {
  in_berlin member list | grep -F "//$1:2380" | cut -d , -f 1
}

old=$(id_of 10.1.0.1)
stop berlin1
eventually in_berlin member remove "$old"
eventually in_berlin member add berlin4 --learner --peer-urls https://10.1.0.4:2380
members=$(members_of berlin 10.1.0)
start_member berlin 10.1.0 4 --data-dir members/berlin4 --initial-cluster-state existing \
  --initial-cluster "${members#*,},berlin4=https://10.1.0.4:2380"
eventually in_berlin member promote "$(id_of 10.1.0.4)"
verify_replication

sed -i s/10.1.0.1:/10.1.0.4:/ /etc/etcd-syncer.yaml
page docs/guides/replace-member.md
run_section "Replacing a member of the standby"
verify_replication

page docs/start/production.md
run_section "9. Rehearse a round trip"
etcd-syncer check
