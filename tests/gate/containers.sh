# shellcheck shell=bash
# Containers of Debian without a network, for the parts of the gate. Expects `binary`.

tests/tools/prerequisites.sh root debootstrap ip systemd-nspawn
etcd=$(tests/tools/etcd/install.sh 3.6 | cut -d' ' -f2-)
# shellcheck disable=SC2034 # The parts that use the same packages share one cached container.
HOST_PACKAGES=dbus,dnsmasq-base,libnss-myhostname,libnss-resolve,libnss-systemd,systemd
work=$(mktemp -d)
trap 'rm -rf --one-file-system "$work"' EXIT

# Arguments: SUITE PACKAGES. Sets $root to a new copy of that Debian, with etcd, etcd-syncer and the
# scripts of tests/hosts.
create_host() {
  local debian
  debian=$(tests/hosts/bootstrap.sh "$1" "$2")
  root=$work/$1
  cp -a "$debian" "$root"
  install "${binary:?}" "$root/usr/local/bin/etcd-syncer"
  install "$etcd"/etcd{,ctl,utl} tests/hosts/{names,router,service,shared,upgrade}.sh "$root/usr/local/bin"
}

# The container's own network has 10.0.0.0/24, because `attach` refuses a learner on 127.0.0.1.
# Since version 258, systemd boots only with cgroup v2, which a host with v1 has too.
in_container() {
  local prepare='mount -t tmpfs tmpfs /run; ip link set lo up; ip address add 10.0.0.1/24 dev lo
    [ -e /sys/fs/cgroup/cgroup.procs ] || mount -t cgroup2 cgroup2 /sys/fs/cgroup; exec "$@"'
  timeout --kill-after 5 300 unshare --net --mount sh -ec "$prepare" - \
    systemd-nspawn --quiet --register=no --keep-unit --resolv-conf=off --link-journal=no --console=pipe \
    --directory "$root" "$@" < /dev/null
}

# Arguments: SCRIPT [ARGUMENT...]. Boots the container, and runs the script, which must print "ok".
under_systemd() {
  local status=0
  cat > "$root/etc/systemd/system/test.service" << END
[Unit]
SuccessAction=exit-force
FailureAction=exit-force

[Service]
ExecStart=/usr/local/bin/$*
StandardOutput=file:/test.log
END
  in_container --boot -- --unit=test.service --show-status=no || status=$?
  cat "$root/test.log"
  ((status == 0)) && grep -q '^ok' "$root/test.log"
}
