# shellcheck shell=bash disable=SC2154 # shared.sh sets the variables.
# Follows docs/guides/zookeeper.md. Providers come and go in both registries during a
# switchover, a rejoin, the loss of a site with its instances, a failback and a failed private line.

providers=/dubbo/com.example.Orders/providers
export ETCDCTL_ENDPOINTS=http://etcd.example.com:2379
echo "10.1.0.8 etcd.example.com" >> /etc/hosts
echo "127.0.0.1 zk1 zk2 zk3" >> /etc/hosts
ip address add 203.0.113.1/32 dev lo
etcd_flags=(--bcrypt-cost 4)
paris_flags=("${etcd_flags[@]}" --listen-client-urls "http://10.0.0.1:2379,http://203.0.113.1:2379")
touch left wrongly-deleted within-lag {proxy,paris,berlin}.events

# Each site has a host with both services. The one in berlin runs them as the unit's user, and the
# one in paris as root, with its own ports and directories.
declare -A service_pids=() paris_ports=([etcd-syncer]=2393 [etcd-syncer-zookeeper]=2394)
start_service() {
  local host=$1 unit=$2 command
  read -ra command < <(systemctl cat "$unit" | sed -n 's,^ExecStart=/usr/local/bin/,,p')
  if [ "$host" = berlin ]; then
    read -ra command <<< "$(as_user etcd-syncer) ${command[*]}"
  else
    command+=(--data-dir "$top/$unit.data" --listen-status "10.0.0.9:${paris_ports[$unit]}")
  fi
  "${command[@]}" >> "$top/$unit-$host.log" 2>&1 &
  service_pids[$host-$unit]=$!
}

systemctl() {
  local unit
  case $1 in
    cat) cat "/etc/systemd/system/$2.service" ;;
    enable) start_service berlin "$3" ;;
    restart)
      [ "$2" != haproxy ] || { restart_haproxy && return; }
      for unit in "${@:2}"; do
        kill "${service_pids[berlin-$unit]}"
        wait "${service_pids[berlin-$unit]}"
        start_service berlin "$unit"
      done
      ;;
    *) return 1 ;;
  esac
}
mkdir -p /etc/systemd/system
cp "$REPOSITORY/deploy/etcd-syncer.service" /etc/systemd/system/

start_host() {
  start_service "$1" etcd-syncer
  start_service "$1" etcd-syncer-zookeeper
}

kill_host() {
  kill -9 "${service_pids[$1-etcd-syncer]}" "${service_pids[$1-etcd-syncer-zookeeper]}"
}

restart_haproxy() {
  if [ -n "${haproxy_pid-}" ]; then
    kill -9 "$haproxy_pid"
    wait "$haproxy_pid" 2> /dev/null || true
  fi
  haproxy -db -f /etc/haproxy/haproxy.cfg >> haproxy.log 2>&1 &
  haproxy_pid=$!
}

start_haproxy() {
  mkdir -p /etc/haproxy
  printf '%s\n' global "  stats socket $top/haproxy.sock level admin" "  nbthread 1" "  maxconn 200" \
    "  user etcd-syncer" > /etc/haproxy/haproxy.cfg
  sed -n '/^frontend etcd-route/,$p' "$REPOSITORY/deploy/haproxy/haproxy.cfg" |
    sed '/server [ab][23] /d; s/bind :/bind 10.1.0.8:/' >> /etc/haproxy/haproxy.cfg
  restart_haproxy
  env -u ETCDCTL_ENDPOINTS ETCDCTL_USER=root:secret "$REPOSITORY/deploy/haproxy/etcd-route.sh" \
    "$top/haproxy.sock" "$top/active" default >> haproxy.log 2>&1 &
}

# Runs etcdctl at the endpoint $1, as the user $2.
ask() {
  ETCDCTL_ENDPOINTS=$1 etcdctl --command-timeout 2s --user "$2:secret" "${@:3}"
}

