#!/usr/bin/env bash
#
# Lints and renders the Helm chart and the kustomize overlays, and checks deploy/image.sh. It needs
# neither a cluster nor root.
#
# The jq filters in single quotes contain Kubernetes' $(VARIABLE) references and jq's variables.
# shellcheck disable=SC2016
set -euo pipefail
cd "$(dirname "$0")/../.."

tests/tools/prerequisites.sh ca-roots jq
PATH=$(tests/kubernetes/tools.sh):$PATH
helm=${HELM:-helm}
chart=deploy/helm/etcd-syncer
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

fail() {
  echo "chart.sh: FAILED: $*" >&2
  exit 1
}

cat > "$work/base.yaml" << 'END'
defaults:
  config:
    primary-peer-urls: http://primary:2380
    primary-endpoints: http://primary:2379
    standby-endpoints: http://standby:2379
END
cat > "$work/sites.yaml" << 'END'
defaults:
  sites:
    paris: {config: {endpoints: "http://paris:2379"}}
    berlin: {config: {endpoints: "http://berlin:2379"}}
END
# The values below those of each test.
base=$work/base.yaml
monitoring='networkPolicy: {statusFrom: [{namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: monitoring}}}]}
monitoring: {serviceMonitor: {enabled: true}, prometheusRule: {enabled: true}, dashboard: {enabled: true}}'

# Arguments: [HELM-OPTION...]. Reads values, and prints the manifest of the release "dr".
template() {
  "$helm" template dr "$chart" --namespace sync --values "$base" --values - "$@" 2> "$work/errors"
}

as_json() {
  yq --output-format json | jq --slurp 'map(select(. != null))'
}

# Like `template`, but keeps the objects for `check`.
render() {
  template "$@" | as_json > "$work/objects.json" || fail "$(cat "$work/errors")"
}

