# shellcheck shell=bash disable=SC2154 # shared.sh and migration_hosts.sh set the variables.
# Follows docs/start/migrate.md, while an application has a watch and holds a lock.

# shellcheck source=/dev/null
. "$REPOSITORY/tests/program/manual_steps/migration_hosts.sh"

lock_key() {
  application get --prefix lock/ --write-out fields | grep -E '^"(Key|Lease|CreateRevision)"'
}

revision=$(application get greeting --write-out json | jq .header.revision)
etcdctl "${as_application[@]}" watch greeting --rev "$revision" > watched &
etcdctl "${as_application[@]}" lock lock --ttl 30 > /dev/null &
holder=$!
eventually lock_key
held=$(lock_key)

page docs/start/migrate.md
run_section "1. Give etcd-syncer a login"
run_section "2. Describe both clusters"
start_berlin
run_section "4. Replicate"
application put greeting before
run_section "5. Move the clients" fails
prints clients-left-behind etcd-syncer remove --yes
route_to 10.1.0.1
etcd-syncer switch --to berlin --yes
run_section "6. Remove etcd-syncer"
stop_syncer
repeated=$(etcd-syncer remove)
grep "Nothing was changed" <<< "$repeated"
prints "corrupt cluster" admin 10.0.0.1 --cert app.crt --key members/app.key put greeting late
test "$(as_root 10.0.0.1 member list | wc -l)" = 3
kill -9 "${pids[paris1]}" "${pids[paris2]}" "${pids[paris3]}"

application put greeting after
eventually grep after watched
test "$(grep -vx -e PUT -e greeting watched | xargs)" = "hello before after"
kill -0 "$holder"
test "$(lock_key)" = "$held"

records=$(as_root 10.1.0.1 get --prefix --keys-only -- -etcd-syncer)
test -z "$records"
test "$(as_root 10.1.0.1 user list | xargs)" = "app root"
test "$(as_root 10.1.0.1 member list | wc -l)" = 3
# The page promises nine commands.
test "$(cat .steps/[0-9]*.sh | grep -cE '^(openssl|etcdctl|cat|etcd-syncer) ')" = 9
