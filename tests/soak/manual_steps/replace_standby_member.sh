# shellcheck shell=bash
# Replaces the standby's first endpoint with a member at another address, and then moves the
# clients there and back.

# shellcheck source=/dev/null
. "$REPOSITORY/tests/soak/manual_steps/shared.sh"

page docs/start/production.md
run_section "1. Issue a certificate"
run_section "2. Create the login"
run_section "3. Write the configuration"
run_section "4. Seed the standby"
run_section "5. Start the standby's members"
run_section "6. Attach and start"
verify_replication

in_berlin() {
  as_root 10.1.0.2 "$@"
}

id_of() {
  in_berlin member list | grep -F "//$1:2380" | cut -d , -f 1
}

old=$(id_of 10.1.0.1)
stop berlin1
eventually in_berlin member remove "$old"
eventually in_berlin member add berlin4 --learner --peer-urls https://10.1.0.4:2380
members=$(members_of berlin 10.1.0)
issue berlin 10.1.0 ca
cp -a hosts/10.1.0.1/etc hosts/10.1.0.4
cp members/berlin.crt hosts/10.1.0.4/etc/etcd/member.crt
cp members/berlin.key hosts/10.1.0.4/etc/etcd/member.key
sed -i 's/10.1.0.1/10.1.0.4/g; s/berlin1/berlin4/' hosts/10.1.0.4/etc/systemd/system/etcd.service
chown etcd: hosts/10.1.0.4/var/lib/etcd
start_in_berlin 4 --initial-cluster-state existing --initial-advertise-peer-urls https://10.1.0.4:2380 \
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
