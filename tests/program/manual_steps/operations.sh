# shellcheck shell=bash disable=SC2154 # shared.sh sets the variables.
# The guides for operating a standby: monitoring, rehearsals, a second instance, replay and its
# harness.

replace "systemctl enable --now etcd-syncer" start_syncer
replace "systemctl stop etcd-syncer" stop_syncer
replace "systemctl start etcd-syncer" start_syncer
start_site paris
at_site paris put /app/color blue
at_site paris put /app/size large
at_site paris snapshot save backup.db
start_pair "listen-peer-url: http://10.1.0.9:2390"

page docs/guides/monitoring.md
run_block "etcd-syncer status" until_prints "^in sync +yes"
touch heartbeat
python3 -m http.server --bind 127.0.0.1 8080 > heartbeats.log 2>&1 &
eventually curl --silent --fail http://127.0.0.1:8080/
replace https://heartbeat.example.com/etcd http://127.0.0.1:8080/heartbeat
run_section "Without Prometheus"
eventually grep "GET /heartbeat" heartbeats.log

page docs/guides/rehearse.md
run_section "Rehearsing a failover"
run_section "Comparing with the primary"

page deploy/runbooks/not-in-sync.md
run_block "resync"
wait_in_sync

# The second instance shares this host, so it needs its own addresses and directory.
page docs/guides/high-availability.md
first_instance=$syncer_pid
mkdir /etc/etcd-syncer
export ETCD_SYNCER_LISTEN_PEER_URL=http://10.0.0.9:2390
export ETCD_SYNCER_LISTEN_STATUS=127.0.0.2:2391 ETCD_SYNCER_DATA_DIR=$top/second
run_block "sed -i"
prints "is a directory, and several instances" \
  etcd-syncer attach --dry-run --config /etc/etcd-syncer.yaml --archive "file://$top/unused"
run_block "etcd-syncer attach"
run_block "etcd-syncer status" until_prints "ready to take over"
kill "$first_instance"
wait "$first_instance" || true
wait_in_sync
run_section "Retiring a host"
prints ", http://10.0.0.9:2390, " at_site paris member list
stop_syncer
unset "${!ETCD_SYNCER_@}"

# paris is lost with two unreplicated revisions, of which the second deletes everything.
page docs/guides/replay.md
at_site paris put /app/color red
at_site paris snapshot save today.db
at_site paris del --prefix /app/
kill "${site_pids[paris]}"
wait "${site_pids[paris]}" || true
replace /mnt/a/etcd paris.etcd
replace " --data-dir /mnt/b/etcd" ""
replace 3.5.33 "$(etcd --version | sed -n 's/^etcd Version: //p')"
run_block "--primary-version"
test -z "$(at_site berlin get /app/color)"
start_site rome
run_block "--until-revision"
prints red at_site rome get /app/color
kill_site rome
rm -r rome.etcd
start_site rome
run_page

page docs/guides/rehearse.md
run_section "Snapshot-replay harness"
run_section "A snapshot alone"
run_section "A snapshot and a log"
run_section "Inspecting files"
if etcd-syncer dump diff --values-only backup.db scratch.etcd > differences; then exit 1; fi
prints "^! key +.?/app/color" cat differences
