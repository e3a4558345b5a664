# shellcheck shell=bash
# For the scripts that tests/gate runs in its containers. They overwrite files in /etc.
set -euo pipefail

fail() {
  echo "FAILED: $*" >&2
  exit 1
}

[[ $(systemd-detect-virt --container) == systemd-nspawn ]] || fail "run the script of tests/gate instead"
cd "$(mktemp -d)"
trap '(($? == 0)) || tail -n 15 ./*.log >&2' EXIT

# Repeats a command until it succeeds, for up to a minute.
eventually() {
  local deadline=$((SECONDS + 60))
  until "$@" > attempt.log 2>&1; do
    ((SECONDS < deadline)) || fail "$*"
    sleep 0.3
  done
}

# Arguments: TEXT COMMAND... True if the command prints the text, whatever its exit code.
prints() {
  local output
  output=$("${@:2}" 2>&1) || true
  [[ $output == *"$1"* ]] || { echo "no '$1' in: $output" >&2; return 1; }
}

# Arguments: HOST ADDRESS. Starts a cluster of one member in the background.
start_etcd() {
  etcd --name "$1" --listen-client-urls "http://$2:2379" --advertise-client-urls "http://$1:2379" \
    --listen-peer-urls "http://$2:2380" --initial-advertise-peer-urls "http://$1:2380" \
    --initial-cluster "$1=http://$1:2380" > "$1.log" 2>&1 &
  eventually etcdctl --endpoints "$2:2379" endpoint health
}
