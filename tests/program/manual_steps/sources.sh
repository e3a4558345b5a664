# shellcheck shell=bash disable=SC2154 # shared.sh sets the variables.
# The guides for the sources without a learner: a watch, and ZooKeeper.

start_site paris
start_site berlin --max-request-bytes 10485760 --max-txn-ops 1024
at_site paris put /app/color blue
at_site paris put /app/size large
cat > /etc/etcd-syncer.yaml << EOF
source: watch
data-dir: /var/lib/etcd-syncer
sites:
  paris:
    endpoints: http://10.0.0.1:2379
  berlin:
    endpoints: http://10.1.0.1:2379
EOF

page docs/guides/watch.md
replace "systemctl enable --now etcd-syncer" start_syncer
run_page
wait_in_sync
prints "^equal" etcd-syncer check
stop_syncer
rm /etc/etcd-syncer.yaml
kill_site paris
kill_site berlin
rm -r berlin.etcd

page docs/guides/zookeeper.md
start_site berlin
start_zookeeper
change_nodes create /dubbo /dubbo/com.example.Orders{,/providers}
replace zk1 127.0.0.1
replace ",zk2:2181,zk3:2181" ""
run_section "Setting up"
run_section "Comparing"
