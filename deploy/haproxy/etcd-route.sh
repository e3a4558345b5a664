#!/usr/bin/env bash
# Enables, in HAProxy's backend "etcd", the servers of the cluster that is open for clients, and
# disables those of the other cluster. It also takes clients off a member that has lost its leader,
# follows the addresses of host names, and reports its own health in HAProxy's table "etcd-route".
# etcd-route.service starts it. Needs etcdctl and socat, and openssl to watch its certificate.
#
#   etcd-route.sh SOCKET STATE_FILE STREAM
#
# The state file contains the active cluster (a or b) and the time of the latest opening seen. It
# keeps clients away from a replaced primary while the new one is unreachable. An operator who
# writes only a or b to it overrides every opening up to that moment.
set -uo pipefail

if (($# != 3)); then
  echo "usage: $0 SOCKET STATE_FILE STREAM" >&2
  exit 64
fi
socket=$1 state_file=$2 stream=$3 prefix=-etcd-syncer-meta-/$3
scheme=http
[[ -z ${ETCDCTL_CACERT:-}${ETCDCTL_CERT:-} ]] || scheme=https

# The role of a cluster is the time of its opening, 0 for an original primary, or one of these.
readonly STANDBY=-1 UNKNOWN=-2
declare -A other=([a]=b [b]=a) role=([a]=$UNKNOWN [b]=$UNKNOWN) endpoints=() error=() failures=()
declare -A hosts=() addresses=()
active='' latest=0 servers='' enabled='' logged='' stored='' is_stream_missing='' report_due=0
report_error='' certificate_warning=''

log() {
  [[ $1 == "$logged" ]] || echo "etcd-route: $1" >&2
  logged=$1
}

haproxy() {
  socat - "UNIX-CONNECT:$socket" <<< "$1"
}

# Sets servers, the endpoints of each server and each cluster, the hosts and addresses of the servers
# that have a name, and enabled: the letters of the clusters that have an enabled server.
read_servers() {
  local table backend name address admin host port
  table=$(haproxy 'show servers state etcd' 2> /dev/null) || return
  servers='' enabled='' endpoints=() hosts=()
  while read -r _ backend _ name address _ admin _ _ _ _ _ _ _ _ _ _ host port _; do
    [[ $backend == etcd && $name == [ab]* ]] || continue
    [[ $host == - ]] || hosts[$name]=$host addresses[$name]=$address
    [[ $host != - ]] || host=$address
    [[ $host != *:* ]] || host="[$host]"
    servers+=" $name"
    endpoints[${name:0:1}]+=",$scheme://$host:$port"
    endpoints[etcd/$name]=$scheme://$host:$port
    # The lowest bit is set while a server is disabled.
    ((admin & 1)) || [[ $enabled == *${name:0:1}* ]] || enabled+=${name:0:1}
  done <<< "$table"
  [[ -n ${endpoints[a]:-} && -n ${endpoints[b]:-} ]]
}

# Runs etcdctl on a cluster or a server, and sets output.
run_etcdctl() {
  output=$(etcdctl --endpoints "${endpoints[$1]#,}" --dial-timeout 2s --command-timeout 2s \
    "${@:2}" 2>&1)
}

# Like run_etcdctl, and logs a failure once.
query() {
  local cluster=$1
  if run_etcdctl "$@"; then
    [[ -z ${error[$cluster]:-} ]] || echo "etcd-route: cluster $cluster responds again" >&2
    error[$cluster]=''
  else
    [[ -n ${error[$cluster]:-} ]] ||
      echo "etcd-route: cannot query cluster $cluster for stream $stream: $output" >&2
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

# Logs once that the stream's name may be wrong, in which case no promotion would move the clients.
check_stream() {
  if ((role[a] != 0 || role[b] != 0)); then
    is_stream_missing=''
    ((SECONDS < report_due)) || { report stream; report_due=$((SECONDS + 4)); }
  elif [[ -z $is_stream_missing ]]; then
    is_stream_missing=yes
    echo "etcd-route: NEITHER CLUSTER HAS STREAM $stream, so a promotion would not move clients;" \
      "check the stream name" >&2
  fi
}

# Makes a cluster the active one.
activate() {
  active=$1
  ((role[$1] < latest)) || latest=${role[$1]}
  echo "$active $latest" > "$state_file.new" && sync "$state_file.new" &&
    mv "$state_file.new" "$state_file" && stored="$active $latest"
}

# Reads the state file, if it has changed. Fails if its content is invalid.
read_state() {
  local state pattern='^([ab])( ([0-9]+))?$'
  [[ -e $state_file ]] || return 0
  read -r state < "$state_file"
  [[ -z $stored || $state != "$stored" ]] || return 0
  [[ $state =~ $pattern ]] || return
  active=${BASH_REMATCH[1]} stored=$state
  latest=${BASH_REMATCH[3]:-$(stat -c %Y "$state_file")}
  role=([a]=$UNKNOWN [b]=$UNKNOWN)
  activate "$active"
}

# Routes to the active cluster unless it is frozen. Newer etcd versions list alarms only for role
# root, but any user may revoke a lease that does not exist, which a frozen cluster refuses.
route_unless_frozen() {
  run_etcdctl "$active" lease revoke 0
  if [[ $output == *"corrupt cluster"* ]]; then
    route none "cluster $active is frozen"
  elif [[ $output == *"lease not found"* ]]; then
    route "$active" "it is open for clients"
  elif [[ $enabled != "$active" ]]; then
    route none "cluster $active does not respond"
  fi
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
    route none "cannot tell which cluster is the primary; write a or b to $state_file"
  elif ((role[a] > role[b])); then
    activate a
  else
    activate b
  fi
}

follow() {
  local passive=${other[$active]}
  read_role "$passive"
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
  else
    route_unless_frozen
  fi
}

# Renews a check in the metrics, or sets the number $1 to $2. An earlier haproxy.cfg has no such table.
report() {
  local response
  response=$(haproxy "set table etcd-route key $1 data.gpc0 ${2:-1}")
  [[ $response == "$report_error" || -z $response ]] ||
    echo "etcd-route: cannot publish metrics; update haproxy.cfg: $response" >&2
  report_error=$response
}

# Succeeds if a server has a leader, without which it serves no linearizable read. A frozen cluster
# still does.
probe() {
  run_etcdctl "etcd/$1" get --keys-only -- "$prefix/open"
}

# Takes the clients off each server of a cluster that has failed twice in a row while another one
# has responded. An election or a rejected certificate affects all servers alike. The weight is
# independent of the state, which only route changes.
check_members() {
  local name responding=''
  local -A probes=()
  for name in $servers; do
    [[ $name == "$1"* ]] || continue
    probe "$name" &
    probes[$name]=$!
  done
  for name in "${!probes[@]}"; do
    if wait "${probes[$name]}"; then responding+=" $name "; fi
  done
  [[ -z $responding ]] || report "$1"
  for name in "${!probes[@]}"; do
    if [[ -z $responding || $responding == *" $name "* ]]; then
      # An earlier process may have dropped the server.
      [[ ${failures[$name]:-} == 0 ]] || haproxy "set weight etcd/$name 100%" | grep . >&2
      ((${failures[$name]:-0} < 2)) || echo "etcd-route: server $name gets clients again" >&2
      failures[$name]=0
      continue
    fi
    failures[$name]=$((${failures[$name]:-0} + 1))
    ((failures[$name] >= 2)) || continue
    ((failures[$name] > 2)) || echo "etcd-route: dropping server $name, which serves no reads" >&2
    haproxy "set weight etcd/$name 0;shutdown sessions server etcd/$name" | grep . >&2
  done
}

# Publishes when the certificate expires, and logs that from 14 days before. Some versions of etcdctl
# report a rejected certificate only as a timeout.
check_certificate() {
  local date expiry left warning=''
  [[ -n ${ETCDCTL_CERT:-} ]] || return 0
  if date=$(openssl x509 -in "$ETCDCTL_CERT" -noout -enddate 2>&1); then
    date=${date##*notAfter=}
    expiry=$(date --date "$date" +%s)
    # The table stores 32 bits.
    report expiry $((expiry < 2 ** 32 ? expiry : 2 ** 32 - 1))
    left=$((expiry - $(date +%s)))
    ((left >= 14 * 86400)) || warning="expires at $date; renew it"
    ((left > 0)) || warning="HAS EXPIRED at $date; renew it, and until then do not restart HAProxy"
  else
    warning="cannot be checked: ${date%%$'\n'*}"
  fi
  [[ -z $warning || $warning == "$certificate_warning" ]] ||
    echo "etcd-route: the certificate $ETCDCTL_CERT $warning" >&2
  certificate_warning=$warning
}

# Runs beside the main loop, so that a member that hangs does not delay a move.
watch_members() {
  while sleep 4 && kill -0 $$ 2> /dev/null; do
    read_servers || continue
    check_certificate
    check_members a
    check_members b
  done
}

# HAProxy resolves a name only at its start. Its own resolver would ignore /etc/hosts, and disable
# every server while DNS is down. Here a name that does not resolve keeps its address.
follow_names() {
  local name found
  while sleep 4 && kill -0 $$ 2> /dev/null; do
    read_servers || continue
    for name in "${!hosts[@]}"; do
      found=$(getent ahosts "${hosts[$name]}") || continue
      [[ $'\n'$found != *$'\n'"${addresses[$name]} "* ]] || continue
      echo "etcd-route: server $name: $(haproxy "set server etcd/$name addr ${found%% *}")" >&2
    done
  done
}

for program in etcdctl socat; do
  command -v "$program" > /dev/null || { log "$program is not installed"; exit 1; }
done
# Before 3.4, etcdctl defaults to the v2 API, which has no such command.
etcdctl version &> /dev/null || export ETCDCTL_API=3
[[ -w $(dirname "$state_file") ]] || { log "cannot write $state_file"; exit 1; }

watch_members &
follow_names &
while :; do
  if ! read_state; then
    log "$state_file must contain a or b"
  elif read_servers; then
    [[ -n $active ]] || choose_first
    [[ -z $active ]] || follow
    check_stream
  else
    log "waiting for servers a* and b* of backend etcd at $socket"
  fi
  sleep 0.5
done
