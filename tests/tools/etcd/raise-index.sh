#!/usr/bin/env bash
#
# Gives a test cluster the raft index of an old one, by proposing 150,000 empty entries at a member's
# peer port. The caller repeats this until the index is high enough, because an election drops them.
#
#   tests/tools/etcd/raise-index.sh PEER_URL CLUSTER_ID MEMBER_ID [CURL_OPTION...]
#
# The IDs are decimal.
set -euo pipefail

# Prints a 64-bit number as a protobuf varint.
varint() {
  local rest=$(($1)) byte
  while ((rest != 0)); do
    byte=$((rest & 127))
    rest=$(((rest >> 7) & (2 ** 57 - 1)))
    printf '%b' "$(printf '\\x%02x' $((rest == 0 ? byte : byte | 128)))"
  done
}

# A MsgProp from the member to itself. Members read at most 64 KiB of a message.
proposal() {
  printf '\x08\x02\x10'
  varint "$1"
  printf '\x18'
  varint "$1"
  printf '\x3a\x00%.0s' {1..30000}
}

url=$1/raft
proposal "$3" | curl --http1.1 --silent --show-error --fail --fail-early --noproxy '*' --data-binary @- "${@:4}" \
  --header "X-Etcd-Cluster-ID: $(printf %x $(($2)))" --header "X-Server-Version: 3.7.0" \
  --header "X-Min-Cluster-Version: 3.0.0" "$url" "$url" "$url" "$url" "$url"
