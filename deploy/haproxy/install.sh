#!/usr/bin/env bash
# Makes this host a router, or updates it: installs the files of this directory, restarts what has
# changed, and waits until HAProxy routes to the primary. Run it as root.
#
#   install.sh STREAM ENDPOINTS_OF_A ENDPOINTS_OF_B [ADDRESS]
#
# Clients connect to ADDRESS, such as 127.0.0.1:23790. By default, a router keeps its address, and
# a new one gets :2379.
#
# The endpoints are each site's client URLs, separated by commas. The credentials are the files
# ca.crt, haproxy.crt, haproxy.key and haproxy.env, which are all optional. One in the current
# directory replaces the installed one.
set -euo pipefail

if (($# < 3 || $# > 4)); then
  echo "usage: $0 STREAM ENDPOINTS_OF_A ENDPOINTS_OF_B [ADDRESS]" >&2
  exit 64
fi
stream=$1 prefix=-etcd-syncer-meta-/$1 address=${4:-} shipped=$(realpath "$(dirname "$0")")
readonly CONFIG=/etc/haproxy/haproxy.cfg CREDENTIALS=/etc/haproxy/etcd
declare -A endpoints=([a]=$2 [b]=$3) responds=()
declare -A tls_files=([ETCDCTL_CACERT]=ca.crt [ETCDCTL_CERT]=haproxy.crt [ETCDCTL_KEY]=haproxy.key)
staged=$(mktemp -d)
trap 'rm -r "$staged"' EXIT

fail() {
  echo "install.sh: $*" >&2
  exit 1
}

# Collects the credentials in the staging directory, and changes to it.
stage_credentials() {
  local file
  for file in "${tls_files[@]}" haproxy.env; do
    if [[ -e $file ]]; then
      cp "$file" "$staged"
    elif [[ -e $CREDENTIALS/$file ]]; then
      cp "$CREDENTIALS/$file" "$staged"
    fi
  done
  cd "$staged"
}

# Prints a server line for each endpoint.
list_servers() {
  local cluster urls url number scheme=http
  [[ ! -e ca.crt && ! -e haproxy.crt ]] || scheme=https
  local pattern="^$scheme://([][A-Za-z0-9._:-]+:[0-9]+)/?\$"
  for cluster in a b; do
    IFS=, read -ra urls <<< "${endpoints[$cluster]}"
    number=0
    for url in "${urls[@]:-}"; do
      [[ $url =~ $pattern ]] || fail "expected $scheme://HOST:PORT, but got '$url';" \
        "TLS is used if ca.crt or haproxy.crt is in the current directory or in $CREDENTIALS"
      echo "    server $cluster$((++number)) ${BASH_REMATCH[1]}"
    done
  done
}

# Prints the bind lines of the proxy $1 in the file $2.
binds_of() {
  awk -v name="$1" '/^[a-z]/ { proxy = $2 } proxy == name && $1 == "bind"' "$2"
}

# Prints the clients' bind lines: the argument, the edited ones, or else the installed ones.
list_binds() {
  local binds installed=''
  binds=$(binds_of etcd "$shipped/haproxy.cfg")
  [[ ! -e $CONFIG ]] || installed=$(binds_of etcd "$CONFIG")
  if [[ -n $address ]]; then
    binds="    bind $address"
  elif [[ $binds == "    bind :2379" && -n $installed ]]; then
    binds=$installed
  fi
  echo "$binds"
}

stage_files() {
  local variable
  list_servers > servers
  list_binds > binds
  sed -E -e "/^ +server a1 /r servers" -e '/^ +server [ab][0-9]+ /d' \
    -e '/^listen etcd$/r binds' -e '/^listen etcd$/,/^[a-z]/{/^ +bind /d}' \
    "$shipped/haproxy.cfg" > haproxy.cfg
  haproxy -c -q -f haproxy.cfg || fail "HAProxy rejects the configuration"
  sed "/^ExecStart=/s/ default\$/ $stream/" "$shipped/etcd-route.service" > etcd-route.service
  for variable in "${!tls_files[@]}"; do
    [[ -e ${tls_files[$variable]} ]] || sed -i "/^Environment=$variable=/d" etcd-route.service
  done
}

proxies_of() {
  awk '$1 ~ /^(listen|frontend|backend)$/ { print $1, $2 }' "$1" | sort
}

check_installed_config() {
  local lost swapped
  [[ -e $CONFIG ]] || return 0
  lost=$(comm -23 <(proxies_of "$CONFIG") <(proxies_of haproxy.cfg))
  [[ -z $lost ]] || fail "$CONFIG has other work (${lost//$'\n'/, });" \
    "copy those sections to $shipped/haproxy.cfg, or delete them"
  # The state file knows the primary only by its letter.
  swapped=$(awk '$1 == "server" && $2 ~ /^[ab][0-9]+$/ {
      letter = substr($2, 1, 1)
      if ($3 in known && known[$3] != letter) print $3
      known[$3] = letter
    }' "$CONFIG" servers)
  [[ -z $swapped ]] || fail "${swapped//$'\n'/, } would change sides; keep the order of the sites in $CONFIG"
}

# An enabled HAProxy would take a used port at the next boot, perhaps from a member of etcd.
check_ports() {
  local bind output own=''
  if systemctl is-active --quiet haproxy && [[ -e $CONFIG ]]; then
    own=$(awk '$1 == "bind" { sub(/.*:/, "", $2); printf " %s ", $2 }' "$CONFIG")
  fi
  while read -r _ bind _; do
    [[ $own != *" ${bind##*:} "* ]] || continue
    printf 'listen probe\n    bind %s\n' "$bind" > probe.cfg
    # As a daemon, HAProxy returns once it listens.
    output=$(haproxy -D -dR -n 10 -f probe.cfg -p "$PWD/probe.pid" 2>&1) ||
      fail "cannot listen on $bind; pass a free address as the fourth argument: $(grep ALERT <<< "$output")"
    kill -KILL "$(< probe.pid)"
  done < <(binds_of etcd haproxy.cfg; binds_of etcd-route haproxy.cfg)
}

# Prints the key $2 of the stream if the cluster $1 has it, with the staged credentials.
find_key() {
  local variable environment=(ETCDCTL_API=3)
  for variable in "${!tls_files[@]}"; do
    [[ ! -e ${tls_files[$variable]} ]] || environment+=("$variable=${tls_files[$variable]}")
  done
  [[ ! -e haproxy.env ]] || mapfile -t -O "${#environment[@]}" environment < <(grep ^ETCDCTL_ haproxy.env)
  (export "${environment[@]}" && etcdctl --endpoints "${endpoints[$1]}" get --keys-only -- "$prefix/$2" 2>&1)
}

# A restart with unusable credentials or another stream would end a route that still works. One
# site may be down.
check_stream() {
  local cluster output=''
  [[ ! -e haproxy.crt ]] || openssl x509 -in haproxy.crt -noout -checkend 0 > /dev/null ||
    fail "haproxy.crt has expired, or is not a certificate"
  for cluster in a b; do
    output+=$'\n'$(find_key "$cluster" open && find_key "$cluster" checkpoint) && responds[$cluster]=yes
  done
  ((${#responds[@]} > 0)) || fail "cannot read stream $stream in either site; check the endpoints, the credentials, and" \
    "that create-user.sh has run for this stream:$output"
  [[ ${#responds[@]} == 1 || $output == *"$prefix/"* ]] ||
    fail "neither site has stream $stream; check its name, and start etcd-syncer first"
}

ask_haproxy() {
  socat - UNIX-CONNECT:/run/haproxy/etcd.sock 2> /dev/null <<< "$1"
}

# Prints the cluster that has enabled servers.
routed_cluster() {
  ask_haproxy 'show servers state etcd' |
    awk '$2 == "etcd" && $7 % 2 == 0 { cluster = substr($4, 1, 1) } END { print cluster; exit !cluster }'
}

# A new haproxy.cfg restarts HAProxy, which then routes only to a cluster that responds.
check_route() {
  local cluster
  if cluster=$(routed_cluster) && ! cmp -s haproxy.cfg "$CONFIG"; then
    [[ -n ${responds[$cluster]:-} ]] ||
      fail "this router leads to cluster $cluster, which does not respond at ${endpoints[$cluster]}"
  fi
}

# Only a lost site may lack a name. Otherwise it is probably misspelt.
check_names() {
  local name host
  while read -r _ name host; do
    host=${host%:*}
    [[ -z ${responds[${name:0:1}]:-} ]] || getent ahosts "${host//[][]/}" > /dev/null ||
      fail "cannot resolve $host"
  done < servers
}

# Installs the file $1 as $2 with further options of install, and sets changed if they differ.
update() {
  cmp -s "$1" "$2" || { install "${@:3}" "$1" "$2"; changed=yes; }
}

# Only a new haproxy.cfg interrupts the clients.
install_and_restart() {
  local file changed='' units=()
  update haproxy.cfg "$CONFIG" -m 644 --backup=numbered
  systemctl is-active --quiet haproxy || changed=yes
  [[ -z $changed ]] || units+=(haproxy)
  install -d -o haproxy -m 700 "$CREDENTIALS"
  for file in "${tls_files[@]}" haproxy.env; do
    [[ ! -e $file ]] || update "$file" "$CREDENTIALS/$file" -o haproxy -m 600
  done
  update "$shipped/etcd-route.sh" /etc/haproxy/etcd-route.sh -m 755
  update etcd-route.service /etc/systemd/system/etcd-route.service -m 644
  systemctl is-active --quiet etcd-route || changed=yes
  systemctl daemon-reload
  systemctl enable --quiet haproxy etcd-route
  if [[ -n $changed ]]; then
    systemctl restart "${units[@]}" etcd-route
    # A running HAProxy still has the checks of the previous script, which prove nothing now.
    ((${#units[@]} > 0)) || ask_haproxy 'clear table etcd-route' > /dev/null
  else
    echo "Nothing has changed."
  fi
}

# Prints the cluster that has enabled servers, if the script's checks have passed too.
find_route() {
  local table check
  table=$(ask_haproxy 'show table etcd-route') || return
  for check in "${!responds[@]}" stream; do
    [[ $table == *" key=$check "* ]] || return
  done
  routed_cluster
}

[[ $stream =~ ^[A-Za-z0-9._-]+$ ]] || fail "'$stream' is not the name of a stream"
[[ -z $address || $address =~ ^[][A-Za-z0-9.:*-]*:[0-9]+$ ]] || fail "expected [HOST]:PORT, but got '$address'"
hash haproxy socat etcdctl openssl || fail "install the packages haproxy, socat, etcd-client and openssl"
stage_credentials
stage_files
check_installed_config
check_ports
check_stream
check_route
check_names
install_and_restart

deadline=$((SECONDS + 30))
until cluster=$(find_route); do
  if ((SECONDS >= deadline)); then
    journalctl --unit etcd-route --lines 10 --output cat --no-pager >&2
    fail "the router is installed, but cannot follow the roles of both sites; see its log above"
  fi
  sleep 0.5
done
outlook="and will follow a move"
((${#responds[@]} == 2)) || outlook="but cannot follow a move until both sites respond"
echo "This router leads to cluster $cluster (${endpoints[$cluster]}), $outlook."
