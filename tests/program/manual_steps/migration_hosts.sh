# shellcheck shell=bash disable=SC2154 # shared.sh and production_hosts.sh set the variables.
# Sets up what docs/start/migrate.md assumes: paris on etcd 3.4, berlin's hosts with etcd 3.7 and
# another CA, and a load balancer at etcd.example.com.

directory_of_etcd() {
  "$REPOSITORY/tests/tools/etcd/install.sh" "$1" | cut -d ' ' -f 2-
}

new_etcd=$(directory_of_etcd 3.7)
# A cluster that has run for a while has compacted its log, and sends a snapshot.
# shellcheck disable=SC2034 # production_hosts.sh reads it.
old_index=110000
usual_path=$PATH
PATH=$(directory_of_etcd 3.4):$PATH
# shellcheck source=/dev/null
. "$REPOSITORY/tests/program/manual_steps/production_hosts.sh"
PATH=$usual_path

create_application
as_root 10.0.0.1 role grant-permission app readwrite --prefix lock/
create_ca berlin-ca
cat ca.crt berlin-ca.crt > both-ca.crt
issue berlin 10.1.0 berlin-ca
echo "127.0.0.2 etcd.example.com" >> /etc/hosts
replace "etcd-syncer run" "start_syncer"

# The arguments of etcdctl for the application.
as_application=(--endpoints https://etcd.example.com:2379 --cacert both-ca.crt
  --cert app.crt --key members/app.key)

application() {
  etcdctl "${as_application[@]}" "$@"
}

# Closes the connections through the load balancer, and sends new ones to the address $1.
route_to() {
  if [[ -n ${balancer-} ]]; then
    kill -9 -- "-$balancer"
    wait "$balancer" || true
  fi
  setsid socat TCP-LISTEN:2379,bind=127.0.0.2,reuseaddr,fork "TCP:$1:2379" &
  balancer=$!
  eventually application get greeting
}

# Starts berlin's members as an empty cluster.
start_berlin() {
  local number host own=members/berlin
  local cluster=berlin1=https://10.1.0.1:2380,berlin2=https://10.1.0.2:2380,berlin3=https://10.1.0.3:2380
  openssl genrsa -out members/jwt.key 2048
  for number in 1 2 3; do
    host=https://10.1.0.$number
    "$new_etcd/etcd" --name "berlin$number" --data-dir "members/berlin$number" --quota-backend-bytes 3221225472 \
      --initial-cluster "$cluster" --initial-advertise-peer-urls "$host:2380" \
      --listen-client-urls "$host:2379" --advertise-client-urls "$host:2379" --listen-peer-urls "$host:2380" \
      --client-cert-auth --trusted-ca-file both-ca.crt --cert-file "$own.crt" --key-file "$own.key" \
      --peer-client-cert-auth --peer-trusted-ca-file both-ca.crt \
      --peer-cert-file "$own.crt" --peer-key-file "$own.key" \
      --auth-token jwt,priv-key=members/jwt.key,sign-method=RS256 \
      --unsafe-no-fsync >> "$top/berlin$number.log" 2>&1 &
  done
  eventually as_root 10.1.0.1 get greeting
  prints " 3\.7\." as_root 10.1.0.1 endpoint status
  prints " 3\.4\." as_root 10.0.0.1 endpoint status
}

route_to 10.0.0.1
