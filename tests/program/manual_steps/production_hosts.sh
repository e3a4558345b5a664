# shellcheck shell=bash
# Sets up what docs/start/production.md assumes, on one host: a CA for each cluster, and a primary
# with TLS and auth, which is old if has_old_primary is set. A shell function stands in for systemd.
# berlin1 and etcd-syncer run as their own users.

# Every address of the page is local, and every connection comes from etcd-syncer's address.
ip address add 10.1.0.9/32 dev lo
ip route add local 10.0.0.0/8 dev lo src 10.1.0.9
mkdir members
top=$PWD
ROOT_PASSWORD=secret
declare -A pids=()

# Prints the --initial-cluster of the cluster $1, whose addresses start with $2.
members_of() {
  echo "${1}1=https://$2.1:2380,${1}2=https://$2.2:2380,${1}3=https://$2.3:2380"
}

new_key=(-newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes)

# Creates the CA $1.
create_ca() {
  openssl req -x509 "${new_key[@]}" -days 365 -subj "/CN=$1" -keyout "$1.key" -out "$1.crt"
}

# Creates one certificate for the members of the cluster $1 at $2.1 to $2.4, from the CA $3.
issue() {
  openssl req -x509 "${new_key[@]}" -days 365 -subj "/CN=$1-member" -CA "$3.crt" -CAkey "$3.key" \
    -addext basicConstraints=CA:FALSE \
    -addext "subjectAltName=IP:$2.1,IP:$2.2,IP:$2.3,IP:$2.4,IP:10.1.0.9,DNS:etcd.example.com" \
    -keyout "members/$1.key" -out "members/$1.crt"
}

# Creates the client certificate $1.crt, from the CA of paris.
issue_client() {
  openssl req -x509 "${new_key[@]}" -days 365 -subj "/CN=$1" -CA paris-ca.crt -CAkey paris-ca.key \
    -addext basicConstraints=CA:FALSE -keyout "$1.key" -out "$1.crt"
}

# Starts member $3 of the cluster $1, whose addresses start with $2. Further arguments go to etcd.
# With member_user set, it runs as that user, with copies of its files.
start_member() {
  local name=$1$3 host=https://$2.$3 files=$top prefix=()
  if [ -n "${member_user-}" ]; then
    files=/etc/$name
    mkdir "$files"
    cp --parents ./*-ca.crt "members/$1".{crt,key} "$files"
    [ ! -e "$1-jwt.key" ] || cp "$1-jwt.key" "$files"
    chown -R "$member_user" "$files"
    read -ra prefix < <(as_user "$member_user")
  fi
  local ca=$files/$1-ca.crt own=$files/members/$1
  # Until the page has created the bundle, each site trusts only its own clients.
  local clients_ca=$files/both-ca.crt
  [ -e "$clients_ca" ] || clients_ca=$ca
  local tokens=simple
  [ ! -e "$files/$1-jwt.key" ] || tokens=jwt,priv-key=$files/$1-jwt.key,sign-method=HS256
  "${prefix[@]}" etcd --name "$name" --auth-token "$tokens" \
    --initial-cluster "$(members_of "$1" "$2")" \
    --listen-client-urls "$host:2379" --advertise-client-urls "$host:2379" \
    --listen-peer-urls "$host:2380" --initial-advertise-peer-urls "$host:2380" \
    --client-cert-auth --trusted-ca-file "$clients_ca" \
    --cert-file "$own.crt" --key-file "$own.key" \
    --peer-client-cert-auth --peer-trusted-ca-file "$ca" \
    --peer-cert-file "$own.crt" --peer-key-file "$own.key" \
    --unsafe-no-fsync --bcrypt-cost 4 "${@:4}" >> "$top/$name.log" 2>&1 &
  pids[$name]=$!
}

# Runs etcdctl on the cluster $1, whose addresses start with $2, whatever the page has exported.
admin() {
  env -i "$(command -v etcdctl)" --endpoints "https://$2.1:2379" --cacert "$top/$1-ca.crt" \
    --cert "$top/members/$1.crt" --key "$top/members/$1.key" "${@:3}"
}

start_primary() {
  local number
  for number in 1 2 3; do
    start_member paris 10.0.0 "$number" --data-dir "$top/members/paris$number"
  done
}

# Gives the members of paris, before their first start, a revision above 2^32 and a compacted history.
restore_old_primary() {
  local number
  start_site rome
  at_site rome put greeting hello
  at_site rome snapshot save young.db
  kill_site rome
  for number in 1 2 3; do
    etcdutl snapshot restore young.db --bump-revision 5000000000 --mark-compacted \
      --data-dir "$top/members/paris$number" --name "paris$number" \
      --initial-cluster "$(members_of paris 10.0.0)" \
      --initial-advertise-peer-urls "https://10.0.0.$number:2380"
  done
}

# Raises the raft index of paris, unless it is above a million.
has_old_index() {
  local fields
  admin paris 10.0.0 get greeting || return
  fields=$(admin paris 10.0.0 endpoint status --write-out fields) || return
  field() { awk -v name="\"$1\"" '$1 == name { print $3; exit }' <<< "$fields"; }
  (($(field RaftAppliedIndex) < 1050000)) || return 0
  "$REPOSITORY/tests/etcd/raise-index.sh" https://10.0.0.1:2380 "$(field ClusterID)" "$(field MemberID)" \
    --cacert paris-ca.crt --cert members/paris.crt --key members/paris.key
  false
}

# The page restores berlin1, and tells the reader to do the same for berlin2 and berlin3.
start_standby() {
  local number
  member_user=etcd start_member berlin 10.1.0 1 --data-dir "/var/lib/etcd"
  for number in 2 3; do
    etcdutl snapshot restore seed.db --data-dir "$top/members/berlin$number" \
      --name "berlin$number" \
      --initial-cluster "$(members_of berlin 10.1.0)" --initial-cluster-token berlin \
      --initial-advertise-peer-urls "https://10.1.0.$number:2380"
    start_member berlin 10.1.0 "$number" --data-dir "$top/members/berlin$number"
  done
  eventually admin berlin 10.1.0 endpoint health --cluster
}

start_service() {
  local prefix
  read -ra prefix < <(as_user etcd-syncer)
  "${prefix[@]}" etcd-syncer run --config /etc/etcd-syncer.yaml \
    --after-promotion stay >> "$top/etcd-syncer.log" 2>&1 &
  pids[etcd-syncer]=$!
}

# Stops etcd-syncer, or the member named $1.
stop() {
  kill "${pids[$1]}"
  wait "${pids[$1]}" || true
}

systemctl() {
  case "$*" in
    "start etcd") start_standby ;;
    "enable --now etcd-syncer") start_service ;;
    "restart etcd-syncer") stop etcd-syncer && start_service ;;
    *) return 1 ;;
  esac
}

create_ca paris-ca
create_ca berlin-ca
issue paris 10.0.0 paris-ca
issue berlin 10.1.0 berlin-ca
[ -z "${has_old_primary-}" ] || restore_old_primary
start_primary
until admin paris 10.0.0 put greeting hello; do sleep 0.1; done
[ -z "${has_old_primary-}" ] || eventually has_old_index
# etcd rejects a new member until the others have been connected for 5 s.
until admin paris 10.0.0 member add probe --learner --peer-urls https://10.0.0.4:2380; do
  sleep 0.2
done
probe=$(admin paris 10.0.0 member list | grep unstarted | cut -d , -f 1)
admin paris 10.0.0 member remove "$probe"
admin paris 10.0.0 user add "root:$ROOT_PASSWORD"
admin paris 10.0.0 user grant-role root root
admin paris 10.0.0 auth enable
