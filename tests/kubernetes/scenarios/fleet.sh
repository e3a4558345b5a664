# shellcheck shell=bash
# Fifty streams of all sources from one release into one standby. One breaks, and `status`, the
# alerts and the dashboard must name exactly that one. Also measures what a stream uses at rest.

prometheus=http://127.0.0.1:9090

status() { etcd-syncer status --standby-endpoints http://10.1.0.1:2379 "$@"; }
in_sync() { [[ $(status --json | jq '.streams | length') == "$1" ]] && status; }

named_by_status() {
  { status --json || true; } |
    jq -r '[.streams[] | select(.writer == null or .writer.not_in_sync != null) | .name] | sort | join(" ")'
}

named_by_status_table() {
  { status || true; } | grep -E '^s[0-9]+ ' | grep -vw yes | cut -d' ' -f1 | xargs
}

# Prints the streams in the result of a PromQL query.
streams_of() {
  curl --silent --fail-with-body --noproxy '*' "$prometheus/api/v1/query" --data-urlencode "query=$1" |
    jq -r '[.data.result[] | .metric.stream // "unlabelled"] | unique | join(" ")'
}

named_by_alerts() { streams_of 'ALERTS{alertstate="firing", severity="critical"}'; }

# The first query of the table has one row per stream, with 0 for a stream that is in sync.
table_query() {
  kubectl get configmap dr.dashboard --output 'jsonpath={.data.etcd-syncer\.json}' |
    jq -r 'first(.. | objects | select(.type == "table" and .title == "Streams")).targets[0].expr |
      gsub("\\$(namespace|job|stream)"; ".*")'
}
named_by_dashboard() { streams_of "$(table_query) != 0"; }
dashboard_has_rows() { (($(streams_of "$(table_query) == 0" | wc -w) == $1)); }

# Arguments: FUNCTION STREAMS
names() {
  local found
  found=$("$1")
  echo "found: $found"
  [[ $found == "$2" ]]
}

# Does the Prometheus operator's work: turns the release's ServiceMonitor and PrometheusRule into
# configuration files. Alerts fire after 20 s instead of minutes.
configure_prometheus() {
  kubectl get prometheusrule dr --output json |
    jq '.spec | (.groups[].rules[] | select(.for)).for = "20s"' > rules.yaml
  kubectl get servicemonitor dr --output json | jq --arg kubeconfig "$KUBECONFIG" '{
    global: {scrape_interval: "5s", evaluation_interval: "5s"},
    rule_files: ["rules.yaml"],
    scrape_configs: [.spec.endpoints[] | {
      job_name: .port,
      scheme: (.scheme // "http"),
      tls_config: (if .tlsConfig then {ca_file: "status-ca.crt"} else {} end),
      kubernetes_sd_configs: [{role: "endpoints", kubeconfig_file: $kubeconfig}],
      relabel_configs: ([
        {action: "keep", sourceLabels: ["__meta_kubernetes_endpoint_port_name"], regex: .port},
        {sourceLabels: ["__meta_kubernetes_namespace"], targetLabel: "namespace"}
      ] + .relabelings | map(with_entries(.key |= sub("L"; "_l"))))
    }]}' > prometheus.yaml
}

# Prints the CPU time in nanoseconds and the working set in bytes, summed over all instances.
usage() {
  for node in n1 n2 n3; do
    kubectl get --raw "/api/v1/nodes/$node/proxy/metrics/resource"
  done | awk '/container="etcd-syncer"/ && !/-job-/ {
      if (/^container_cpu_usage_seconds_total/) { cpu += $2; time += $3; count++ }
      if (/^container_memory_working_set_bytes/) memory += $2
    } END { printf "%d %f %f %f\n", count, cpu / count, time / count / 1000, memory / count }'
}

