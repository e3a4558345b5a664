# shellcheck shell=bash
# Gives paris three members, and damages the first one's database.

declare -A member_pids=()
three=paris1=http://10.0.0.1:2380,paris2=http://10.0.0.2:2380,paris3=http://10.0.0.3:2380
# shellcheck disable=SC2034 # The scenarios write it into their files.
endpoints=http://10.0.0.1:2379,http://10.0.0.2:2379,http://10.0.0.3:2379

# Starts member number $1. Further arguments go to etcd.
start_member() {
  local url=http://10.0.0.$1
  etcd --name "paris$1" --data-dir "paris$1.etcd" --initial-cluster "$three" \
    --listen-client-urls "$url:2379" --advertise-client-urls "$url:2379" \
    --listen-peer-urls "$url:2380" --initial-advertise-peer-urls "$url:2380" \
    --unsafe-no-fsync "${@:2}" >> "paris$1.log" 2>&1 &
  member_pids[$1]=$!
}

stop_member() {
  kill "${member_pids[$1]}"
  wait "${member_pids[$1]}" || true
}

at_member() {
  etcdctl --endpoints "http://10.0.0.$1:2379" "${@:2}"
}

id_of_first() {
  at_member 2 member list | grep -F //10.0.0.1:2380 | cut -d , -f 1
}

start_paris() {
  use_manual_addresses
  for number in 1 2 3; do start_member "$number"; done
  eventually at_member 2 put /account balance=1000000
}

# Restarts the instance as its unit would, such as after a `detach` without a standby.
start_service() {
  (while [ ! -e stop-service ]; do
    etcd-syncer run "$@" >> etcd-syncer.log 2>&1 &
    echo $! > syncer.pid
    wait $! || sleep 1
  done) &
  service_pid=$!
}

stop_service() {
  touch stop-service
  kill "$(cat syncer.pid)"
  wait "$service_pid"
  rm stop-service
}

names_first_member() {
  at_member 2 put /clock "$SECONDS"
  prints "member $damaged" etcd-syncer status
}

# A short retention brings the next bases forward.
damage_first_member_until_it_is_named() {
  damaged=$(id_of_first)
  eventually etcd-syncer attach --yes "$@"
  start_service --archive-retention 10s
  eventually prints 'Bases compared with the log: [1-9]' etcd-syncer archive --verify
  stop_member 1
  LC_ALL=C sed -i 's/balance=1/balance=0/g' paris1.etcd/member/snap/db
  start_member 1
  eventually prints balance=0000000 at_member 1 get /account
  eventually names_first_member
  stop_service
  start_service
  eventually names_first_member
}

replace_first_member() {
  eventually at_member 2 member remove "$damaged"
  rm -r paris1.etcd
  eventually at_member 2 member add paris1 --learner --peer-urls http://10.0.0.1:2380
  start_member 1 --initial-cluster-state existing
  eventually at_member 2 member promote "$(id_of_first)"
}

restores_key() {
  etcd-syncer restore --force restored.db > restore.out 2>&1
  grep -qaF "$1" restored.db
}

# Fails unless a plain restore has a new write and the majority's data, and does not warn.
restores_the_majority() {
  local key=/written-$RANDOM
  at_member 2 put "$key" value
  eventually restores_key "$key"
  eventually restores_without_warning
  grep -qa balance=1000000 restored.db
  if grep -qa balance=0000000 restored.db; then return 1; fi
  etcd-syncer archive --json | python3 -c 'import json, sys; assert len(json.load(sys.stdin)["latest"]) == 1'
}

# A first base has a warning until another member has confirmed it.
restores_without_warning() {
  restores_key /account && ! grep WARNING restore.out
}

names_no_member() {
  etcd-syncer status > status.out && ! grep damaged status.out
}
