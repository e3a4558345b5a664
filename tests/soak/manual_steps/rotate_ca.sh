# shellcheck shell=bash
# Rotates the CA of both sites under a running instance, and then moves the clients there and back.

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

# Gives every member the CA file ca.crt, and restarts them one at a time.
restart_members() {
  local number
  for number in 1 2 3; do
    stop "paris$number"
    start_in_paris "$number"
    eventually as_root "10.0.0.$number" get greeting
    cp ca.crt "hosts/10.1.0.$number/etc/etcd"
    stop "berlin$number"
    start_in_berlin "$number"
    eventually as_root "10.1.0.$number" get greeting
  done
}

page docs/guides/rotate.md
create_ca new-ca
run_block "cat new-ca.crt"
cat new-ca.crt >> ca.crt
restart_members
verify_replication

run_block "openssl req -x509 -CA new-ca.crt"
issue paris 10.0.0 new-ca
issue berlin 10.1.0 new-ca
for host in hosts/10.1.0.{1,2,3}; do
  cp members/berlin.crt "$host/etc/etcd/member.crt"
  cp members/berlin.key "$host/etc/etcd/member.key"
done
verify_replication

run_block "cp new-ca.crt"
cp new-ca.crt ca.crt
restart_members
verify_replication

page docs/start/production.md
run_section "9. Rehearse a round trip"
etcd-syncer check
