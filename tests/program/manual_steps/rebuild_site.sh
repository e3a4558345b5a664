# shellcheck shell=bash disable=SC2154,SC2034 # shared.sh and production_hosts.sh have the variables.
# Follows the runbook for rebuilding a site, with the production guide's steps to which it refers.
# First the standby is lost, and then the primary, each with etcd-syncer's host.

# shellcheck source=/dev/null
. "$REPOSITORY/tests/program/manual_steps/production_hosts.sh"
export ETCD_SYNCER_TEST_MARGIN=200

# As in berlin, the new members of paris connect to each other from an address of their certificate.
ip address add 10.0.0.2/32 dev lo
ip route replace local 10.0.0.2 dev lo src 10.1.0.9
ip route add local 10.0.0.0/8 dev lo src 10.0.0.2 table 101
ip rule add priority 11 uidrange "$(id -u etcd)-$(id -u etcd)" to 10.0.0.0/28 lookup 101

page docs/start/production.md
prepare_host() {
run_section "1. Issue a certificate"
run_section "3. Write the configuration"
}
start_members() {
run_section "5. Start the standby's members"
}
start_instance() {
run_section "6. Attach and start"
}

prepare_host
run_section "2. Create the login"
run_section "4. Seed the standby"
start_members
start_instance
wait_in_sync
mkdir first
cp .steps/*.out first
quota=$(grep -o 'quota-backend-bytes=[0-9]*' seed.txt)

# Loses the site $1, whose addresses start with $2, and etcd-syncer's host.
lose() {
  kill -9 "${pids[${1}1]}" "${pids[${1}2]}" "${pids[${1}3]}" "${pids[etcd-syncer]}"
  wait "${pids[${1}1]}" "${pids[${1}2]}" "${pids[${1}3]}" "${pids[etcd-syncer]}" || true
  rm -rf hosts/"$2"{1,2,3}/{etc/etcd,var/lib/etcd}/* /etc/etcd-syncer{,.yaml} /var/lib/etcd-syncer/* \
    {host,member,jwt}.key seed.db
}

page deploy/runbooks/rebuild-site.md
# Rebuilds the site $1, whose addresses start with $2.
rebuild() {
  placeholders=([paris]=$1)
run_section "2. Copy the primary"
  grep "$quota" seed.txt
  placeholders=([berlin]=$1)
  replace 10.1.0. "$2"
  start_members
  placeholders=([paris]=$1)
run_section "4. Rejoin the site"
  placeholders=([berlin]=$1)
  start_instance
run_section "5. Verify"
  placeholders=()
}

lose berlin 10.1.0.
as_root 10.0.0.1 put greeting "from paris"
prepare_host
rebuild berlin 10.1.0.

lose paris 10.0.0.
prepare_host
etcd-syncer promote --to berlin --yes >&2
prints "from paris" as_root 10.1.0.1 get greeting
rebuild paris 10.0.0.
as_root 10.1.0.1 put greeting "from berlin"
eventually prints "from berlin" as_root 10.0.0.1 get greeting
# The guide shows the output of a first set-up, in which the learner does not exist yet.
cp first/*.out .steps
