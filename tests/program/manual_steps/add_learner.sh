# shellcheck shell=bash disable=SC2154 # shared.sh sets the variables.
# A learner that etcdctl adds for an empty standby, and a second voter that joins afterwards.

start_site paris
start_site berlin
at_site paris put /app/color blue

cat > etcd-syncer.yaml << END
sites:
  paris:
    endpoints: http://10.0.0.1:2379
  berlin:
    endpoints: http://10.1.0.1:2379
advertise-peer-url: http://10.1.0.9:2390
END
export ETCD_SYNCER_CONFIG=$PWD/etcd-syncer.yaml
page docs/start/learner.md
run_block "member add"
prints "^warning +quorum" etcd-syncer attach --to berlin --dry-run
prints "attach --to=berlin" etcd-syncer status
members=$(at_site paris member list)
etcd-syncer attach --to berlin --yes
start_syncer
wait_in_sync
test "$(at_site paris member list)" = "$members"
prints blue at_site berlin get /app/color

# The harness runs in the same shell, on a value that only just fits into a request.
head -c 1572800 /dev/zero | tr '\0' x | at_site paris put /large
at_site paris snapshot save backup.db
page docs/guides/rehearse.md
run_block "replay_into_scratch()"
run_section "A snapshot alone"

page docs/guides/replace-member.md
at_site paris member add paris2 --peer-urls http://10.0.0.2:2380
prints "member count is unequal" etcd --name paris2 --initial-cluster-state existing \
  --initial-cluster paris1=http://10.0.0.1:2380,paris2=http://10.0.0.2:2380 \
  --listen-peer-urls http://10.0.0.2:2380 --initial-advertise-peer-urls http://10.0.0.2:2380
# etcd gets the deadline with the request, so either side may report the timeout.
prints "deadline exceeded|request timed out" at_site paris put /app/size large --command-timeout 2s
run_section "Adding a voter while the learner is attached"
eventually at_site paris put /app/color red
eventually prints red at_site berlin get /app/color
