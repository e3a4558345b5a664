# shellcheck shell=bash disable=SC2154 # shared.sh sets the variables.
# The guide for several streams. The tenant blue moves from paris to rome, and then two streams
# move the other tenants to berlin.

# Prints a flat file for a stream from paris to the site $1, with the status port $2.
flat_file() {
  printf '%s\n' "primary-endpoints: http://10.0.0.1:2379" \
    "standby-endpoints: http://${site_hosts[$1]}:2379" \
    "listen-status: 127.0.0.1:$2" "data-dir: /var/lib/etcd-syncer/$2"
}

# Starts the stream $2 for the prefix of the same name, with the file $1 and the status port $3.
start_stream() {
  flat_file berlin "$3" > "$1"
  printf '%s\n' "source: watch" "stream: $2" "include-prefix: /$2/" >> "$1"
  start_syncer --config "$1"
}

start_site paris
start_site rome --max-request-bytes 10485760 --max-txn-ops 1024
at_site rome put /red/key value
for tenant in blue orders billing; do
  at_site paris put "/$tenant/key" value
done
at_site paris role add blue
at_site paris role grant-permission blue readwrite /blue/ --prefix
at_site paris user add blue:secret
at_site paris user grant-role blue blue

page docs/guides/multiple-streams.md
flat_file rome 2391 > blue.yaml
sed -n '/^source: watch/,/^compaction/p' "$REPOSITORY/docs/guides/multiple-streams.md" \
  >> blue.yaml
export ETCD_SYNCER_CONFIG=blue.yaml
run_block "attach --dry-run"
start_syncer
wait_in_sync
replace "etcdctl --user root" "at_site paris"
run_block "blue read /blue/"
run_block "promote --clients-stopped"
if grep -iE "split brain|NO STREAM|Data loss: +[^n ]" "$(grep -l "now accepts writes" .steps/*.out)" >&2; then exit 1; fi
eventually prints "serving other keys" etcd-syncer status
if etcd-syncer status 2>&1 | cat - etcd-syncer.log | grep -i "split brain" >&2; then exit 1; fi
at_site paris put /blue/late value
eventually prints 'SPLIT BRAIN.*key "/blue/late" was written' etcd-syncer status
replace "etcdctl --user root" "at_site rome"
run_block "blue readwrite /blue/"
prints value at_site rome get /blue/key
kill "$syncer_pid"
at_site paris del --prefix /blue/

start_site berlin --max-request-bytes 10485760 --max-txn-ops 1024
start_stream a.yaml orders 2392
start_stream b.yaml billing 2393
export ETCD_SYNCER_CONFIG=a.yaml
run_block "status a.yaml" until_prints "2 in sync"
run_block "status --all-streams" until_prints "2 in sync"
run_section "Failover and switchover"
