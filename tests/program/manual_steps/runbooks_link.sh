# shellcheck shell=bash
# Each site has an instance, and the link between them fails. Both still reach the archive, and a
# real Prometheus reaches both. A minute of an alert's `for` lasts four seconds.

export ETCD_SYNCER_TEST_MARGIN=200

# berlin has this script's network, and paris has its own. A second cable leads to Prometheus.
ip netns add paris
in_paris=(nsenter --net=/run/netns/paris)
ip link add wan type veth peer name wan netns paris
ip link add scrape type veth peer name scrape netns paris
printf '%s\n' "address add 10.1.0.9/8 dev wan" "address add 10.1.0.1/32 dev lo" \
  "address add 192.0.2.1/24 dev scrape" "link set wan up" "link set scrape up" | ip -batch -
printf '%s\n' "address add 10.0.0.9/8 dev wan" "address add 10.0.0.1/32 dev lo" "link set lo up" \
  "address add 192.0.2.2/24 dev scrape" "link set wan up" "link set scrape up" |
  "${in_paris[@]}" ip -batch -
use_manual_addresses() { :; }

"${in_paris[@]}" etcd --name paris1 --initial-cluster paris1=http://10.0.0.1:2380 --unsafe-no-fsync \
  --{listen,advertise}-client-urls=http://10.0.0.1:2379 \
  --{listen,initial-advertise}-peer-urls=http://10.0.0.1:2380 > paris.log 2>&1 &
eventually at_site paris put /app/a good
start_pair "archive: file://$PWD/archive" "replica-peer-urls: http://10.1.0.9:2390,http://10.0.0.9:2390"
"${in_paris[@]}" etcd-syncer run --advertise-peer-url http://10.0.0.9:2390 --data-dir second \
  --listen-status 192.0.2.2:2391 > etcd-syncer-paris.log 2>&1 &

awk '/^ *for: [0-9]+m$/ { sub(/[0-9]+m$/, 4 * $2 "s") } 1' \
  "$REPOSITORY/deploy/monitoring/alerts.yaml" > alerts.yaml
cat > prometheus.yml << END
global: {scrape_interval: 3s, evaluation_interval: 3s}
rule_files: [alerts.yaml]
scrape_configs:
  - job_name: etcd-syncer
    static_configs: [{targets: ["127.0.0.1:2391", "192.0.2.2:2391"], labels: {stream: default}}]
END
"$("$REPOSITORY/tests/tools/monitoring/install.sh" prometheus)" --config.file prometheus.yml \
  --storage.tsdb.path samples --web.listen-address 127.0.0.1:9090 > prometheus.log 2>&1 &

query() {
  curl --silent --fail http://127.0.0.1:9090/api/v1/query --data-urlencode "query=$1"
}

holds() {
  query "$1" | grep value
}

# Whether exactly the alerts in $1 have paged so far.
has_paged() {
  local names
  names=$(query 'present_over_time(ALERTS{alertstate="firing", severity="critical"}[1h])' |
    jq --raw-output '[.data.result[].metric.alertname | ltrimstr("EtcdSyncer")] | sort | "[\(join(" "))]"')
  [ "$names" != "[$1]" ] || return 0
  echo "paged: $names" >&2
  query 'max_over_time(etcd_syncer_state[1h]) == 1' >&2
  grep ERROR etcd-syncer*.log >&2
  false
}

eventually holds 'count(etcd_syncer_in_sync == 1) == 2'
for site in berlin paris; do
  etcd-syncer switch --to "$site" --yes
  eventually holds "count(etcd_syncer_site_info{site=\"$site\", role=\"primary\"}) == 2"
  etcd-syncer rejoin "$([ "$site" = paris ] && echo berlin || echo paris)" --yes
  wait_in_sync
done
eventually holds 'count(etcd_syncer_in_sync == 1) == 2'
has_paged ""

# paris keeps taking writes while the link is down.
while sleep 1; do "${in_paris[@]}" etcdctl --endpoints http://10.0.0.1:2379 put /app/a later; done &
ip link set wan down
eventually has_paged LinkDown
page deploy/runbooks/link-down.md
run_block "status" until_prints "^paris +primary +unreachable"
run_block "promote" until_prints "still arriving in the archive"
# By now, the alerts with a wait of five minutes would have fired too.
eventually holds 'ALERTS{alertstate="firing", alertname="EtcdSyncerLinkDown"} offset 20s'
has_paged LinkDown

etcd-syncer promote --to berlin --force --yes
promoted=$SECONDS
eventually has_paged "LinkDown SplitBrain"
((SECONDS - promoted < 60))
