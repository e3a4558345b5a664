# shellcheck shell=bash disable=SC2154 # shared.sh sets the variables.
# An administrator without a configuration, whose shell has only etcdctl's variables for a cluster
# with TLS and auth.

use_manual_addresses
new_key=(-newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 1)
openssl req -x509 "${new_key[@]}" -subj /CN=ca -keyout ca.key -out ca.crt
for name in member admin; do
  openssl req -x509 "${new_key[@]}" -subj "/CN=$name" -CA ca.crt -CAkey ca.key -keyout "$name.key" -out "$name.crt" \
    -addext basicConstraints=CA:FALSE -addext subjectAltName=IP:10.0.0.1
done
url=https://10.0.0.1:2379
etcd --listen-client-urls $url --advertise-client-urls $url --client-cert-auth --trusted-ca-file ca.crt \
  --cert-file member.crt --key-file member.key --unsafe-no-fsync --bcrypt-cost 4 > paris.log 2>&1 &
export ETCDCTL_ENDPOINTS=$url ETCDCTL_CACERT=ca.crt ETCDCTL_CERT=admin.crt ETCDCTL_KEY=admin.key
eventually etcdctl put /app/c saved
etcdctl user add root:made-up
etcdctl auth enable
export ETCDCTL_USER=root:made-up
etcdctl snapshot save nightly.db
gzip --keep nightly.db

# Deletes the key. Fails unless the command writes it back, and keeps the password to itself.
restores() {
  etcdctl del /app/c
  "$@" > undo.out 2>&1 || { cat undo.out >&2 && false; }
  prints "^Destination: cluster [0-9a-f]+ at $url" cat undo.out
  if grep made-up undo.out; then return 1; fi
  prints saved etcdctl get /app/c
}

# The command that `history` prints works in the same shell.
restores_as_printed() {
  etcdctl snapshot save now.db
  eval "$(etcd-syncer history --snapshot now.db --prefix /app/ | grep '^ *etcd-syncer undo --until-revision' | tail -n 1)"
}
restores restores_as_printed

etcdctl del /app/c
# That request returns once the deletion is in the database file.
etcdctl snapshot save flushed.db
page README.md
replace /var/lib/etcd default.etcd
run_section "Get deleted keys back, without any setup"
prints saved etcdctl get /app/c

undo=(etcd-syncer undo --snapshot nightly.db.gz --prefix /app/)
restores "${undo[@]}"
restores env ETCDCTL_USER=root ETCDCTL_PASSWORD=made-up "${undo[@]}" -y
restores env -i PATH="$PATH" "${undo[@]}" --endpoints $url --cacert ca.crt --cert admin.crt --key admin.key --user root:made-up
restores env -u ETCDCTL_CACERT ETCDCTL_INSECURE_SKIP_TLS_VERIFY=true "${undo[@]}"
restores env -u ETCDCTL_ENDPOINTS "${undo[@]}" --endpoints $url

# A user without a password is prompted for one.
type_password() {
  { eventually grep Password: prompt.log && echo made-up; } |
    ETCDCTL_USER=root script -qefc "/var/lib/programs/${undo[*]} --yes" prompt.log
}
restores type_password

# etcd-syncer's own options and its file take precedence, and then no variable applies.
prints "needs --primary-cacert" "${undo[@]}" --primary-endpoints $url
prints "primary-endpoints is missing" "${undo[@]}" --primary-endpoints=
echo "primary-endpoints: $url" > /etc/etcd-syncer.yaml
prints "needs --primary-cacert" "${undo[@]}"
restores "${undo[@]}" --endpoints $url

# If a file that the command does not name has another cluster, neither is written.
(unset "${!ETCDCTL_@}" && start_site berlin)
echo "primary-endpoints: http://10.1.0.1:2379" | tee other.yaml > /etc/etcd-syncer.yaml
in_berlin() { env -i PATH="$PATH" etcdctl --endpoints http://10.1.0.1:2379 "$@"; }
etcdctl del /app/c
prints "pass --config=/etc/etcd-syncer.yaml" "${undo[@]}" --yes
prints "unset ETCD_SYNCER_CONFIG" env ETCD_SYNCER_CONFIG=other.yaml "${undo[@]}" --yes
prints "may name different clusters" etcd-syncer config
test -z "$(etcdctl get /app/c)$(in_berlin get /app/c)"
restores "${undo[@]}" --endpoints="$ETCDCTL_ENDPOINTS"
"${undo[@]}" --config=/etc/etcd-syncer.yaml --yes
prints saved in_berlin get /app/c
in_berlin del /app/c
rm /etc/etcd-syncer.yaml

# Errors use the names that the operator knows.
prints "needs --cacert" env -u ETCDCTL_CACERT "${undo[@]}"
prints "Continuing without a cluster" env -u ETCDCTL_CACERT etcd-syncer history --snapshot now.db
prints "pass --primary-endpoints or --standby-endpoints" etcd-syncer switch --endpoints $url
prints "does not read ETCDCTL_ENDPOINTS" etcd-syncer attach
prints "/etc/etcd-syncer.yaml does not exist" etcd-syncer run
prints "its offset from UTC" etcd-syncer show /app/c --until "2026-03-01 14:05"

unset "${!ETCDCTL_@}"
# The one cluster of `replay` is the standby, which the variable alone never selects.
replay=(etcd-syncer replay --snapshot nightly.db.gz)
prints "never selects a standby" env ETCDCTL_ENDPOINTS=http://10.1.0.1:2379 "${replay[@]}"
test -z "$(at_site berlin get /app/c)"
prints "open to anyone" "${replay[@]}" --endpoints http://10.1.0.1:2379
"${replay[@]}" --endpoints http://10.1.0.1:2379 --user etcd-syncer:secret
prints saved at_site berlin --user etcd-syncer:secret get /app/c
