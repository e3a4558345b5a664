# shellcheck shell=bash
# Sets up what docs/start/production.md assumes, on one host: a CA, and a primary with TLS and auth,
# which is old if has_old_primary is set. Shell functions stand in for ssh and systemd. berlin's
# members and etcd-syncer run as their own users.

# Every address of the page is local. Connections come from etcd-syncer's address, except for those
# of the user etcd, because the members' certificate has only their own addresses.
ip address add 10.1.0.9/32 dev lo
ip address add 10.1.0.2/32 dev lo
ip route add local 10.0.0.0/8 dev lo src 10.1.0.9
ip route replace local 10.1.0.2 dev lo src 10.1.0.9
ip route add local 10.0.0.0/8 dev lo src 10.1.0.2 table 100
ip rule add priority 10 uidrange "$(id -u etcd)-$(id -u etcd)" to 10.1.0.0/28 lookup 100
ip rule add priority 20 lookup local
ip rule delete priority 0
mkdir members
top=$PWD
ROOT_PASSWORD=secret
replace "host.key --user root" "host.key --user root:$ROOT_PASSWORD"
declare -A pids=()

# Prints the --initial-cluster of the cluster $1, whose addresses start with $2.
members_of() {
  echo "${1}1=https://$2.1:2380,${1}2=https://$2.2:2380,${1}3=https://$2.3:2380"
}

new_key=(-newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes)

# Creates the CA $1. The page deletes its copy of the key.
create_ca() {
  openssl req -x509 "${new_key[@]}" -days 365 -subj "/CN=$1" -keyout "$1.key" -out "$1.crt"
  cp "$1.key" members
}

# Creates one certificate for the members of the cluster $1 at $2.1 to $2.4, from the CA $3.
issue() {
  openssl req -x509 "${new_key[@]}" -days 365 -subj "/CN=$1-member" -CA "$3.crt" -CAkey "members/$3.key" \
    -addext basicConstraints=CA:FALSE \
    -addext "subjectAltName=IP:$2.1,IP:$2.2,IP:$2.3,IP:$2.4,IP:10.1.0.9,DNS:etcd.example.com" \
    -keyout "members/$1.key" -out "members/$1.crt"
}

# Creates the client certificate $1.crt, from the first CA.
issue_client() {
  openssl req -x509 "${new_key[@]}" -days 365 -subj "/CN=$1" -CA ca.crt -CAkey members/ca.key \
    -addext basicConstraints=CA:FALSE -keyout "$1.key" -out "$1.crt"
}

# Starts member $1 of paris.
start_in_paris() {
  local name=paris$1 host=https://10.0.0.$1 own=members/paris
  etcd --name "$name" --data-dir "members/$name" --initial-cluster "$(members_of paris 10.0.0)" \
    --listen-client-urls "$host:2379" --advertise-client-urls "$host:2379" \
    --listen-peer-urls "$host:2380" --initial-advertise-peer-urls "$host:2380" \
    --client-cert-auth --trusted-ca-file ca.crt --cert-file "$own.crt" --key-file "$own.key" \
    --peer-client-cert-auth --peer-trusted-ca-file ca.crt \
    --peer-cert-file "$own.crt" --peer-key-file "$own.key" \
    --unsafe-no-fsync --bcrypt-cost 4 >> "$top/$name.log" 2>&1 &
  pids[$name]=$!
}

# Runs etcdctl on the member at the address $1, whatever the page has exported.
admin() {
  local trusted=$top/both-ca.crt
  [ -e "$trusted" ] || trusted=$top/ca.crt
  env -i "$(command -v etcdctl)" --endpoints "https://$1:2379" --cacert "$trusted" \
    --cert "$top/members/paris.crt" --key "$top/members/paris.key" "${@:2}"
}

