# shellcheck shell=bash disable=SC2154 # shared.sh sets the variables.
# Follows docs/guides/zookeeper.md with real clients, each host in its own network namespace.
# paris is lost, and the operator fails over two minutes later. No consumer may lose a provider.
# The registry has no auth, because Dubbo's client cannot log in.

paris=10.0.0.1 berlin=10.1.0.1 router=10.1.0.8 zookeeper=10.1.0.20 older_provider=10.1.0.21
newer_providers=(10.1.0.31 10.1.0.32 10.1.0.33) late_provider=10.1.0.34
remote_consumer=10.1.0.41 local_consumer=10.1.0.42 remote_proxy=10.1.0.51 local_proxy=10.1.0.52
dubbo_jars=$("$REPOSITORY/tests/tools/zookeeper/install.sh" dubbo)
zookeeper_jars=$("$REPOSITORY/tests/tools/zookeeper/install.sh" 3.9)
printf '%s\n' "127.0.0.1 localhost $(hostname)" "$router etcd.example.com" "$zookeeper zk1 zk2 zk3" > /etc/hosts

# The scenario itself runs on etcd-syncer's host, which is also the switch.
ip link add switch up type bridge
ip address add 10.1.0.9/8 dev switch
for host in $paris $berlin $router $zookeeper $older_provider "${newer_providers[@]}" $late_provider \
  $remote_consumer $local_consumer $remote_proxy $local_proxy; do
  ip netns add "$host"
  ip link add "to$host" up master switch type veth peer name eth0 netns "$host"
  nsenter "--net=/run/netns/$host" sh -ec "ip link set lo up; ip link set eth0 up; ip address add $host/8 dev eth0"
done

# Runs a command on the host $1. In the background, $! is the command's own process.
on_host() {
  ((BASHPID == $$)) || exec nsenter "--net=/run/netns/$1" "${@:2}"
  nsenter "--net=/run/netns/$1" "${@:2}"
}

start_site() {
  local url=http://${site_hosts[$1]}
  on_host "${site_hosts[$1]}" etcd --name "${1}1" --data-dir "$top/$1.etcd" --initial-cluster "${1}1=$url:2380" \
    --listen-client-urls "$url:2379" --advertise-client-urls "$url:2379" \
    --listen-peer-urls "$url:2380" --initial-advertise-peer-urls "$url:2380" \
    --unsafe-no-fsync >> "$top/$1.log" 2>&1 &
  # shellcheck disable=SC2034 # kill_site reads it.
  site_pids[$1]=$!
  eventually at_site "$1" get any
}

systemctl() {
  local command
  case $1 in
    cat) cat "/etc/systemd/system/$2.service" ;;
    enable)
      read -ra command < <(systemctl cat "$3" | sed -n 's,^ExecStart=/usr/local/bin/,,p')
      read -ra command <<< "$(as_user etcd-syncer) ${command[*]}"
      "${command[@]}" >> "$top/$3.log" 2>&1 &
      ;;
    *) return 1 ;;
  esac
}
mkdir -p /etc/systemd/system
cp "$REPOSITORY/deploy/etcd-syncer.service" /etc/systemd/system/

start_router() {
  printf '%s\n' global "  stats socket $top/haproxy.sock level admin" "  nbthread 1" "  maxconn 200" > haproxy.cfg
  sed -n '/^frontend etcd-route/,$p' "$REPOSITORY/deploy/haproxy/haproxy.cfg" |
    sed '/server [ab][23] /d' >> haproxy.cfg
  on_host $router haproxy -db -f haproxy.cfg > haproxy.log 2>&1 &
  on_host $router "$REPOSITORY/deploy/haproxy/etcd-route.sh" "$top/haproxy.sock" "$top/active" default \
    > route.log 2>&1 &
  eventually etcdctl --endpoints etcd.example.com:2379 get any
}

java_flags=(-XX:TieredStopAtLevel=1 -XX:+UseSerialGC -XX:-UsePerfData -Xmx128m)

# Starts Greeting.java on the host $1.
start_dubbo() {
  DUBBO_IP_TO_BIND=$1 on_host "$1" java "${java_flags[@]}" -Dseconds=3600 -Dlist=true "-Duser.home=$top/$1" \
    --add-opens=java.base/java.{lang,math}=ALL-UNNAMED -cp "$dubbo_jars/*:classes" Greeting "${@:2}" \
    > "$1.log" 2>&1 &
}

