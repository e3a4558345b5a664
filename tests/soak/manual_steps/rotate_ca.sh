# shellcheck shell=bash
# Rotates the CA of each site under a running instance, and then moves the clients there and back.

# shellcheck source=/dev/null
. "$REPOSITORY/tests/soak/manual_steps/shared.sh"

page docs/start/production.md
run_section "1. Issue certificates"
run_section "3. Create the logins"
run_section "4. Write the configuration"
run_section "5. Seed the standby"
run_section "6. Attach and start"
verify_replication

ln -s /var/lib/etcd members/berlin1
declare -A networks=([paris]=10.0.0 [berlin]=10.1.0)

restart_members() {
  local number
  for number in 1 2 3; do
    stop "$1$number"
    start_member "$1" "${networks[$1]}" "$number" --data-dir "members/$1$number"
    eventually as_root "$1" "${networks[$1]}.$number" get greeting
  done
}

page docs/guides/rotate.md
for site in paris berlin; do
  replace paris "$site"
  create_ca "$site-new-ca"

run_block "cat paris-new-ca.crt"
  cat "$site-new-ca.crt" >> "$site-ca.crt"
  restart_members "$site"
  verify_replication

run_block "openssl req -x509 -CA paris-new-ca.crt"
  issue "$site" "${networks[$site]}" "$site-new-ca"
  verify_replication

run_block "cp paris-new-ca.crt"
  cp "$site-new-ca.crt" "$site-ca.crt"
  restart_members "$site"
  verify_replication
done
replace paris paris

page docs/start/production.md
run_section "9. Rehearse a round trip"
etcd-syncer check
