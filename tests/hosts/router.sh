#!/usr/bin/env bash
# Installs the router from /opt/haproxy under systemd, with the distribution's packages, and moves a
# client through it. The clusters have TLS and auth.
#
#   router.sh VERSION_OF_HAPROXY
# shellcheck source=shared.sh
source "$(dirname "$0")/shared.sh"

version=$1
prints "version $version." haproxy -v || fail "this release of Debian no longer has HAProxy $version"
# The router gets the distribution's etcdctl, and this script the one that matches the clusters.
mkdir programs
mv /usr/local/bin/etcdctl programs
packaged=$PATH PATH=$PWD/programs:$PATH
paris=https://10.0.0.1:12379 berlin=https://10.0.0.2:12379 router=https://10.0.0.8:2379

new_key=(-newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes)
openssl req -x509 "${new_key[@]}" -subj /CN=ca -keyout ca.key -out ca.crt 2> openssl.log
for name in root haproxy etcd-syncer; do
  openssl req "${new_key[@]}" -subj "/CN=$name" -keyout "$name.key" 2> openssl.log |
    openssl x509 -req -CA ca.crt -CAkey ca.key -CAcreateserial -days 10 -out "$name.crt" \
      -extfile <(echo subjectAltName=IP:10.0.0.1,IP:10.0.0.2,IP:10.0.0.8) 2> openssl.log
done
as_root=(--cacert ca.crt --cert root.crt --key root.key)

at() {
  etcdctl --endpoints "$1" "${as_root[@]}" "${@:2}"
}

cat > /etc/etcd-syncer.yaml << END
source: watch
stream: orders
data-dir: $PWD/data
application-endpoint: $router
sites:
END
for site in paris berlin; do
  url=${!site}
  etcd --name "$site" --{listen,advertise}-client-urls="$url" --listen-peer-urls "http:${url:6:10}:2380" \
    --client-cert-auth --trusted-ca-file ca.crt --cert-file root.crt --key-file root.key \
    --initial-cluster-token "$site" --unsafe-no-fsync --bcrypt-cost 4 > "$site.log" 2>&1 &
  eventually at "$url" endpoint health
  echo "  $site: {endpoints: '$url', cacert: $PWD/ca.crt, cert: $PWD/etcd-syncer.crt, key: $PWD/etcd-syncer.key}" \
    >> /etc/etcd-syncer.yaml
done
{
  for user in root etcd-syncer; do
    at "$paris" user add "$user:secret"
    at "$paris" user grant-role "$user" root
  done
  at "$paris" auth enable
  /opt/haproxy/create-user.sh orders --endpoints "$paris" "${as_root[@]}"
  etcd-syncer attach --to berlin --yes
} > setup.log
etcd-syncer run > etcd-syncer.log 2>&1 &
eventually etcd-syncer status

install_router() {
  PATH=$packaged /opt/haproxy/install.sh orders "$paris" "$berlin"
}

moves=0
# Arguments: FROM TO. A watch that started before the move must see a write in the new primary.
move_client() {
  local revision log
  eventually at "$router" put key "in $1"
  revision=$(at "$router" get key --write-out fields | awk '$1 == "\"Revision\"" { print $3 }')
  log=watch-$((++moves)).log
  at "$router" watch key --rev "$revision" > "$log" 2>&1 &
  eventually grep "in $1" "$log"
  etcd-syncer switch --to "$2" --yes > switch.log 2>&1
  eventually at "$router" put key "in $2"
  prints "in $2" at "${!2}" get key
  # Without a seed, the move may cancel the watch instead. On the old primary it would be silent.
  eventually grep -E "in $2|compacted" "$log"
  etcd-syncer rejoin "$1" --yes > rejoin.log 2>&1
  eventually etcd-syncer status
}

has_passed_checks() {
  [[ $(curl -sS http://10.0.0.8:2389/metrics | grep -c '^etcd_route_check.* 1$') == 3 ]]
}

prints "leads to cluster a" install_router
has_passed_checks || fail "$(curl -sS http://10.0.0.8:2389/metrics)"
move_client paris berlin

# As at a boot, only HAProxy is started.
systemctl stop haproxy
! systemctl is-active --quiet etcd-route || fail "the script runs without HAProxy"
systemctl start haproxy
eventually at "$router" put key restarted
systemctl reload haproxy
move_client berlin paris
eventually prints "haproxy.crt expires at" journalctl --unit etcd-route --lines 20 --output cat
prints "etcd_route_servers 1" curl -sS http://10.0.0.8:2389/metrics
expiry=$(date --date "$(openssl x509 -in haproxy.crt -noout -enddate | cut -d= -f2)" +%s)
eventually prints "expiry_timestamp_seconds $expiry" curl -sS http://10.0.0.8:2389/metrics

echo ETCDCTL_USER=root:wrong > haproxy.env
prints "cannot read stream orders" install_router
echo ETCDCTL_USER=root:secret > haproxy.env
prints "leads to cluster a" install_router
grep -qz ^ETCDCTL_USER= "/proc/$(systemctl show --property MainPID --value etcd-route)/environ" ||
  fail "the script does not get the password"
echo "ok: the router moves a client in both directions, also after a restart and a reload"
