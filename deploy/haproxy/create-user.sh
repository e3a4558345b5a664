#!/usr/bin/env bash
# Creates the user and the role "haproxy" in the primary, which may read only the two keys that
# etcd-route.sh polls. It keeps a user or a role that exists, so it is safe to repeat.
#
#   create-user.sh STREAM [ETCDCTL_OPTION...]
#
# The options must select the primary, and a login with role root.
set -euo pipefail

if (($# == 0)) || [[ $1 == -* ]]; then
  echo "usage: $0 STREAM [ETCDCTL_OPTION...]" >&2
  exit 64
fi
stream=$1 primary=(etcdctl "${@:2}")

add() {
  local output
  output=$("${primary[@]}" "$1" add "${@:2}" 2>&1) || [[ $output == *"already exists"* ]] ||
    { echo "$output" >&2; exit 1; }
}

add role haproxy
add user haproxy --no-password
for key in checkpoint open; do
  "${primary[@]}" role grant-permission haproxy read -- "-etcd-syncer-meta-/$stream/$key" > /dev/null
done
"${primary[@]}" user grant-role haproxy haproxy
