# shellcheck shell=bash disable=SC2029,SC2154 # shared.sh and production_hosts.sh set the variables.
# Gives each site of the production guide a router, under a real Prometheus. The certificate of
# berlin's router expires, and all certificates are then renewed.

# shellcheck source=/dev/null
. "$REPOSITORY/tests/program/manual_steps/production_hosts.sh"
# shellcheck source=/dev/null
. "$REPOSITORY/tests/program/manual_steps/prometheus.sh"
create_application

page docs/start/production.md
run_section "1. Issue a certificate"
run_section "2. Create the login"
run_section "3. Write the configuration"
run_section "4. Seed the standby"
run_section "5. Start the standby's members"
run_section "6. Attach and start"
wait_in_sync

# shellcheck source=/dev/null
. "$REPOSITORY/tests/program/manual_steps/router_hosts.sh"
page docs/guides/moving-clients.md
run_block "create-user.sh"
for router in 10.0.0.8 10.1.0.8; do
  replace " 10.1.0.8" " $router"
run_block "install.sh"
done

# Whether an application can write, if its host name leads to the router $1.
is_routed() {
  sed -i "s/.* etcd.example.com/$1 etcd.example.com/" /etc/hosts
  etcdctl --endpoints https://etcd.example.com:2379 --cacert ca.crt --cert app.crt --key app.key put greeting "$1"
}

paris=https://10.0.0.1:2379,https://10.0.0.2:2379,https://10.0.0.3:2379
berlin=${paris//10.0/10.1}

# The installer must fail with the text $1 for the other arguments, and leave the router alone.
is_refused() {
  local before
  before=$(cat hosts/10.1.0.8/{pids,etc/haproxy/haproxy.cfg})
  if ssh 10.1.0.8 haproxy/install.sh "${@:2}" 2> refusal; then return 1; fi
  prints "$1" cat refusal
  test "$before" = "$(cat hosts/10.1.0.8/{pids,etc/haproxy/haproxy.cfg})"
}

is_refused "cannot read stream orders" orders "$paris" "$berlin"
as_root 10.0.0.1 role grant-permission haproxy --prefix -- read -etcd-syncer-meta-/orders/
eventually is_refused "neither site has stream orders" orders "$paris" "$berlin"
is_refused "cluster a, which does not respond" default "${paris//2379/2381}" "$berlin"
is_refused "would change sides" default "$berlin" "$paris"
is_refused "expected https://HOST:PORT" default "$paris" 10.1.0.1
is_refused "cannot resolve typo.invalid" default "$paris" "$berlin,https://typo.invalid:2379"
is_refused "cannot listen on 10.1.0.1:2380" default "$paris" "$berlin" 10.1.0.1:2380
cp hosts/10.1.0.8/etc/haproxy/haproxy.cfg installed.cfg
echo "listen web" >> hosts/10.1.0.8/etc/haproxy/haproxy.cfg
is_refused "has other work .listen web" default "$paris" "$berlin"
cp installed.cfg hosts/10.1.0.8/etc/haproxy/haproxy.cfg
eventually is_routed 10.0.0.8
eventually is_routed 10.1.0.8

# A router keeps its credentials, its address and its processes when it is installed again.
test "$(ls hosts/10.1.0.8/home)" = haproxy
sed -i 's/bind .*:2379/bind :2379/' hosts/10.1.0.8/home/haproxy/haproxy.cfg
running=$(cat hosts/10.1.0.8/pids)
prints "Nothing has changed" ssh 10.1.0.8 haproxy/install.sh default "$paris" "$berlin"
test "$running" = "$(cat hosts/10.1.0.8/pids)"

servers_of() {
  socat - "UNIX-CONNECT:hosts/$1/run/haproxy/etcd.sock" <<< 'show servers state'
}

# The router starts without the name of a site, and finds its address later.
prints "until both sites respond" ssh 10.0.0.8 haproxy/install.sh default "$paris" https://berlin.invalid:2379
is_routed 10.0.0.8
for address in 10.1.0.2 10.1.0.1; do
  sed '/berlin.invalid/d' /etc/hosts > hosts.txt
  echo "$address berlin.invalid" | cat hosts.txt - > /etc/hosts
  eventually prints " b1 $address " servers_of 10.0.0.8
done
ssh 10.0.0.8 haproxy/install.sh default "$paris" "$berlin"

# An entry without a revision waits for the next one, which is no lack of progress.
as_root 10.0.0.1 alarm list

start_prometheus << END
  - job_name: etcd-syncer
    static_configs:
      - {targets: ["127.0.0.1:2391"], labels: {stream: default}}
      - {targets: ["10.0.0.8:2389"], labels: {stream: default, site: paris}}
      - {targets: ["10.1.0.8:2389"], labels: {stream: default, site: berlin}}
END

# Lets the certificate of berlin's router expire in $1 days.
expire_in() {
  openssl x509 -in haproxy.crt -x509toreq -key haproxy.key -copy_extensions copy |
    openssl x509 -req -copy_extensions copy -CA ca.crt -CAkey ca.key -days "$1" -out short.crt
  scp short.crt 10.1.0.8:/etc/haproxy/etcd/haproxy.crt
}

expire_in 13
eventually holds 'ALERTS{alertstate="firing", alertname="EtcdSyncerRouterCertificateExpires", site="berlin"}'
holds 'absent(ALERTS{alertname="EtcdSyncerRouterCertificateExpires", site="paris"})'
grep "haproxy.crt expires at" hosts/10.1.0.8/log

expire_in 0
eventually holds 'count(etcd_route_check{site="berlin", check=~"a|b"} == 0) == 2'
page deploy/runbooks/failover-at-risk.md
replace journalctl "ROUTER=hosts/10.1.0.8 /var/lib/router-programs/journalctl"
run_block "journalctl"
is_routed 10.1.0.8
has_paged ""
ssh 10.1.0.8 systemctl restart haproxy
eventually has_paged SiteWithoutRoute
holds 'ALERTS{alertname="EtcdSyncerSiteWithoutRoute", site="berlin"}'
is_routed 10.0.0.8

page docs/guides/rotate.md
run_block "renew()"
renew_as_listed haproxy.crt
eventually is_routed 10.1.0.8
renew_as_listed member.crt
openssl s_client -connect 10.1.0.1:2379 < /dev/null | openssl x509 | cmp - new.crt
renew_as_listed /host.crt
eventually grep "reloaded the certificates" etcd-syncer.log
eventually holds 'absent(ALERTS{alertname=~"EtcdSyncer(Router|Site).*"})'
etcd-syncer check
has_no_warning() {
  etcd-syncer status > status.txt && ! grep WARNING status.txt
}
eventually has_no_warning
tr -s ' \n' ' ' < status.txt | grep -E "the first to expire is (the CA in|a certificate that) "
