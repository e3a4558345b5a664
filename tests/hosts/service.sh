#!/usr/bin/env bash
# Runs the shipped units under systemd: with a misspelt file, with an archive outside the sandbox,
# and with a standby for the weekly drill.
# shellcheck source=shared.sh
source "$(dirname "$0")/shared.sh"

journal() {
  journalctl --identifier etcd-syncer --output cat --priority "$1"
}

# The filter of systemd 239, as in RHEL 8, does not allow these calls.
mkdir /etc/systemd/system/etcd-syncer.service.d
printf '[Service]\nSystemCallFilter=~rseq clone3 faccessat2\n' > /etc/systemd/system/etcd-syncer.service.d/old-filter.conf
systemctl daemon-reload

useradd --system --no-create-home --shell /usr/sbin/nologin etcd-syncer
install -d -o etcd-syncer -g etcd-syncer -m 0700 /var/backups/etcd
cat > /etc/etcd-syncer.yaml << 'END'
source: watch
primary-endpoints: http://127.0.0.1:2379
archvie: file:///var/backups/etcd
END
! systemctl restart etcd-syncer 2> start.log || fail "the service starts with a misspelt file"
eventually prints "etcd-syncer.yaml" journal err
systemctl is-failed --quiet etcd-syncer || fail "systemd retries a misspelt file"

# The start does not wait for the cluster.
sed -i s/archvie/archive/ /etc/etcd-syncer.yaml
systemctl restart etcd-syncer
start_etcd localhost 127.0.0.1
eventually prints ReadWritePaths etcd-syncer status
eventually prints ReadWritePaths journal warning
prints INFO journal info
[[ $(journal warning) != *INFO* ]] || fail "the journal lists an ordinary line as a warning"

printf '[Service]\nReadWritePaths=/var/backups/etcd\n' > /etc/systemd/system/etcd-syncer.service.d/archive.conf
systemctl daemon-reload
systemctl restart etcd-syncer
eventually etcd-syncer restore --force restored.db

cat > /etc/etcd-syncer.yaml << 'END'
source: watch
primary-endpoints: http://127.0.0.1:2379
standby-endpoints: http://127.0.0.2:2379
END
systemctl enable --now etcd-syncer-drill.timer
prints etcd-syncer-drill.service systemctl list-timers
start_etcd 127.0.0.2 127.0.0.2
! systemctl start etcd-syncer-drill 2> drill.log || fail "the drill succeeds without a stream"
etcdctl put key value
systemctl restart etcd-syncer
etcd-syncer status --wait
systemctl start etcd-syncer-drill || fail "$(journal info)"
eventually prints "A copy of the standby was promoted" journal info
[[ -z $(ls -A /var/cache/etcd-syncer) ]] || fail "the drill has left its copy"
echo "ok: a bad file fails the start, the journal has priorities, the hint repairs the archive, and the drill runs"
