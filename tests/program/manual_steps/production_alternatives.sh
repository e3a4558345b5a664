# shellcheck shell=bash disable=SC2154 # shared.sh and production_hosts.sh set the variables.
# Follows docs/start/production.md with the security reference's alternatives: berlin has its own CA
# and a password. The clients then move there in a switchover, and back in a failover.

# shellcheck source=/dev/null
. "$REPOSITORY/tests/program/manual_steps/production_hosts.sh"

application() {
  etcdctl --endpoints "https://$1:2379" --cacert both-ca.crt --cert app.crt --key members/app.key "${@:2}"
}

create_application
create_ca berlin-ca

page docs/start/production.md
run_section "1. Issue a certificate"
run_section "2. Create the login"
run_section "3. Write the configuration"

page docs/reference/security.md
run_section "Logging in with a password"
run_section "A CA for each site"
sed -i '/berlin:/,$ s/\(ca\|host\).crt/berlin-&/' /etc/etcd-syncer.yaml
echo "    password-file: /etc/etcd-syncer/berlin-password" >> /etc/etcd-syncer.yaml

page docs/start/production.md
run_section "4. Seed the standby"
replace "-CA ca.crt -CAkey ca.key" "-CA berlin-ca.crt -CAkey berlin-ca.key"
replace " ca.crt member.crt" " berlin-ca.crt both-ca.crt member.crt"
replace "--trusted-ca-file=/etc/etcd/" "--trusted-ca-file=/etc/etcd/both-"
replace "--peer-trusted-ca-file=/etc/etcd/" "--peer-trusted-ca-file=/etc/etcd/berlin-"
replace "--cacert ca.crt --cert app.crt" "--cacert both-ca.crt --cert app.crt"
run_section "5. Start the standby's members"
run_section "6. Attach and start"
run_section "7. Verify"
test "$(stat -c %a /etc/etcd-syncer/berlin-password)" = 600

page docs/guides/rotate.md
run_block "renew()"
if renew 10.1.0.9:/etc/etcd-syncer/berlin-host.crt; then exit 1; fi
renew_as_listed berlin-host.crt

etcd-syncer switch --to berlin --yes &> etcd-syncer-moves.log
application 10.1.0.1 put greeting "from berlin"
etcd-syncer rejoin paris --yes &>> etcd-syncer-moves.log
etcd-syncer status --wait &>> etcd-syncer-moves.log
# The old primary does not trust the other site's peer certificate, which is no fault of the rejoin.
if grep -E 'BadCertificate|cannot log in' etcd-syncer-moves.log >&2; then exit 1; fi

kill -9 "${pids[berlin1]}" "${pids[berlin2]}" "${pids[berlin3]}"
etcd-syncer promote --to paris --yes >&2
prints "from berlin" application 10.0.0.1 get greeting
application 10.0.0.1 put greeting "from paris"
prints "permission denied" application 10.0.0.1 put other value