at_site() {
  ask "http://${site_hosts[$1]}:2379" root "${@:2}"
}

as_provider() {
  ask "$ETCDCTL_ENDPOINTS" provider "$@"
}

# A provider that registers directly has a leased key. Its name is in direct/ while it lives.
register() {
  local lease
  until lease=$(as_provider lease grant 600) && lease=$(cut -d' ' -f2 <<< "$lease") &&
    as_provider put --lease "$lease" "$providers/$1" ""; do
    sleep 0.2
  done
  touch "direct/$1"
}

deregister() {
  echo "$providers/$1" >> left
  until as_provider del "$providers/$1"; do sleep 0.2; done
  rm -f "direct/$1"
}

direct_providers() {
  local number
  for ((number = 0; ; number++)); do
    echo "direct-$number" >> direct.journal
    register "direct-$number"
    ((number >= 5)) || continue
    echo "direct-$((number - 5))" >> direct.journal
    deregister "direct-$((number - 5))"
    sleep 1
    if [ -e pause ]; then
      touch direct.idle
      while [ -e direct.idle ]; do sleep 0.1; done
    fi
  done
}

pause_providers() {
  touch pause
  eventually test -e zookeeper.idle -a -e direct.idle
}

resume_providers() {
  rm pause zookeeper.idle direct.idle
}

# Watches at the endpoint $2 as a consumer does, and records the deletion of any running provider.
watch_registry() {
  local line
  while sleep 0.2; do
    ask "$2" consumer watch --prefix "$providers/" || true
  done 2>> "$1.errors" | while read -r line; do
    echo "$line" >> "$1.events"
    [ "$line" = DELETE ] || continue
    read -r line
    grep -qxF "$line" left || echo "$line" >> wrongly-deleted
  done
}

registered_at() {
  ask "http://${site_hosts[$1]}:2379" consumer get --prefix --keys-only "$providers/" | grep . | sort
}

lists_living_providers() {
  diff <({ cat zookeeper.idle; find direct -type f -printf "$providers/%f\n"; } | sort) \
    <(ask "$1" consumer get --prefix --keys-only "$providers/" | grep . | sort)
}

# Checks the paused registry through the clients' proxy, and in each site among the arguments.
check_registry() {
  local site
  eventually lists_living_providers http://127.0.0.1:23790
  eventually grep -xF "$(tail -n 1 zookeeper.idle)" proxy.events
  for site; do
    eventually lists_living_providers "http://${site_hosts[$site]}:2379"
    eventually grep -xF "$(tail -n 1 zookeeper.idle)" "$site.events"
  done
  eventually etcd-syncer check --config /etc/etcd-syncer-zookeeper.yaml
  if grep -vxFf within-lag wrongly-deleted >&2; then return 1; fi
}

has_new_provider() {
  tail -n "+$(($2 + 1))" "$1.events" | grep -A 1 -x PUT | grep zookeeper-
}

# A watcher that has just started must not miss the last provider before a pause.
wait_for_watchers() {
  local watcher
  for watcher; do
    eventually has_new_provider "$watcher" "$(wc -l < "$watcher.events")"
  done
}

# Lets providers change in both registries, and checks the given sites.
churn_and_check() {
  local before
  before=$(wc -l < left)
  eventually has_lines left $((before + 4))
  wait_for_watchers proxy "$@"
  pause_providers
  check_registry "$@"
  resume_providers
}

# Moves the clients with the given command, and restarts their proxy as the page requires.
# The watchers of each site stay there.
move() {
  eventually prints "now accepts writes" etcd-syncer "$@" --yes
  eventually as_provider put /dubbo/moved ""
  kill -9 "$proxy_pid"
  wait "$proxy_pid" 2> /dev/null || true
  "${proxy_command[@]}" >> grpc-proxy.log 2>&1 &
  proxy_pid=$!
}

has_lines() {
  (($(wc -l < "$1") >= $2))
}