step "install 50 streams: 5 raft, 44 watch, 1 ZooKeeper"
use_namespace sync
kubectl apply --filename "$ROOT/tests/kubernetes/prometheus-operator.yaml"
start_etcd http primary 10.0.0.1
start_etcd http doomed 10.0.0.2
start_etcd http standby 10.1.0.1
printf 'dataDir=zookeeper\nclientPort=2181\nadmin.enableServer=false\n' > zoo.cfg
java -cp "$ZOOKEEPER/*" org.apache.zookeeper.server.ZooKeeperServerMain zoo.cfg > zookeeper.log 2>&1 &
cat > Create.java << 'END'
import org.apache.zookeeper.*;
class Create {
  public static void main(String[] arguments) throws Exception {
    var client = new ZooKeeper("10.0.0.1:2181", 30000, event -> {});
    client.create("/dubbo", null, ZooDefs.Ids.OPEN_ACL_UNSAFE, CreateMode.PERSISTENT);
  }
}
END
eventually 120 java -cp "$ZOOKEEPER/*" Create.java
cat > values.yaml << 'END'
networkPolicy: {statusFrom: [{namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: monitoring}}}]}
monitoring:
  serviceMonitor: {enabled: true}
  prometheusRule: {enabled: true}
  dashboard: {enabled: true}
defaults:
  instances: 1
  config:
    source: watch
    include-prefix: /app/{stream}/
    primary-endpoints: http://10.0.0.1:2379
    standby-endpoints: http://10.1.0.1:2379
streams:
  s17:
    config: {primary-endpoints: "http://10.0.0.2:2379"}
  s50:
    config: {source: null, include-prefix: null, primary-endpoints: null, zookeeper-servers: "10.0.0.1:2181"}
END
for stream in s{01..05}; do
  echo "  $stream: {config: {source: raft, primary-peer-urls: 'http://10.0.0.1:2380'}}"
done >> values.yaml
printf '  %s: {}\n' s{06..16} s{18..49} >> values.yaml
for stream in s{01..49}; do
  ctl http - 10.0.0.1 put "/app/$stream/key" x > /dev/null
done
helm install dr deploy/helm/etcd-syncer --values values.yaml
for stream in s{01..05}; do
  eventually 300 kubectl exec "dr-$stream-0" -- etcd-syncer attach --yes
done
eventually 300 in_sync 50

step "status"
start=${EPOCHREALTIME/./}
status
milliseconds=$(((${EPOCHREALTIME/./} - start) / 1000))
echo "status took $milliseconds ms"
((milliseconds < 2000)) || fail "status is too slow"

step "measure the instances at rest, with Prometheus"
configure_prometheus
prometheus --config.file prometheus.yaml --web.listen-address "${prometheus#*//}" > prometheus.log 2>&1 &
prometheus_pid=$!
eventually 120 dashboard_has_rows 50
{ usage; sleep 60; usage; } | xargs | awk '{
  printf "mean of %d instances: %.1f millicores, %.1f MiB\n", $5, 1000 * ($6 - $2) / ($7 - $3), $8 / 2^20 }'
eventually 60 names named_by_alerts ""

step "break s17"
signal_members KILL 10.0.0.2
for view in status status_table alerts dashboard; do
  eventually 180 names "named_by_$view" s17
done
! status > /dev/null || fail "status exits with 0"

step "change one stream, stop one, add one with a TLS status port and one that never starts"
others='etcd-syncer/stream notin (s20, s21, tls, unborn)'
before=$(pod_ids "$others")
changed=$(pod_ids etcd-syncer/stream=s20)
certificate status status-ca 'DNS:*.dr-tls.sync.svc.cluster.local'
kubectl create secret generic status --from-file status
yq -i '.streams.s20.config.log-level = "debug" | .streams.s21.stopped = true |
  .streams.tls.tls.status.secret = "status" | .streams.unborn.image.pullPolicy = "Never" |
  .streams.unborn.image.tag = "missing"' values.yaml
helm upgrade dr deploy/helm/etcd-syncer --values values.yaml
kubectl rollout status statefulset/dr-s20 --timeout 120s
expect "the pods of unchanged streams" "$before" "$(pod_ids "$others")"
[[ $(pod_ids etcd-syncer/stream=s20) != "$changed" ]] || fail "s20 was not restarted"
configure_prometheus
kill -HUP "$prometheus_pid"
eventually 180 dashboard_has_rows 49
for view in alerts dashboard; do
  eventually 180 names "named_by_$view" "s17 unborn"
done
expect_no_restarts
