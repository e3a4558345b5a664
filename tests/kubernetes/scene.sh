# shellcheck shell=bash
# Functions for the scenarios of soak.sh. They run on the control plane's host, in a scratch
# directory, and every address belongs to the cluster's own network namespace.

step() {
  printf '\n== %s (%d s)\n' "$*" "$SECONDS"
}

fail() {
  echo "FAILED: $*" >&2
  exit 1
}

# Arguments: WHAT EXPECTED ACTUAL
expect() {
  [[ $2 == "$3" ]] || fail "$1: expected '$2', found '$3'"
}

# Arguments: SECONDS COMMAND...
eventually() {
  local deadline=$((SECONDS + $1))
  until "${@:2}" > last-attempt.log 2>&1; do
    ((SECONDS < deadline)) || fail "timed out on '${*:2}': $(tail -n 40 last-attempt.log)"
    sleep 1
  done
}

# Arguments: BLOCK [PAGE]. Prints the code block whose first line is the comment "# BLOCK".
manual_block() {
  local page=${2:-docs/guides/kubernetes.md}
  sed -n "/^# $1\$/,/^\`\`\`/p" "$ROOT/$page" | sed '$d' | grep . || fail "$page has no block '$1'"
}

# Arguments: BLOCK [SED-SCRIPT]. Runs a block of the manual.
run_manual() {
  local block
  block=$(manual_block "$1" | sed "${2:-}")
  timeout 600 bash -euxo pipefail -c "$block"
}

# Like `run_manual`, for a stream with a fixed direction.
run_manual_flat() {
  run_manual "$1" "s/ --to berlin//; s/{paris,berlin}-{client,peer}/primary standby standby-peer/
    s/{paris,berlin}/{primary,standby}/; ${2:-}"
}

use_namespace() {
  kubectl create namespace "$1"
  kubectl label namespace "$1" pod-security.kubernetes.io/enforce=restricted
  kubectl config set-context --current --namespace "$1"
}

# Arguments: DIRECTORY CA SUBJECT-ALT-NAMES. Writes the files of a TLS Secret.
certificate() {
  local key=(-newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 2)
  [[ -e $2.crt ]] || openssl req -x509 "${key[@]}" -subj "/CN=$2" -keyout "$2.key" -out "$2.crt"
  mkdir "$1"
  cp "$2.crt" "$1/ca.crt"
  openssl req -x509 "${key[@]}" -subj "/CN=$1" -CA "$2.crt" -CAkey "$2.key" \
    -addext basicConstraints=CA:false -addext extendedKeyUsage=serverAuth,clientAuth \
    -addext "subjectAltName=$3" -keyout "$1/tls.key" -out "$1/tls.crt"
} 2>> openssl.log

declare -A member_pids

# Arguments: http|https NAME ADDRESS... Starts an etcd cluster with a member at each address. With
# https, the directory NAME has the members' certificate, and clients need one too.
start_etcd() {
  local scheme=$1 name=$2 address members="" tls=()
  shift 2
  [[ $scheme == http ]] || tls=(--{,peer-}client-cert-auth "--"{,peer-}"trusted-ca-file=$name/ca.crt"
    "--"{,peer-}"cert-file=$name/tls.crt" "--"{,peer-}"key-file=$name/tls.key")
  for address in "$@"; do
    members+=${members:+,}$address=$scheme://$address:2380
  done
  for address in "$@"; do
    ip address replace "$address/32" dev lo
    "$ETCD/etcd" --name "$address" --data-dir "$address.etcd" --unsafe-no-fsync "${tls[@]}" \
      --initial-cluster "$members" --initial-cluster-token "$name" --max-learners 10 \
      "--"{listen,advertise}"-client-urls=$scheme://$address:2379" \
      "--"{listen,initial-advertise}"-peer-urls=$scheme://$address:2380" > "$address.log" 2>&1 &
    member_pids[$address]=$!
    disown
  done
  eventually 60 ctl "$scheme" "$name" "$1" endpoint health
}

# Arguments: SIGNAL ADDRESS...
signal_members() {
  local address
  for address in "${@:2}"; do
    kill -s "$1" "${member_pids[$address]}"
  done
}

# Arguments: http|https NAME ADDRESS ARGUMENT... Runs etcdctl.
ctl() {
  local tls=()
  [[ $1 == http ]] || tls=(--cacert "$2/ca.crt" --cert "$2/tls.crt" --key "$2/tls.key")
  "$ETCD/etcdctl" --endpoints "$1://$3:2379" "${tls[@]}" "${@:4}"
}

# Arguments: COMMAND... Prints a cluster's keys and values under /app/, given its etcdctl.
contents() {
  "$@" get --prefix /app/ --consistency s --write-out json | jq -c '.kvs[] | [.key, .value]'
}

# The UIDs of the instances that match a label selector.
pod_ids() {
  kubectl get pods --selector "app.kubernetes.io/component=instance,$1" --output json |
    jq -r '[.items[].metadata.uid] | sort | join(" ")'
}

expect_no_restarts() {
  expect "pods that restarted" "" "$(kubectl get pods --output json | jq -r '.items[] |
    select(any(.status.containerStatuses[]?; .restartCount > 0)) | .metadata.name')"
}

no_instances() {
  [[ -z $(pod_ids "$1") ]]
}
