#!/usr/bin/env bash
# Replicates by host names, and fails over after the primary's names have disappeared.
#
#   names.sh SERVICES    the line `hosts` of nsswitch.conf
# shellcheck source=shared.sh
source "$(dirname "$0")/shared.sh"

printf 'hosts: %s\npasswd: sss files systemd\ngroup: sss files systemd\n' "$1" > /etc/nsswitch.conf
# DNS has the clusters, and /etc/hosts has the learner. The configuration relies on the search domain.
rm -f /etc/resolv.conf
printf 'nameserver 127.0.0.1\nsearch sites.test\n' > /etc/resolv.conf
printf '127.0.0.1 localhost\n10.0.0.4 learner\n' > /etc/hosts
printf '10.0.0.2 paris.sites.test\n10.0.0.3 berlin.sites.test\n' > zone
dnsmasq --keep-in-foreground --user=root --no-resolv --no-hosts --local=/#/ --addn-hosts="$PWD/zone" &
name_server=$!
eventually getent hosts paris

start_etcd paris.sites.test 10.0.0.2
paris=$!
start_etcd berlin.sites.test 10.0.0.3
cat > config.yaml << 'END'
sites:
  paris:
    endpoints: http://paris:2379
  berlin:
    endpoints: http://berlin:2379
advertise-peer-url: http://learner:2390
END
export ETCD_SYNCER_CONFIG=config.yaml
etcd-syncer attach --to berlin --yes > attach.log 2>&1
etcd-syncer run > instance.log 2>&1 &
instance=$!
prints OK etcdctl --endpoints 10.0.0.2:2379 put key written-in-paris
eventually prints written-in-paris etcdctl --endpoints 10.0.0.3:2379 get key
eventually etcd-syncer status

is_unknown() {
  ! getent hosts "$1"
}
sed -i /paris/d zone
kill -HUP "$name_server"
eventually is_unknown paris
disown "$paris"
kill -9 "$paris"
etcd-syncer promote --to berlin --yes > promote.log 2>&1
prints written-in-paris etcdctl --endpoints 10.0.0.3:2379 get key
prints OK etcdctl --endpoints 10.0.0.3:2379 put key written-in-berlin
eventually prints replaced etcd-syncer status
mappings=$(< "/proc/$instance/maps")
[[ $mappings == *etcd-syncer* && $mappings != *.so* ]] || fail "the instance has exited, or loaded a library: $mappings"

# Without HOME, `~` needs the user database, in which only a module could find this user.
prints "no home directory" setpriv --reuid 12345 env -i /usr/local/bin/etcd-syncer config '--data-dir=~/data'
echo "ok: replicated, failed over, and loaded no library"
