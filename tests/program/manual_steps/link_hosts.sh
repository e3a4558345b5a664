# shellcheck shell=bash
# Each site has an instance, and the link `wan` joins them. Without it, both still reach the archive,
# and a real Prometheus reaches both.

# shellcheck source=/dev/null
. "$REPOSITORY/tests/program/manual_steps/prometheus.sh"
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

start_paris_member() {
  "${in_paris[@]}" etcd --name paris1 --initial-cluster paris1=http://10.0.0.1:2380 --unsafe-no-fsync \
    --{listen,advertise}-client-urls=http://10.0.0.1:2379 \
    --{listen,initial-advertise}-peer-urls=http://10.0.0.1:2380 >> paris.log 2>&1 &
  paris_pids=($!)
}

start_paris_instance() {
  "${in_paris[@]}" etcd-syncer run --advertise-peer-url http://10.0.0.9:2390 --data-dir second \
    --listen-status 192.0.2.2:2391 >> etcd-syncer-paris.log 2>&1 &
  paris_pids+=($!)
}

# The clients move to each site in $@ in turn, and the other one rejoins.
switch_to() {
  local site
  for site; do
    etcd-syncer switch --to "$site" --yes
    eventually holds "count(etcd_syncer_site_info{site=\"$site\", role=\"primary\"}) == 2"
    etcd-syncer rejoin "$([ "$site" = paris ] && echo berlin || echo paris)" --yes
    wait_in_sync
  done
  eventually holds 'count(etcd_syncer_in_sync == 1) == 2'
}

start_paris_member
eventually at_site paris put /app/a good
start_pair "archive: file://$PWD/archive" "replica-peer-urls: http://10.1.0.9:2390,http://10.0.0.9:2390"
start_paris_instance
start_prometheus << END
  - job_name: etcd-syncer
    static_configs: [{targets: ["127.0.0.1:2391", "192.0.2.2:2391"], labels: {stream: default}}]
END
eventually holds 'count(etcd_syncer_in_sync == 1) == 2'
