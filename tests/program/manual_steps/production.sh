# shellcheck shell=bash
# Follows docs/start/production.md.

# shellcheck source=/dev/null
. "$REPOSITORY/tests/program/manual_steps/production_hosts.sh"

# After the page's round trip, paris is the primary again, and berlin has its revisions and users.
after_page() {
  local root=(--user "root:$ROOT_PASSWORD") status
  admin paris 10.0.0 "${root[@]}" put greeting again
  until admin berlin 10.1.0 "${root[@]}" get greeting | grep again; do sleep 0.2; done
  until status=$(etcd-syncer status); do sleep 0.2; done
  echo "$status" >&2
  grep "with ordered writes" <<< "$status"
  grep "^revisions  *aligned" <<< "$status"
  grep "^paris  *primary" <<< "$status"
  etcd-syncer check >&2
}

page docs/start/production.md
run_section "1. Issue certificates"
run_section "2. Create the logins"
run_section "3. Write the configuration"
run_section "4. Seed the standby"
run_section "5. Attach and start"
run_section "6. Verify"
run_section "7. Rehearse a round trip"
run_section "Replacing a member of the primary"
after_page
# The old primary does not trust the other site's certificate, which is no fault of the rejoin.
if grep -r BadCertificate .steps --include='*.out' >&2; then exit 1; fi
test "$(stat -c %a etc/etcd-syncer/berlin-password)" = 600
