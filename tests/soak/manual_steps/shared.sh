# shellcheck shell=bash
# The hosts of the production guide, and the checks between the steps of their maintenance.

# shellcheck source=/dev/null
. "$REPOSITORY/tests/program/manual_steps/production_hosts.sh"

has_no_warning() {
  local status
  status=$(etcd-syncer status) || { echo "$status" && return 1; }
  echo "$status"
  grep -q "with ordered writes" <<< "$status" && ! grep -qi warning <<< "$status"
}

verify_replication() {
  eventually as_root 10.0.0.1 put greeting "write $((++writes))"
  eventually prints "^write $writes\$" as_root 10.1.0.2 get greeting
  eventually has_no_warning
}
