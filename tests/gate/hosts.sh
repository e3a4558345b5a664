#!/usr/bin/env bash
#
# Runs the shipped binary on distributions with an older and a newer glibc than the builder's, each
# in a container without a network.
#
#   tests/gate/hosts.sh BINARY
set -euo pipefail
binary=$(realpath "${1:?usage: $0 BINARY}")
cd "$(dirname "$0")/../.."
tests/tools/prerequisites.sh root debootstrap ip systemd-nspawn

etcd=$(tests/tools/etcd/install.sh 3.6 | cut -d' ' -f2-)
work=$(mktemp -d)
trap 'rm -rf --one-file-system "$work"' EXIT

# Arguments: SUITE. Sets $root to a new copy of that Debian, with etcd, etcd-syncer and the scripts.
create_host() {
  local debian
  debian=$(tests/hosts/bootstrap.sh "$1" dbus,dnsmasq-base,libnss-myhostname,libnss-resolve,libnss-systemd,systemd)
  root=$work/$1
  cp -a "$debian" "$root"
  install "$binary" "$root/usr/local/bin/etcd-syncer"
  install "$etcd"/etcd{,ctl,utl} tests/hosts/{names,service,shared}.sh "$root/usr/local/bin"
}

# The container's own network has 10.0.0.0/24, because `attach` refuses a learner on 127.0.0.1.
in_container() {
  local prepare='mount -t tmpfs tmpfs /run; ip link set lo up; ip address add 10.0.0.1/24 dev lo; exec "$@"'
  timeout --kill-after 5 300 unshare --net --mount sh -ec "$prepare" - \
    systemd-nspawn --quiet --register=no --keep-unit --resolv-conf=off --link-journal=no --console=pipe \
    --directory "$root" "$@" < /dev/null
}

for suite in trixie bullseye; do
  create_host "$suite"
  echo "Debian $suite, with RHEL's nsswitch.conf"
  in_container names.sh "files dns myhostname"
  echo "Debian $suite, with Fedora's nsswitch.conf"
  in_container names.sh "files myhostname mdns4_minimal [NOTFOUND=return] resolve [!UNAVAIL=return] dns"
done

# The older systemd boots with either version of cgroups.
echo "Debian $suite, under systemd"
cp deploy/etcd-syncer{.service,-drill.service,-drill.timer} "$root/etc/systemd/system"
cat > "$root/etc/systemd/system/test.service" << 'END'
[Unit]
SuccessAction=exit-force
FailureAction=exit-force

[Service]
ExecStart=/usr/local/bin/service.sh
StandardOutput=file:/test.log
END
status=0
in_container --boot -- --unit=test.service --show-status=no || status=$?
cat "$root/test.log"
((status == 0)) && grep -q '^ok' "$root/test.log"
