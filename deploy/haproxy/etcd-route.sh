#!/usr/bin/env bash
# Enables, in HAProxy's backend "etcd", the servers of the cluster that is open for clients, and
# disables those of the other cluster. haproxy.cfg starts it. Needs etcdctl and socat.
#
#   etcd-route.sh SOCKET STATE_FILE STREAM
#
# The state file contains the active cluster (a or b) and the time of the latest opening seen. It
# keeps clients away from a replaced primary while the new one is unreachable.
set -uo pipefail

if (($# != 3)); then
  echo "usage: $0 SOCKET STATE_FILE STREAM" >&2
  exit 64
fi
socket=$1 state_file=$2 prefix=-etcd-syncer-meta-/$3
scheme=http
[[ -z ${ETCDCTL_CACERT:-}${ETCDCTL_CERT:-} ]] || scheme=https

# The role of a cluster is the time of its opening, 0 for an original primary, or one of these.
readonly STANDBY=-1 UNKNOWN=-2
declare -A other=([a]=b [b]=a) role=([a]=$UNKNOWN [b]=$UNKNOWN) endpoints=() error=()
active='' latest=0 servers='' enabled='' logged=''

log() {
  [[ $1 == "$logged" ]] || echo "etcd-route: $1" >&2
  logged=$1
}

haproxy() {
  socat - "UNIX-CONNECT:$socket" <<< "$1"
}

# Sets servers, endpoints, and enabled: the letters of the clusters that have an enabled server.
read_servers() {
  local table backend name address admin host port
  table=$(haproxy 'show servers state etcd' 2> /dev/null) || return
  servers='' enabled='' endpoints=()
  while read -r _ backend _ name address _ admin _ _ _ _ _ _ _ _ _ _ host port _; do
    [[ $backend == etcd && $name == [ab]* ]] || continue
    [[ $host != - ]] || host=$address
    [[ $host != *:* ]] || host="[$host]"
    servers+=" $name"
    endpoints[${name:0:1}]+=",$scheme://$host:$port"
    # The lowest bit is set while a server is disabled.
    ((admin & 1)) || [[ $enabled == *${name:0:1}* ]] || enabled+=${name:0:1}
  done <<< "$table"
  ((${#endpoints[@]} == 2))
}

# Runs etcdctl on a cluster and sets output. A failure is logged once.
query() {
  local cluster=$1
  shift
  if output=$(etcdctl --endpoints "${endpoints[$cluster]#,}" \
    --dial-timeout 2s --command-timeout 2s "$@" 2>&1); then
    [[ -z ${error[$cluster]:-} ]] || echo "etcd-route: cluster $cluster responds again" >&2
    error[$cluster]=''
  else
    [[ -n ${error[$cluster]:-} ]] || echo "etcd-route: cannot query cluster $cluster: $output" >&2
    error[$cluster]=yes
    return 1
  fi
}

# Sets the role of a cluster. (One etcdctl txn could read both keys, but it has no timeout.)
read_role() {
  local open=$'/open\n([0-9]+)'
  if ! query "$1" get -- "$prefix/open"; then
    role[$1]=$UNKNOWN
  elif [[ $output =~ $open ]]; then
    role[$1]=${BASH_REMATCH[1]}
  elif ((role[$1] == STANDBY)); then
    return
  elif ! query "$1" get --keys-only -- "$prefix/checkpoint"; then
    role[$1]=$UNKNOWN
  elif [[ $output == *"$prefix/checkpoint"* ]]; then
    role[$1]=$STANDBY
  else
    role[$1]=0
  fi
}

# Makes a cluster the active one.
activate() {
  active=$1
  ((role[$1] < latest)) || latest=${role[$1]}
  echo "$active $latest" > "$state_file.new" && sync "$state_file.new" &&
    mv "$state_file.new" "$state_file"
}

# Closes the sessions of all other servers, then enables those of a cluster (a, b or none).
route() {
  local name close='' open=''
  log "routing to $1: $2"
  [[ $1 != "${enabled:-none}" ]] || return 0
  for name in $servers; do
    if [[ ${name:0:1} == "$1" ]]; then
      open+=";set server etcd/$name state ready"
    else
      close+=";set server etcd/$name state maint;shutdown sessions server etcd/$name"
    fi
  done
  haproxy "${close#;}$open" | grep . >&2
}

# Without a state file, a cluster that does not respond may have replaced the one that does.
choose_first() {
  read_role a
  read_role b
  if ((role[a] == UNKNOWN || role[b] == UNKNOWN || role[a] == role[b])); then
    route none "cannot tell which cluster is the primary; write a or b to $state_file and reload"
  elif ((role[a] > role[b])); then
    activate a
  else
    activate b
  fi
}

follow() {
  local passive=${other[$active]}
  local before=${role[$passive]}
  read_role "$passive"
  if ((before == STANDBY && role[$passive] > 0)); then
    # Do not wait for the old primary, which may be gone.
    activate "$passive"
    route "$active" "it is open for clients"
    return
  fi
  # The usual case costs the active cluster nothing.
  [[ $enabled == "$active" ]] && ((role[$passive] != UNKNOWN && role[$passive] <= latest)) && return

  read_role "$active"
  if ((role[$passive] > latest && role[$passive] > role[$active])); then
    activate "$passive"
    passive=${other[$active]}
  elif ((role[$active] > latest)); then
    activate "$active"
  fi
  if ((role[$active] == STANDBY)); then
    route none "cluster $active is a standby"
  elif ((role[$active] == UNKNOWN)); then
    # A failed query must not disconnect clients.
    [[ $enabled == "$active" ]] || route none "cluster $active does not respond"
  elif ((role[$passive] == STANDBY)); then
    # Even if it is frozen: it renews leases until the standby opens.
    route "$active" "it is open for clients"
  elif ! query "$active" alarm list; then
    [[ $enabled == "$active" ]] || route none "cluster $active does not respond"
  elif [[ $output == *alarm:CORRUPT* ]]; then
    route none "cluster $active is frozen"
  else
    route "$active" "it is open for clients"
  fi
}

for program in etcdctl socat; do
  command -v "$program" > /dev/null || { log "$program is not installed"; exit 1; }
done
[[ -w $(dirname "$state_file") ]] || { log "cannot write $state_file"; exit 1; }
if [[ -e $state_file ]]; then
  read -r active latest < "$state_file"
  latest=${latest:-0}
  [[ $active == [ab] && $latest =~ ^[0-9]+$ ]] || { log "$state_file must contain a or b"; exit 1; }
fi

while :; do
  if read_servers; then
    [[ -n $active ]] || choose_first
    [[ -z $active ]] || follow
  else
    log "waiting for servers a* and b* of backend etcd at $socket"
  fi
  sleep 0.5
done