# `variables` expands references as the kubelet does, for pod 0.
definitions='
  def object($kind; $name): first(.[] | select(.kind == $kind and .metadata.name == $name)) // null;
  def set($name): object("StatefulSet"; "dr-" + $name);
  def pod: .spec.template.spec;
  def config($name): object("ConfigMap"; "dr-" + $name).data["etcd-syncer.yaml"] | split("\n")[:-1];
  def variables: . as $set | {
      "metadata.name": (.metadata.name + "-0"), "metadata.namespace": .metadata.namespace, "status.hostIP": "NODE"
    } as $fields
    | reduce pod.containers[0].env[] as $variable ({}; . as $known | .[$variable.name] = (
        $variable.valueFrom.fieldRef.fieldPath as $path
        | if $path then $fields[$path] // $set.spec.template.metadata.annotations[$path[22:-2]]
          else $variable.value | gsub("\\$\\((?<name>\\w+)\\)"; $known[.name] // "UNDEFINED") end))
    | with_entries(select(.key | startswith("ETCD_SYNCER_")) | .key |= ltrimstr("ETCD_SYNCER_"));'

query() {
  jq --sort-keys "$definitions $1" "${2:-$work/objects.json}"
}

# Arguments: WHAT FILTER EXPECTED
check() {
  local expected found
  expected=$(jq --null-input --sort-keys "$3")
  found=$(query "$2")
  diff <(echo "$expected") <(echo "$found") >&2 || fail "$1"
}

# Arguments: VALUES WORD. Helm must reject the values with a message that contains the word.
rejects() {
  ! template <<< "$1" > /dev/null || fail "accepted: $1"
  grep -qF -- "$2" "$work/errors" || fail "no '$2' in: $(cat "$work/errors")"
}

manual_block() {
  sed -n "/^# $1\$/,/^\`\`\`/p" docs/guides/kubernetes.md | sed '$d'
}

lint() {
  local version block
  for block in values.yaml "Flat values"; do
    { manual_block "$block" && echo "$monitoring"; } > "$work/manual.yaml"
    "$helm" lint --strict "$chart" --values "$work/manual.yaml" > "$work/errors" 2>&1 || fail "$(cat "$work/errors")"
  done
  version=$(sed -n 's/^version = "\(.*\)"$/\1/p' Cargo.toml | head -n 1)
  [[ $({
    yq '.version, .appVersion' "$chart/Chart.yaml"
    yq .defaults.image.tag "$chart/values.yaml"
    yq --no-doc '.images[].newTag' deploy/kubernetes/overlays/*/kustomization.yaml
  } | sort -u) == "$version" ]] || fail "the chart and the overlays must have version $version"
}

schema_lists_every_option() {
  local set_by_chart='advertise-(peer-url|status)|config|data-dir|listen-(peer-url|status)'
  # The kubelet's probes have no client certificate.
  local unsupported=status-trusted-ca-file
  diff <(jq -r '.definitions.config.properties | keys[]' "$chart/values.schema.json" | sort) \
    <(grep -rhoE 'env = "ETCD_SYNCER_\w+' src | cut -d_ -f3- | tr 'A-Z_' 'a-z-' | sort -u |
      grep -vxE "$set_by_chart|$unsupported") >&2 ||
    fail "definitions.config in $chart/values.schema.json (<) differs from the options in src (>)"
  diff <(jq -r '.definitions.siteConfig.properties | keys[]' "$chart/values.schema.json" | sort) \
    <(awk '/const ((SITE_[A-Z]+|LEARNER)_OPTIONS|HOOK):/, /;$/' src/config/sites.rs src/base/command_hints.rs |
      grep -oE '"[-a-z]+"' | tr -d '"' | sort) >&2 ||
    fail "definitions.siteConfig in $chart/values.schema.json (<) differs from the options in src (>)"
}

merging() {
  render << 'END'
defaults:
  stopped: true
  tolerations: [{key: inherited}]
  config: {shared: true, watch-catch-up-max: 5, include-prefix: "/{stream}/", snapshot-bytes-max: 68719476736}
streams:
  a:
  b:
    stopped: false
    instances: 1
    tolerations: []
    resources: {requests: {memory: 1Gi}}
    config: {shared: false, watch-catch-up-max: 0, include-prefix: null, stream: default}
  c: {}
END
  check "stopped and instances" '[set("b", "c").spec.replicas]' '[1, 0]'
  check "lists are replaced" '[set("b", "c") | pod.tolerations]' '[null, [{key: "inherited"}]]'
  check "maps are merged" '[set("b", "c") | pod.containers[0].resources.requests]' \
    '[{cpu: "15m", memory: "1Gi"}, {cpu: "15m", memory: "64Mi"}]'
  check "false, 0 and null override" 'config("b") - config("c")' \
    '["shared: false", "stream: default", "watch-catch-up-max: 0"]'
  check "defaults are inherited" 'config("c") - config("b")' \
    '["include-prefix: /c/", "shared: true", "stream: c", "watch-catch-up-max: 5"]'
  check "large numbers stay integers" 'config("b") | any(. == "snapshot-bytes-max: 68719476736")' true
  check "a stream may be empty" 'set("a") != null' true
  check "one instance does not block a drain" 'object("PodDisruptionBudget"; "dr-b")' null
}

sources_and_secrets() {
  render << 'END'
defaults:
  tls: {peer: {secret: "{stream}-peer"}, primary: {secret: ca, caOnly: true}, zookeeper: {secret: zk}}
  passwords: {standby: {secret: login, key: word}}
streams:
  raft: {tls: {status: {secret: status}}, listenAddress: "::"}
  watch: {config: {source: watch, primary-peer-urls: null}}
  zk: {config: {zookeeper-servers: "zk:2181", primary-peer-urls: null, primary-endpoints: null}}
END
  check "only Secrets in use are mounted" '[set("raft", "watch", "zk") | [pod.volumes[].secret.secretName // empty]]' \
    '[["raft-peer", "ca", "login", "status"], ["ca", "login"], ["login", "zk"]]'
  check "the options of Secrets" 'config("watch") | map(select(contains("/etc/")))' \
    '["primary-cacert: /etc/etcd-syncer-primary/ca.crt",
      "standby-password-file: /etc/etcd-syncer-standby-password/password"]'
  check "only raft has a peer port" '[set("raft", "watch", "zk") | variables.LISTEN_PEER_URL]' \
    '["https://[::]:2390", null, null]'
  check "probes use TLS" '[set("raft", "watch") | pod.containers[0].readinessProbe.httpGet.scheme]' '["HTTPS", "HTTP"]'
}

sites_and_their_secrets() {
  local base=$work/sites.yaml
  render << 'END'
defaults:
  tls: {standby: {secret: by-role}}
  sites:
    paris: {tls: {client: {secret: "{stream}-paris"}, peer: {secret: paris-peer}}}
    berlin: {tls: {client: {secret: ca, caOnly: true}, peer: {secret: berlin-peer}}, password: {secret: login, key: word}}
streams:
  raft: {tls: {status: {secret: status}}, config: {archive: "s3://b", archive-key-file: none, standby-timeout: 9s}}
  watch: {config: {source: watch}, sites: {paris: {config: {cacert: /own.crt}}}}
  plain: {sites: {paris: {tls: null}, berlin: null, DC_2.eu: {config: {endpoints: "dc:2379"}, password: {secret: dc}}}}
  flat: {sites: null, config: {primary-endpoints: "a:2379", standby-endpoints: "b:2379"}}
  zk: {config: {zookeeper-servers: "zk:2181"}, tls: {zookeeper: {secret: zk}}}
END
  check "a stream from ZooKeeper has the sites' Secrets and its own" \
    'set("zk") | [pod.volumes[].secret.secretName // empty]' '["ca", "login", "zk-paris", "zk"]'
  check "only Secrets in use are mounted" '[set("raft", "watch", "flat") | [pod.volumes[].secret.secretName // empty]]' \
    '[["ca", "login", "berlin-peer", "raft-paris", "paris-peer", "status"], ["ca", "login", "watch-paris"], ["by-role"]]'
  check "each site has its own options" 'config("watch")' '[
    "sites:",
    "  berlin:",
    "    cacert: /etc/etcd-syncer-berlin-client/ca.crt",
    "    endpoints: http://berlin:2379",
    "    password-file: /etc/etcd-syncer-berlin-password/password",
    "  paris:",
    "    cacert: /own.crt",
    "    cert: /etc/etcd-syncer-paris-client/tls.crt",
    "    endpoints: http://paris:2379",
    "    key: /etc/etcd-syncer-paris-client/tls.key",
    "source: watch",
    "stream: watch"]'
  check "the peer port's scheme" '[set("raft", "watch", "plain") | variables.LISTEN_PEER_URL]' \
    '["https://0.0.0.0:2390", null, "http://0.0.0.0:2390"]'
  check "any site's name gives a valid volume" 'set("plain") | pod | .volumes[-1].name as $name |
      [($name | test("^[-a-z0-9]+$")), (.containers[0].volumeMounts[] | select(.name == $name).mountPath)]' \
    '[true, "/etc/etcd-syncer-DC_2.eu-password"]'
  check "rejoin can write to the current directory" '[set("raft", "flat") | pod.containers[0].workingDir]' \
    '["/var/lib/etcd-syncer", null]'
}

jobs_with_sites() {
  local base=$work/sites.yaml job='.[] | select(.kind == "Job") | pod | [.hostname == "dr-a-0", .containers[0].args[0]]'
  render <<< '{streams: {a: {}}, job: {stream: a, args: [rejoin, paris, --dir=/saved]}}'
  check "a running instance keeps its address" "$job" '[false, "rejoin"]'
  render <<< '{streams: {a: {stopped: true}}, job: {stream: a, args: [rejoin, paris, --dry-run]}}'
  check "rejoin stands in for a stopped instance" "$job" '[true, "rejoin"]'
  render <<< '{streams: {a: {dataVolume: {hostPath: {path: /data}}}}, job: {stream: a, args: [rejoin, paris]}}'
  local volume='.[] | select(.kind == "Job") | pod.volumes[] | select(.name == "data") | del(.name)'
  check "rejoin saves on a persistent volume" "$volume" '{hostPath: {path: "/data"}}'
  render <<< '{streams: {a: {dataVolume: {emptyDir: {medium: Memory}}}}, job: {stream: a, args: [rejoin, paris]}}'
  check "rejoin can recognize a volume that ends with the Job" "$volume" '{emptyDir: {}}'
}

rejections_with_sites() {
  local base=$work/sites.yaml
  rejects 'streams: {a: {sites: {berlin: null}}}' "exactly two"
  rejects 'streams: {a: {sites: {pairs: {password: {secret: x}}}}}' "berlin, pairs, paris"
  rejects 'streams: {a: {sites: {berlin: null, new york: {config: {endpoints: x}}}}}' "new york"
  rejects 'streams: {a: {sites: {paris: {config: {endpoints: null}}}}}' "sites.paris needs config.endpoints"
  rejects 'streams: {a: {sites: {paris: {config: {archive: x}}}}}' archive
  rejects 'streams: {a: {sites: {paris: {tls: {peer: {secret: x}}}}}}' sites.berlin.tls.peer.secret
  rejects 'streams: {a: {config: {standby-user: x}}}' sites.NAME.config.user
  rejects 'streams: {a: {config: {on-open: x}}}' sites.NAME.config.on-open
  rejects 'streams: {a: {config: {shared: true}}}' "config.shared cannot be combined"
  rejects 'streams: {a: {tls: {primary: {secret: x}}}}' "tls.primary cannot be combined"
}

service_accounts() {
  render --set job.stream=own --set 'job.args={archive}' << 'END'
streams:
  plain: {}
  removed: {serviceAccount: null}
  existing: {serviceAccount: {name: "backup-{stream}"}}
  own: {serviceAccount: {create: true, annotations: {role: "etcd-{stream}"}}}
  a: {serviceAccount: {create: true, name: shared}}
  b: {serviceAccount: {create: true, name: shared}}
END
  check "the pods' accounts" '[set("plain", "removed", "existing", "own", "a", "b") | pod.serviceAccountName]' \
    '[null, null, "backup-existing", "dr-own", "shared", "shared"]'
  check "a Job's account" '.[] | select(.kind == "Job") | pod.serviceAccountName' '"dr-own"'
  check "created accounts" 'map(select(.kind == "ServiceAccount").metadata | [.name, .annotations]) | sort' \
    '[["dr-own", {role: "etcd-own"}], ["shared", {}]]'
  rejects 'streams: {a: {serviceAccount: backup}}' serviceAccount
  rejects 'streams: {a: {serviceAccount: {annotations: {role: x}}}}' serviceAccount.create
  rejects '{streams: {a: {}, b: {}}, defaults: {serviceAccount: {create: true, name: x, annotations: {role: "{stream}"}}}}' \
    "different annotations"
}

watched_archive() {
  render << 'END'
streams:
  backup: {config: {source: watch, standby-endpoints: null, archive: "s3://b", archive-key-file: none}}
END
  check "two instances archive a watch, and can restore in their pods" \
    'set("backup") | [.spec.replicas, pod.containers[0].workingDir]' '[2, "/var/lib/etcd-syncer"]'
}

data_directories() {
  local volume='[pod.volumes[] | select(.name == "data")]'
  render --set job.stream=claims --set 'job.args={archive}' << 'END'
streams:
  plain: {persistence: null}
  one: {instances: 1, dataVolume: {persistentVolumeClaim: {claimName: spool}}}
  host: {dataVolume: {hostPath: {path: /spool}}}
  two: {dataVolume: {persistentVolumeClaim: {claimName: spool}}}
  nfs: {dataVolume: {nfs: {server: nfs, path: /spool}}}
  claims: {persistence: {enabled: true}}
  fast: {persistence: {enabled: true, size: 20Gi, storageClass: fast}}
  static: {persistence: {enabled: true, storageClass: "-"}}
END
  check "an unshared volume is used at its root" \
    '[set("plain", "one", "host", "claims") | variables.DATA_DIR] | unique' '["/var/lib/etcd-syncer"]'
  check "a shared volume has a directory per instance" '[set("two", "nfs") | variables.DATA_DIR]' \
    '["/var/lib/etcd-syncer/dr-two-0", "/var/lib/etcd-syncer/dr-nfs-0"]'
  check "dataVolume sets no immutable field" '[set("plain", "one", "two").spec.volumeClaimTemplates] | unique' '[null]'
  check "a claim per instance" '[set("claims", "fast", "static").spec.volumeClaimTemplates[] |
      [.metadata.name, .spec.resources.requests.storage, .spec.storageClassName]]' \
    '[["data", "8Gi", null], ["data", "20Gi", "fast"], ["data", "8Gi", ""]]'
  check "the claim replaces the emptyDir" "set(\"claims\") | $volume" '[]'
  check "a Job needs no claim" ".[] | select(.kind == \"Job\") | $volume" '[{name: "data", emptyDir: {}}]'
  rejects 'streams: {a: {persistence: {enabled: true}, dataVolume: {emptyDir: {}}}}' "are both set"
  rejects 'streams: {a: {persistence: {size: 8GB}}}' size
}

upgrades_restart_only_changed_streams() {
  local pods='[set("a", "b").spec.template]' before
  render <<< 'streams: {a: {}, b: {}}'
  before=$(query "$pods")
  render <<< "$monitoring"$'\nstreams: {a: {}, b: {config: {log-level: debug}}, c: {}}'
  check "unchanged pods" "[$pods, $before] | transpose | map(.[0] == .[1])" '[true, false]'
}

jobs_and_monitoring() {
  render --set job.stream=b --set 'job.args={promote,--yes}' <<< "$monitoring"$'\nstreams: {a: {}, b: {stopped: true}}'
  check "a Job has its stream's settings" \
    '[set("b"), (.[] | select(.kind == "Job")) | [variables, pod.volumes, pod.securityContext]] | .[0] == .[1]' true
  check "a Job's command" '.[] | select(.kind == "Job") | pod.containers[0].args' '["promote", "--yes"]'
  check "expected streams" 'object("PrometheusRule"; "dr").spec.groups[0].rules' \
    '[{record: "etcd_syncer:stream_expected", expr: "vector(1)", labels: {stream: "a", namespace: "sync", job: "dr"}}]'
  diff <(query 'object("PrometheusRule"; "dr").spec.groups[1:]') \
    <(yq --output-format json deploy/monitoring/alerts.yaml | jq --sort-keys .groups) || fail "the alerts"
  diff <(query 'object("ConfigMap"; "dr.dashboard").data[] | fromjson') \
    <(jq --sort-keys . deploy/monitoring/dashboard.json) || fail "the dashboard"
}

rejections() {
  rejects 'stream: {a: {}}' stream
  rejects 'streams: {a: {replicas: 1}}' replicas
  rejects 'streams: {a: {instances: 3}}' instances
  rejects 'streams: {a: {stopped: "false"}}' stopped
  rejects 'streams: {Orders_1: {}}' Orders_1
  rejects "streams: {$(printf 'a%.0s' {1..50}): {}}" "at most 52"
  rejects 'streams: {a: {config: {standby-endpoint: x}}}' standby-endpoint
  rejects 'streams: {a: {config: {standby-password: x}}}' standby-password
  rejects 'streams: {a: {config: {listen-status: x}}}' listen-status
  rejects 'streams: {a: {config: {source: redis}}}' source
  rejects 'streams: {a: {config: {standby-endpoints: null}}}' "streams.a: a raft stream needs config.standby-endpoints"
  rejects 'streams: {a: {config: {source: watch, primary-endpoints: ""}}}' "needs config.primary-endpoints"
  rejects 'streams: {a: {config: {standby-endpoints: null, archive: "s3://b"}}}' "set instances: 1"
  rejects 'streams: {a: {config: {archive: "s3://b"}}}' "age-keygen -o archive.key"
  rejects 'streams: {a: {config: {archive: "az://b?account=c"}}}' "age-keygen -o archive.key"
  rejects '{streams: {a: {}}, monitoring: {serviceMonitor: {enabled: true}}}' networkPolicy.statusFrom
  rejects 'streams: {a: {tls: {peers: {secret: x}}}}' peers
  rejects 'streams: {a: {ports: {peer: 2391}}}' "are equal"
  rejects 'streams: {a: {hostNetwork: true}}' replica-peer-urls
  rejects 'streams: {a: {advertiseHost: one.example.com}}' "both instances"
  rejects '{streams: {a: {}}, job: {stream: b, args: [check]}}' 'no stream "b"'
  rejects '{streams: {a: {}}, job: {stream: a}}' job.args
  rejects '{streams: {a: {}}, job: {stream: a, args: [attach]}}' "only while the stream is stopped"
}

# The overlay is renamed to the chart's names, which also tests that its addresses follow a rename.
chart_and_kustomize_agree() {
  local overlay=$work/kubernetes/overlays/plain
  local common='[
    (.[] | select(.kind == "StatefulSet") | (variables | del(.LISTEN_PEER_URL)), (.spec | del(.selector, .template)),
      (pod | del(.volumes, .containers, .affinity[][][].labelSelector)),
      (pod.containers[0] | del(.env, .volumeMounts, .imagePullPolicy, (.[] | objects | .httpGet.scheme)))),
    (.[] | select(.kind == "PodDisruptionBudget").spec | del(.selector)),
    (.[] | select(.kind == "Service").spec | del(.selector)),
    (.[] | select(.kind == "NetworkPolicy").spec | del(.podSelector, .ingress[].from[]?.podSelector.matchLabels))]'
  cp -r deploy/kubernetes "$work"
  yq -i '.namespace = "sync" | .namePrefix = "dr-" | .nameSuffix = "-eu"' "$overlay/kustomization.yaml"
  kustomize build "$overlay" | as_json > "$work/kustomize.json"
  render <<< 'streams: {etcd-syncer-eu: {}}'
  check "the chart (>) and the plain overlay (<) differ" "$common" "$(query "$common" "$work/kustomize.json")"
  local admits_own_pods='.[] | select(.kind == "NetworkPolicy").spec | .ingress[1].from == [{podSelector}]'
  check "the status port admits only the release's pods" "$admits_own_pods" true
  [[ $(query "$admits_own_pods" "$work/kustomize.json") == true ]] || fail "the overlay's status port admits other pods"

  kustomize build deploy/kubernetes/overlays/kubeadm | as_json > "$work/objects.json"
  check "the kubeadm overlay's addresses" \
    'object("StatefulSet"; "etcd-syncer") | variables | [.ADVERTISE_PEER_URL, .ADVERTISE_STATUS, .REPLICA_PEER_URLS]' \
    '["https://NODE:2390", "NODE:2391", null]'
}

# Helm reads the release from a file, and kubectl only saves the Job.
a_job_has_the_values_of_its_release() {
  local context='.spec.template.spec.securityContext | with_entries(select(.value != null))'
  mkdir "$work/bin"
  printf '#!/bin/sh\ncat > "%s"; exit 1\n' "$work/job.yaml" > "$work/bin/kubectl"
  chmod +x "$work/bin/kubectl"
  (umask 077 && cat > "$work/kubeconfig") << 'END'
{apiVersion: v1, kind: Config, current-context: c, contexts: [{name: c, context: {cluster: c}}],
  clusters: [{name: c, cluster: {server: "http://unused.invalid"}}]}
END
  KUBECONFIG=$work/kubeconfig "$helm" install dr "$chart" --values "$work/base.yaml" --values - \
    --dry-run=client --output yaml <<< '{streams: {a: {}}, defaults: {podSecurityContext: {runAsUser: null}}}' |
    yq '.info.status = "deployed" | [.]' > "$work/releases.yaml"
  ! PATH=$work/bin:$PATH KUBECONFIG=$work/kubeconfig HELM_DRIVER=memory \
    HELM_MEMORY_DRIVER_DATA=$work/releases.yaml deploy/helm/job.sh dr a check || fail "created a Job"
  as_json < "$work/job.yaml" > "$work/objects.json"
  check "a default that null has removed" ".[0] | $context | [has(\"runAsUser\"), has(\"fsGroup\")]" '[false, true]'
}

# Every file that the pods' configuration names for a command must be saved.
the_manual_saves_every_secret() {
  local file save base=/dev/null
  save=$(manual_block Save)
  mkdir "$work/save"
  manual_block values.yaml | template | yq 'select(.kind == "ConfigMap") | .data["etcd-syncer.yaml"]' > "$work/save/config"
  (
    cd "$work/save"
    # shellcheck disable=SC2317,SC2329
    kubectl() { if [[ $2 == configmap ]]; then cat config; else base64 <<< secret; fi; }
    eval "$save"
  )
  grep -q password-file "$work/save/orders/etcd-syncer.yaml" || fail "the manual's example has no password"
  while read -r file; do
    [[ -s $file ]] || fail "the manual does not save $file"
  done < <(grep -oE "$work/save/orders/(paris|berlin)[^\" ]*" "$work/save/orders/etcd-syncer.yaml")
}

the_manual_configures_an_archive() {
  manual_block "Archive values" | render
  check "the account and the claims" 'set("orders") | [pod.serviceAccountName, .spec.volumeClaimTemplates[].metadata.name]' \
    '["dr-orders", "data"]'
  check "the key file" '[(config("orders")[] | select(startswith("archive-key-file"))),
      (set("orders") | pod | (.volumes[] | select(.name == "archive-key").secret | .secretName, .items[].path),
        (.containers[0].volumeMounts[] | select(.name == "archive-key").mountPath))]' \
    '["archive-key-file: /etc/etcd-syncer-archive-key/archive.key", "orders-archive-key", "archive.key",
      "/etc/etcd-syncer-archive-key"]'
  manual_block "Azure values" | render --set job.stream=orders --set 'job.args={archive}'
  check "instances and Jobs get the workload identity" '[set("orders"), (.[] | select(.kind == "Job")) |
      .spec.template | [.metadata.labels["azure.workload.identity/use"], .spec.serviceAccountName]]' \
    '[["true", "dr-orders"], ["true", "dr-orders"]]'
}

a_thousand_streams() {
  {
    manual_block "Flat values" | yq 'del(.streams)'
    echo "$monitoring"
    echo streams:
    for number in {1..1000}; do
      echo "  cluster-$number: {config: {primary-peer-urls: 'https://primary-$number:2380', standby-endpoints: 'https://standby-$number:2379'}}"
    done
  } | template > "$work/thousand.yaml" || fail "$(cat "$work/errors")"
  (($(grep -c '^kind: StatefulSet' "$work/thousand.yaml") == 1000)) || fail "1,000 streams"
  # Helm stores the manifest, compressed and in base64, in a Secret of at most 1 MiB. The rest is
  # left for the values and the chart.
  (($(gzip < "$work/thousand.yaml" | base64 | wc -c) < 600 * 1024)) || fail "1,000 streams are too large for Helm"
}

image() {
  local blob layer
  # The ELF header of a binary for amd64.
  printf '\x7fELF\2\1\1\0\0\0\0\0\0\0\0\0\2\0\x3e\0' > "$work/binary"
  echo notices > "$work/notices"
  deploy/image.sh "$work/binary" "$work/notices" "$work/first.tar" > /dev/null
  touch -d 2001-01-01 "$work/binary"
  (umask 077 && deploy/image.sh "$work/binary" "$work/notices" "$work/second.tar" > /dev/null)
  cmp "$work/first.tar" "$work/second.tar" || fail "the image is not reproducible"
  mkdir "$work/image"
  tar -xf "$work/first.tar" -C "$work/image"
  for blob in "$work"/image/blobs/sha256/*; do
    sha256sum --check --quiet <<< "${blob##*/}  $blob"
  done
  cp "$work/image/$(jq -r '.[0].Config' "$work/image/manifest.json")" "$work/objects.json"
  check "the image's configuration" '[.architecture, (.config | .User, .Entrypoint, .Cmd, (.Env | length))]' \
    '["amd64", "65532:65532", ["/usr/local/bin/etcd-syncer"], ["run"], 3]'
  layer=$work/image/$(jq -r '.[0].Layers[0]' "$work/image/manifest.json")
  diff <(tar -tvf "$layer" | awk '!/^drwxr-xr-x 0\/0/ { print $1, $2, $6 }') - << 'END' || fail "the image's files"
-rwxr-xr-x 0/0 usr/local/bin/etcd-syncer
-rw-r--r-- 0/0 usr/share/doc/etcd-syncer/LICENSE
-rw-r--r-- 0/0 usr/share/doc/etcd-syncer/third-party-notices.txt
-rw-r--r-- 0/0 etc/ssl/certs/ca-certificates.crt
-rw-r--r-- 0/0 usr/share/doc/ca-certificates/copyright
drwxr-xr-x 65532/65532 var/lib/etcd-syncer/
END
  [[ -z $(tar -tf "$layer" | sort | uniq -d) ]] || fail "the layer has duplicate entries"
  [[ $(tar -xOf "$layer" etc/ssl/certs/ca-certificates.crt) == \
    *"$(< "${CA_PACKAGE_DIR:-}/usr/share/ca-certificates/mozilla/Amazon_Root_CA_1.crt")"* ]] ||
    fail "the image does not trust AWS"
  printf /lib64/ld-linux-x86-64.so.2 >> "$work/binary"
  ! deploy/image.sh "$work/binary" "$work/notices" "$work/third.tar" 2> /dev/null || fail "accepted a dynamically linked binary"
}

only_public_roots() {
  local -x CA_PACKAGE_DIR=$work/host
  local mozilla=usr/share/ca-certificates/mozilla
  mkdir -p "$work"/host/{"$mozilla",usr/share/doc/ca-certificates,etc/ssl/certs,var/lib/dpkg/info}
  ! deploy/ca-roots.sh "$work/roots" 2> /dev/null || fail "accepted a host without roots"
  (
    cd "$work/host"
    echo licence > usr/share/doc/ca-certificates/copyright
    printf public | tee "$mozilla/a.crt" > "$mozilla/b.crt"
    md5sum "$mozilla"/* > var/lib/dpkg/info/ca-certificates.md5sums
    echo private | tee "$mozilla/added.crt" > etc/ssl/certs/ca-certificates.crt
  )
  deploy/ca-roots.sh "$work/roots"
  [[ $(< "$work/roots/ca-certificates.crt") == $'public\npublic' ]] || fail "the roots are not those of the package"
  echo private >> "$work/host/$mozilla/a.crt"
  ! deploy/ca-roots.sh "$work/roots" 2> /dev/null || fail "accepted a modified root"
}

for test in lint schema_lists_every_option merging sources_and_secrets upgrades_restart_only_changed_streams \
  jobs_and_monitoring rejections chart_and_kustomize_agree a_job_has_the_values_of_its_release \
  sites_and_their_secrets jobs_with_sites rejections_with_sites \
  service_accounts watched_archive data_directories the_manual_configures_an_archive \
  the_manual_saves_every_secret a_thousand_streams image only_public_roots; do
  "$test"
  echo "chart.sh: $test ... ok"
done
