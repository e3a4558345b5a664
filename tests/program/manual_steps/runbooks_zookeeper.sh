# shellcheck shell=bash
# All providers of a service disappear from ZooKeeper.

service=/dubbo/com.example.Orders
providers=("$service"/providers/host{1..40})
start_zookeeper
start_site berlin
change_nodes create /dubbo "$service" "$service/providers" "${providers[@]}"
start_syncer --zookeeper-servers 127.0.0.1:2181 --standby-endpoints http://10.1.0.1:2379 --stream zk
wait_in_sync

page deploy/runbooks/not-in-sync.md
change_nodes delete "${providers[@]}"
run_block "# With ZooKeeper" until_prints "^in sync +no: holding back .* another 5[0-9][0-9] s"
run_block "allow-deletions"
wait_in_sync
eventually grep "deletions are no longer held back" etcd-syncer.log
