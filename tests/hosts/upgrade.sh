#!/usr/bin/env bash
# Installs /new.deb on a new host, and over an unconfigured /old.deb. Then upgrades /old.deb with a
# configuration, without a terminal, and rolls back.
# shellcheck source=shared.sh
source "$(dirname "$0")/shared.sh"

install_package() {
  apt-get install --yes --allow-downgrades "$1" < /dev/null > apt.log 2>&1 || fail "cannot install $1"
}

# Argument: VALUE. Fails unless a new write reaches the archive.
archives() {
  etcdctl put /app/color "$1"
  eventually prints "$1" etcd-syncer show /app/color
}

rm /usr/local/bin/etcd-syncer
# The group may exist without the user.
groupadd --system etcd-syncer
start_etcd localhost 127.0.0.1
etcdctl put /app/color saved
etcdctl snapshot save nightly.db
gzip nightly.db

for packages in /new.deb "/old.deb /new.deb"; do
  for package in $packages; do
    install_package "$package"
  done
  etcdctl del /app/color
  ETCDCTL_ENDPOINTS=http://127.0.0.1:2379 etcd-syncer undo --snapshot nightly.db.gz --prefix /app/ --yes
  prints saved etcdctl get /app/color
  apt-get purge --yes etcd-syncer > apt.log
done

install_package /old.deb
tee /etc/etcd-syncer.yaml > edited.yaml << 'END'
source: watch
primary-endpoints: http://127.0.0.1:2379
data-dir: /var/lib/etcd-syncer
archive: file:///var/lib/etcd-syncer/archive
END
systemctl enable --now etcd-syncer
archives installed

for package in /new.deb /old.deb /new.deb; do
  process=$(systemctl show --property MainPID --value etcd-syncer)
  install_package "$package"
  cmp edited.yaml /etc/etcd-syncer.yaml
  [[ $(systemctl show --property MainPID --value etcd-syncer) == "$process" ]] || fail "the service has not continued"
  archives "before-restart-$process"
  systemctl restart etcd-syncer
  archives "after-restart-$process"
  echo "$(etcd-syncer --version) archives with the edited file"
done

printf '#!/bin/sh\nexit 101\n' | install /dev/stdin /usr/sbin/policy-rc.d
apt-get remove --yes etcd-syncer > apt.log
systemctl is-active --quiet etcd-syncer || fail "the removal has ignored policy-rc.d"
rm /usr/sbin/policy-rc.d
install_package /new.deb
apt-get remove --yes etcd-syncer > apt.log
! systemctl is-active --quiet etcd-syncer || fail "the removal has not stopped the service"
echo "ok: an unconfigured host reads etcdctl's variables, and an upgrade and a rollback keep the file and the service"
