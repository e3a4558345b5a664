# shellcheck shell=bash
# Gives one pair of clusters the faults of the alerts' runbooks, one after the other.

export ETCD_SYNCER_TEST_MARGIN=200
start_site paris
for key in a b c; do at_site paris put "/app/$key" good; done
start_pair "replica-peer-urls: http://10.1.0.9:2390,http://10.1.0.9:2392"

page deploy/runbooks/not-in-sync.md
run_block "status --verbose" until_prints "^headroom"

etcd-syncer run --advertise-peer-url http://10.1.0.9:2392 --listen-status 127.0.0.1:2393 \
  --data-dir passive > passive.log 2>&1 &
passive=$!
eventually prints "passive: http" etcd-syncer status
kill "$passive"
wait "$passive"

# A second host has kept the first one's URL. The standby names the active instance after a write.
at_site paris put /app/a again
etcd-syncer run --listen-peer-url http://127.0.0.1:2392 --listen-status 127.0.0.1:2393 \
  --data-dir passive > passive.log 2>&1 &
passive=$!
eventually prints "have the same URL" curl --silent http://127.0.0.1:2393/status
kill "$passive"
wait "$passive"

page deploy/runbooks/split-brain.md
at_site berlin put services/web/1 stray
run_block "jq -c" until_prints "services/web/1"
eventually prints "a client has written to the standby" etcd-syncer status
# The last stray write of a key may be a deletion, which has no value.
saved=/var/lib/etcd-syncer/stray-writes.jsonl
last_put=$(grep services/web/1 "$saved" | tail -n 1)
jq -c '.operation = "delete" | .value_base64 = null' <<< "$last_put" >> "$saved"
run_block "put services"
prints stray at_site paris get services/web/1
rm value "$saved"
wait_in_sync

page deploy/runbooks/failover-at-risk.md
run_section "A database is nearly full"

page deploy/runbooks/not-in-sync.md
kill_site berlin
for key in a b c; do at_site paris put "/app/$key" later; done
eventually prints "^at risk +up to [0-9]+ entries" etcd-syncer status
run_block "status" until_prints "^in sync +no: no response from the standby.*cannot connect"
start_site berlin --max-request-bytes 100000
run_block "status --wait"

# Ordered writes would exceed the standby's limit.
stop_syncer
start_syncer --ordered-writes off
head -c 200000 /dev/zero | at_site paris put /app/large
run_section "Replication has halted" until_prints "^in sync +no: halted"
stop_syncer
kill_site berlin
start_site berlin
run_section "No instance responds" fails
start_syncer
wait_in_sync

page deploy/runbooks/failover-at-risk.md
stop_syncer
openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=status -days 9 \
  -addext basicConstraints=CA:FALSE -addext subjectAltName=IP:127.0.0.1 \
  -keyout status.key -out status.crt
start_syncer --status-cert-file status.crt --status-key-file status.key
eventually prints '^etcd_syncer_certificate_expiry_timestamp_seconds\{link="status"\} [0-9]+' \
  curl -sS --cacert status.crt https://127.0.0.1:2391/metrics

stop_syncer
sed '/10.1.0.1:2379/a\    peer-urls: http://10.1.0.1:2381' /etc/etcd-syncer.yaml > faulty.yaml
start_syncer --config faulty.yaml --on-open "move-clients 'berlin"
run_block "status" until_prints "^WARNING +a promotion"
at_site paris put /app/a again
run_block "status" until_prints "^NOTE +ordered writes"
stop_syncer
start_syncer
at_site paris put /app/b again
eventually prints "streaming, with ordered writes" etcd-syncer status

page deploy/runbooks/promoted-to-voter.md
learner=$(at_site paris member list | grep 'true$' | cut -d , -f 1)
eventually at_site paris member promote "$learner"
eventually prints "no member of the primary" etcd-syncer status
eventually prints "^Learner not attached" etcd-syncer status
run_block "member list"
run_block "attach"
wait_in_sync

page deploy/runbooks/split-brain.md
lease=$(at_site paris lease grant 20 | cut -d ' ' -f 2)
at_site paris put --lease "$lease" /locks/billing worker
at_site paris lease keep-alive "$lease" &
prints clients-not-moved etcd-syncer switch --to berlin
run_section "Clients still use the old primary" until_prints "^WARNING +lease .*billing"
