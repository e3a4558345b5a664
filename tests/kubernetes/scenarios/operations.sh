# shellcheck shell=bash
# Commands as Jobs and from another host, with passwords, in the host's network, and for streams
# that are stopped or crash-looping.

upgrade() { helm upgrade dr deploy/helm/etcd-syncer --values values.yaml "$@"; }
job() { deploy/helm/job.sh dr "$@"; }
learners() { ctl http - "$1" member list --write-out json | jq '[.members[] | select(.isLearner)] | length'; }

has_restarted() {
  (($(kubectl get pod "$1" --output 'jsonpath={.status.containerStatuses[0].restartCount}') > 0))
}

step "install three streams"
use_namespace sync
kubectl label namespace sync --overwrite pod-security.kubernetes.io/enforce=privileged
for number in 1 2 3; do
  start_etcd http "primary-$number" "10.0.0.$number"
  start_etcd http "standby-$number" "10.1.0.$number"
  ctl http - "10.0.0.$number" put /app/key "$number"
done
ctl http - 10.1.0.2 user add root:secret
ctl http - 10.1.0.2 auth enable
kubectl create secret generic login --from-literal word=secret
cat > values.yaml << 'END'
streams:
  host:
    hostNetwork: true
    ports: {peer: 2490, status: 2491}
    config:
      primary-peer-urls: http://10.0.0.1:2380
      primary-endpoints: http://10.0.0.1:2379
      standby-endpoints: http://10.1.0.1:2379
      replica-peer-urls: [http://10.9.0.11:2490, http://10.9.0.12:2490, http://10.9.0.13:2490]
  watch:
    passwords:
      standby: {secret: login, key: word}
    config:
      source: watch
      include-prefix: /app/
      primary-endpoints: http://10.0.0.2:2379
      standby-endpoints: http://10.1.0.2:2379
      standby-user: root
  single:
    instances: 1
    config:
      primary-peer-urls: http://10.0.0.3:2380
      primary-endpoints: http://10.0.0.3:2379
      standby-endpoints: http://10.1.0.3:2379
END
helm install dr deploy/helm/etcd-syncer --values values.yaml --set defaults.stopped=true

step "attach as Jobs"
job host attach --yes
job single attach --yes
upgrade --wait --timeout 180s
for stream in host watch single; do
  eventually 60 job "$stream" status --all-streams
  job "$stream" check
done
expect_no_restarts

step "a Job returns the command's exit code"
code=0
job single check --no-such-option || code=$?
expect "the exit code" 64 "$code"

step "switch over as a Job, and detach in a pod"
job host switch --yes
ctl http - 10.1.0.1 put /app/after x
kubectl exec dr-host-0 -- etcd-syncer detach --yes
expect learners 0 "$(learners 10.0.0.1)"

step "detach a crash-looping stream as a Job"
upgrade --set streams.single.config.lock-ttl=never
eventually 90 has_restarted dr-single-0
job single detach --yes
expect learners 0 "$(learners 10.0.0.3)"

step "promote a stopped stream as a Job"
upgrade --set streams.watch.stopped=true
eventually 60 no_instances etcd-syncer/stream=watch
signal_members KILL 10.0.0.2
job watch promote --yes
expect "the key" 2 "$(ctl http - 10.1.0.2 --user root:secret get /app/key --print-value-only)"

step "promote without an API server"
kubectl get configmap dr-single --output 'jsonpath={.data.etcd-syncer\.yaml}' > single.yaml
signal_members KILL 10.0.0.3
KUBECONFIG=/dev/null etcd-syncer promote --config single.yaml --yes
expect "the key" 3 "$(ctl http - 10.1.0.3 get /app/key --print-value-only)"
