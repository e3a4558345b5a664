# shellcheck shell=bash
# A real Prometheus with the shipped alerts, in which a minute of an alert's `for` lasts four seconds.

# Reads the entries of scrape_configs from standard input.
start_prometheus() {
  awk '/^ *for: [0-9]+m$/ { sub(/[0-9]+m$/, 4 * $2 "s") } 1' \
    "$REPOSITORY/deploy/monitoring/alerts.yaml" > alerts.yaml
  printf '%s\n' "global: {scrape_interval: 3s, evaluation_interval: 3s}" "rule_files: [alerts.yaml]" \
    "scrape_configs:" "$(cat)" > prometheus.yml
  "$("$REPOSITORY/tests/tools/monitoring/install.sh" prometheus)" --config.file prometheus.yml \
    --storage.tsdb.path samples --web.listen-address 127.0.0.1:9090 > prometheus.log 2>&1 &
}

query() {
  curl --silent --fail http://127.0.0.1:9090/api/v1/query --data-urlencode "query=$1"
}

holds() {
  query "$1" | grep value
}

# Whether exactly the alerts in $1 have paged so far, or within the duration $2.
has_paged() {
  local names
  names=$(query 'present_over_time(ALERTS{alertstate="firing", severity="critical"}['"${2:-1h}])" |
    jq --raw-output '[.data.result[].metric.alertname | ltrimstr("EtcdSyncer")] | sort | "[\(join(" "))]"')
  [ "$names" != "[$1]" ] || return 0
  echo "paged: $names" >&2
  query 'max_over_time(etcd_syncer_state[1h]) == 1' >&2
  grep ERROR etcd-syncer*.log >&2
  false
}