as_root() {
  admin "$1" --user "root:$ROOT_PASSWORD" "${@:2}"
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

# Raises the raft index of paris, unless it is above $old_index, or by default a million.
has_old_index() {
  local fields
  admin 10.0.0.1 get greeting || return
  fields=$(admin 10.0.0.1 endpoint status --write-out fields) || return
  field() { awk -v name="\"$1\"" '$1 == name { print $3; exit }' <<< "$fields"; }
  (($(field RaftAppliedIndex) < ${old_index-1050000})) || return 0
  "$REPOSITORY/tests/tools/etcd/raise-index.sh" https://10.0.0.1:2380 "$(field ClusterID)" "$(field MemberID)" \
    --cacert ca.crt --cert members/paris.crt --key members/paris.key
  false
}

# Each member's host has its own home, /etc/etcd, units and /var/lib/etcd under hosts/ADDRESS.
mkdir -p {/,hosts/10.{0,1}.0.{1,2,3,4}/}{etc/etcd,etc/systemd/system,var/lib/etcd} hosts/10.{0,1}.0.{1,2,3,4}/home
cat > hosts/enter << 'END'
cd "$1"
for path in etc/etcd etc/systemd/system var/lib/etcd; do mount --bind "$path" "/$path"; done
cd home
systemctl() { [ "$*" = "enable etcd" ] || { [ "$*" = "restart --no-block etcd" ] && touch ../start; }; }
export -f systemctl
exec "${@:2}"
END

# HOST: is that host's home, and HOST:/PATH is one of its files.
scp() {
  local arguments=() argument
  for argument; do
    case $argument in
      10.1.0.9:/*) arguments+=("${argument#*:}") ;;
      *:) arguments+=("$top/hosts/${argument%:}/home") ;;
      *:/*) arguments+=("$top/hosts/${argument/:/}") ;;
      *) arguments+=("$argument") ;;
    esac
  done
  cp "${arguments[@]}"
}

ssh() {
  unshare --mount bash -e "$top/hosts/enter" "$top/hosts/$1" "${@:2}" || return
  rm "$top/hosts/$1/start" || return
  start_unit "$([[ $1 == 10.0.* ]] && echo paris || echo berlin)${1##*.}" "$1"
  # A person takes longer to type the next command than the members take to start.
  [ "${1##*.}" != 3 ] || eventually admin "$1" endpoint health --cluster
}

# Starts the member $1 on the host $2 as its unit would. Further arguments go to etcd.
start_unit() {
  local host=$top/hosts/$2 prefix command
  read -ra prefix < <(as_user etcd)
  read -ra command < <(sed -n 's/^ExecStart=//p' "$host/etc/systemd/system/etcd.service")
  unshare --mount bash -e "$top/hosts/enter" "$host" "${prefix[@]}" "${command[@]}" \
    --unsafe-no-fsync --bcrypt-cost 4 "${@:3}" >> "$top/$1.log" 2>&1 &
  pids[$1]=$!
}

start_in_berlin() {
  start_unit "berlin$1" "10.1.0.$1" "${@:2}"
}

# Runs the command in the manual's table of certificates that contains $1.
renew_as_listed() {
  local command
  command=$(grep -o "\`renew [^\`]*$1[^\`]*" "$REPOSITORY/docs/guides/rotate.md")
  eval "${command#\`}"
}

start_service() {
  local prefix
  read -ra prefix < <(as_user etcd-syncer)
  "${prefix[@]}" etcd-syncer run --config /etc/etcd-syncer.yaml >> "$top/etcd-syncer.log" 2>&1 &
  pids[etcd-syncer]=$!
}

# Stops etcd-syncer, or the member named $1.
stop() {
  kill "${pids[$1]}"
  wait "${pids[$1]}" || true
}

systemctl() {
  case "$*" in
    "enable --now etcd-syncer" | "enable --now etcd-syncer etcd-syncer-drill.timer") start_service ;;
    "restart etcd-syncer") stop etcd-syncer && start_service ;;
    *) return 1 ;;
  esac
}

create_ca ca
issue paris 10.0.0 ca
[ -z "${has_old_primary-}" ] || restore_old_primary
for number in 1 2 3; do start_in_paris "$number"; done
until admin 10.0.0.1 put greeting hello; do sleep 0.1; done
[ -z "${has_old_primary-}${old_index-}" ] || eventually has_old_index
# etcd rejects a new member until the others have been connected for 5 s.
until admin 10.0.0.1 member add probe --learner --peer-urls https://10.0.0.4:2380; do
  sleep 0.2
done
probe=$(admin 10.0.0.1 member list | grep unstarted | cut -d , -f 1)
admin 10.0.0.1 member remove "$probe"
admin 10.0.0.1 user add "root:$ROOT_PASSWORD"
admin 10.0.0.1 user grant-role root root
admin 10.0.0.1 auth enable

# An application that may use one key. The page deletes its copy of app.key.
create_application() {
  issue_client app
  cp app.key members
  as_root 10.0.0.1 user add app --no-password
  as_root 10.0.0.1 role add app
  as_root 10.0.0.1 role grant-permission app readwrite greeting
  as_root 10.0.0.1 user grant-role app app
}
