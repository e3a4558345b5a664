# shellcheck shell=bash disable=SC2154 # shared.sh and production_hosts.sh set the variables.
# Follows docs/start/production.md, with an application that knows only HAProxy's host name.

# shellcheck disable=SC2034
has_old_primary=yes
# shellcheck source=/dev/null
. "$REPOSITORY/tests/program/manual_steps/production_hosts.sh"

application() {
  etcdctl --endpoints https://etcd.example.com:2379 --cacert ca.crt \
    --cert app.crt --key members/app.key "$@"
}

# The page's round trip calls this after each rejoin. The application must write to the new primary.
check_application() {
  eventually application put greeting "from $1"
  prints "from $1" application get greeting
  prints "from $1" as_root "$2.1" get greeting
  eventually grep "from $1" watched
}

create_application

page docs/start/production.md
run_section "1. Issue a certificate"
run_section "2. Create the login"
run_section "3. Write the configuration"
run_section "4. Seed the standby"
run_section "5. Start the standby's members"
run_section "6. Attach and start"
grep -e "--quota-backend-bytes=3221225472 " hosts/10.1.0.3/etc/systemd/system/etcd.service
grep -x "    systemctl enable --now etcd-syncer" seed.txt
run_section "7. Verify"

# shellcheck source=/dev/null
. "$REPOSITORY/tests/program/manual_steps/router_hosts.sh"
page docs/guides/moving-clients.md
run_section "HAProxy"
run_block "application-endpoint"
run_block "grep ^clients" until_prints "leads to paris"
revision=$(application get greeting --write-out json | jq .header.revision)
application watch greeting --rev "$revision" >> watched &
check_application paris 10.0.0

# Repeating the set-up fails no write, and closes no connection of the application.
connections_of_watch() {
  ss --tcp --numeric --processes --no-header dst 10.1.0.8:2379 | awk '/"etcdctl"/ { print $4 }'
}
connections=$(connections_of_watch)
test -n "$connections"
until [ -e repeated ]; do application put greeting repeating > /dev/null; done &
writer=$!
etcd-syncer seed --to berlin --force seed.db
etcd-syncer attach --to berlin --yes
"$REPOSITORY/deploy/haproxy/create-user.sh" default --endpoints https://10.0.0.1:2379 \
  --cacert ca.crt --cert host.crt --key host.key
prints "Nothing has changed" ssh 10.1.0.8 haproxy/install.sh default \
  https://10.0.0.1:2379,https://10.0.0.2:2379,https://10.0.0.3:2379 \
  https://10.1.0.1:2379,https://10.1.0.2:2379,https://10.1.0.3:2379
touch repeated
wait "$writer"
test "$(connections_of_watch)" = "$connections"
check_application paris 10.0.0

page docs/start/production.md
run_section "8. Route the clients"
test -z "$(find . -maxdepth 1 -name '*.key')"
replace "switch --to berlin --yes" "switch --to berlin --yes; etcd-syncer status > after-switch || true"
replace "rejoin paris --yes" "rejoin paris --yes; check_application berlin 10.1.0 > /dev/null"
run_section "9. Rehearse a round trip"
grep "^clients .* leads to berlin" after-switch
grep "^Route: .* https://etcd.example.com:2379 leads to this cluster" .steps/*.out
: > watched
check_application paris 10.0.0

page docs/guides/replace-member.md
run_section "Replacing a member of the primary"

# paris is the primary again, and berlin has its revisions and users.
as_root 10.0.0.1 put greeting again
eventually prints again as_root 10.1.0.1 get greeting
status=$(etcd-syncer status --wait)
echo "$status" >&2
grep "with ordered writes" <<< "$status"
grep "^revisions  *aligned" <<< "$status"
grep "^paris  *primary" <<< "$status"
if grep -ri "with a password" .steps --include='*.out' - <<< "$status" >&2; then exit 1; fi
etcd-syncer check >&2
if grep -r 'cannot log in' .steps --include='*.out' >&2; then exit 1; fi
test "$(stat -c %a /etc/etcd-syncer/host.key hosts/*/etc/etcd/*.key | uniq)" = 600
test -z "$(find hosts/*/home -maxdepth 1 -type f)"

# The checklist's file is valid, and the instance reports that it has not read that file.
sed -n '/^advertise-peer-url/,/^```/p' "$REPOSITORY/docs/start/checklist.md" | sed '$d' \
  > /etc/etcd-syncer.yaml
age-keygen -o /etc/etcd-syncer/archive.key
chown etcd-syncer /etc/etcd-syncer/archive.key
printf '[default]\naws_access_key_id = test\naws_secret_access_key = test\n' \
  > /etc/etcd-syncer/s3-credentials
etcd-syncer config >&2
eventually prints '"changed_settings":".*: archive, .*sites.paris.on-open' \
  bash -c "curl --silent http://127.0.0.1:2391/status | jq --compact-output ."

# A user who cannot read the file still gets the status. The service must keep its access, or its
# warning would change at its next reading of the file.
chown etcd-syncer /etc/etcd-syncer.yaml
chmod 600 /etc/etcd-syncer.yaml
read -ra as_etcd < <(as_user etcd)
if "${as_etcd[@]}" etcd-syncer status > unprivileged; then exit 1; fi
grep "^WARNING  *this instance runs with other settings" unprivileged