# The Go program registers its host, which passes the calls on to the older provider.
declare -A provider_pids=()
start_newer_provider() {
  local service="Greeting\$Greeter" url
  url=$(python3 -c 'import sys, urllib.parse; print(urllib.parse.quote(sys.argv[1], safe=""))' \
    "dubbo://$1:20880/$service?interface=$service&methods=greet&side=provider")
  on_host "$1" socat TCP-LISTEN:20880,fork "TCP:$older_provider:20880" 2> /dev/null &
  on_host "$1" "$REPOSITORY/target/go/clients-provider" etcd.example.com:2379 \
    "/dubbo/Greeting%24Greeter/providers/$url" > "$1.log" 2>&1 &
  provider_pids[$1]=$!
}

# Prints the providers' hosts, from the proxy on the host $1 at the port $2.
list_through_proxy() {
  on_host "$1" etcdctl --endpoints "127.0.0.1:$2" get --prefix --keys-only /dubbo/Greeting%24Greeter/providers/ |
    grep -oP 'dubbo%3A%2F%2F\K[0-9.]+' | xargs
}

# Whether each consumer and proxy now has exactly these providers, and the last calls have succeeded.
consumers_have() {
  local consumer
  diff <(echo "$@") <(list_through_proxy $remote_proxy 23790) || return
  diff <(echo "$@") <(list_through_proxy $local_proxy 23791) || return
  for consumer in $remote_consumer $local_consumer; do
    grep '^providers ' "$consumer.log" | tail -n 1 | diff <(echo providers "$@") - || return
    grep -v '^providers ' "$consumer.log" | tail -n 1 | diff <(echo hello from 20880) - || return
  done
}

# Fails if a consumer has lacked a living provider, or failed a call, since it first had them all.
never_lost() {
  local consumer
  for consumer in $remote_consumer $local_consumer; do
    sed -n "/^providers $*\$/,\$p" "$consumer.log" > since.log
    if grep -v -e "^providers $*" -e '^hello from 20880$' since.log >&2; then return 1; fi
    echo "$consumer had every provider in $(grep -c ^providers since.log) samples" >> "${TRANSCRIPT:-/dev/null}"
  done
}

report_failure() {
  tail -n 8 "$top"/{etcd-syncer*,*proxy,10.*}.log "${unfinished_output:-/dev/null}" || true
}

javac -proc:none -cp "$dubbo_jars/*" -d classes "$REPOSITORY/tests/zookeeper/dubbo/Greeting.java"
on_host $zookeeper java "${java_flags[@]}" -cp "$zookeeper_jars/*" -Dzookeeper.admin.enableServer=false \
  -Dzookeeper.forceSync=no org.apache.zookeeper.server.ZooKeeperServerMain 2181 zookeeper > zookeeper.log 2>&1 &
start_site paris
mkdir /etc/etcd-syncer
for site in paris berlin; do echo unused > "/etc/etcd-syncer/$site.password"; done

page docs/guides/zookeeper.md
run_section "1. Replicate between the sites"
etcd-syncer seed --to berlin seed.db
restore_site berlin seed.db
etcd-syncer attach --to berlin --yes
systemctl enable --now etcd-syncer
wait_in_sync
start_router
start_dubbo $older_provider zookeeper://zk1:2181 20880
run_block "zookeeper-servers: "
eventually prints "/providers/.*$older_provider" at_site berlin get --prefix --keys-only /dubbo/
run_section "2. Replicate ZooKeeper into the primary"
for host in "${newer_providers[@]}"; do start_newer_provider "$host"; done

replace "etcd grpc-proxy" "on_host $remote_proxy etcd grpc-proxy"
run_section "3. Connect the clients"
replace "etcd grpc-proxy" "on_host $local_proxy etcd grpc-proxy"
run_block "local-proxy.log"
mapfile -t registries < <(grep -o 'etcd3://[^`]*' "$REPOSITORY/docs/guides/zookeeper.md")
start_dubbo $remote_consumer "${registries[0]}"
start_dubbo $local_consumer "${registries[1]}"
living=("$older_provider" "${newer_providers[@]}")
eventually consumers_have "${living[@]}"
run_block "switch --to berlin --dry-run"

ip link set "to$paris" down
kill_site paris
sleep 120
run_block "promote --to berlin"
# Leases that nobody renews expire now.
sleep 20
never_lost "${living[@]}"

# The consumers still follow the registry, also through the old site's return.
start_newer_provider $late_provider
eventually consumers_have "${living[@]}" $late_provider
ip link set "to$paris" up
start_site paris
eventually etcd-syncer rejoin paris --yes
wait_in_sync
kill "${provider_pids[$late_provider]}"
eventually consumers_have "${living[@]}"

# berlin can rejoin, although its local consumer stays connected.
etcd-syncer switch --to paris --yes
eventually etcd-syncer rejoin berlin --yes
start_newer_provider $late_provider
eventually consumers_have "${living[@]}" $late_provider
never_lost "${living[@]}"
eventually etcd-syncer check --config /etc/etcd-syncer-zookeeper.yaml