start_zookeeper
start_site paris "${paris_flags[@]}"
mkdir direct /etc/etcd-syncer
for site in paris berlin; do echo "only-for-$site" > "/etc/etcd-syncer/$site.password"; done
{
  at_site paris user add root:secret
  at_site paris user grant-role root root
  at_site paris user add etcd-syncer:only-for-paris
  at_site paris user grant-role etcd-syncer root
  at_site paris role add providers
  at_site paris role grant-permission providers readwrite --prefix /dubbo/
  at_site paris user add provider:secret
  at_site paris user grant-role provider providers
  at_site paris auth enable
} 2> auth.log

page docs/guides/zookeeper.md
run_section "1. Replicate between the sites"
etcd-syncer seed --to berlin seed.db
restore_site berlin seed.db "${etcd_flags[@]}"
etcd-syncer attach --to berlin --yes
systemctl enable --now etcd-syncer
wait_in_sync
start_haproxy
eventually as_provider get "$providers"

change_nodes create /dubbo "${providers%/*}" "$providers"
run_java "$REPOSITORY/tests/program/manual_steps/Providers.java" "$providers" > providers.log 2>&1 &
direct_providers > direct.log 2>&1 &
run_section "2. Replicate ZooKeeper into the primary"
start_host paris
run_section "3. Connect the clients"
proxy_pid=$!
read -ra proxy_command < <(grep -m 1 '^etcd grpc-proxy' "$REPOSITORY/docs/guides/zookeeper.md" | sed 's/ >.*//')
replace "--user root" "--user root:secret"
replace "user add consumer" "user add consumer:secret"
run_section "Reading from the nearby standby"
watch_registry proxy http://127.0.0.1:23790 &
watch_registry paris http://10.0.0.1:2379 &
watch_registry berlin http://10.1.0.1:2379 &
wait_for_watchers proxy paris berlin
pause_providers
check_registry paris berlin
eventually lists_living_providers http://127.0.0.1:23791
resume_providers

run_block "switch --to berlin --dry-run"
move switch --to berlin
churn_and_check berlin
eventually etcd-syncer rejoin paris --yes
churn_and_check paris berlin
move switch --to paris
eventually etcd-syncer rejoin berlin --yes
churn_and_check paris berlin

# The instances of paris become the active ones, and are then lost with their site. Replication has
# stopped a moment earlier, so the failover loses the latest changes.
kill_host berlin
pause_providers
check_registry paris berlin
replicated=$(wc -l < direct.journal)
kill -STOP "${service_pids[paris-etcd-syncer]}"
resume_providers
eventually has_lines direct.journal $((replicated + 4))
kill_host paris
# berlin creates these keys later, so the rejoin of paris creates them again.
comm -23 <(registered_at paris) <(registered_at berlin) >> within-lag
kill_site paris
start_host berlin
move promote --to berlin --accept-watches
pause_providers
# As Dubbo's client does, these providers register again, or stay away.
for name in $(tail -n "+$((replicated + 1))" direct.journal); do
  echo "$providers/$name" >> within-lag
  if [ -e "direct/$name" ]; then register "$name"; else deregister "$name"; fi
done
resume_providers
churn_and_check berlin

start_site paris "${paris_flags[@]}"
start_host paris
eventually etcd-syncer rejoin paris --yes
churn_and_check paris berlin
move switch --to paris
eventually etcd-syncer rejoin berlin --yes
churn_and_check paris berlin

# Only the host in berlin remains. It and HAProxy lose their route to the private address of paris.
kill_host paris
ip rule add priority 2 lookup local
ip rule delete priority 0
ip rule add priority 1 to 10.0.0.1 uidrange "$(id -u etcd-syncer)-$(id -u etcd-syncer)" unreachable
eventually prints '"state": *"primary_unreachable"' etcd-syncer status --json
eventually prints "Server etcd/a1 is DOWN" cat haproxy.log
run_section "If the private line fails"
eventually as_provider put /dubbo/moved ""
churn_and_check paris berlin
