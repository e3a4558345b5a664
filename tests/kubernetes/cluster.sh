#!/usr/bin/env bash
#
# Runs a Kubernetes cluster with real pods (containerd, runc, CoreDNS) on this machine. It has its
# own namespaces: no network link leads out, and no setting of the host changes.
#
#   tests/kubernetes/cluster.sh install         download the programs, and print their PATH
#   tests/kubernetes/cluster.sh up [NODES]      start the control plane and the nodes n1, n2, ...
#   tests/kubernetes/cluster.sh hosts [NODES]   start only the nodes, with systemd, for kubeadm
#   tests/kubernetes/cluster.sh in COMMAND...   run a command on the control plane's host
#   tests/kubernetes/cluster.sh on NODE COMMAND...   from within `in`, run a command on a node
#   tests/kubernetes/cluster.sh load ARCHIVE    import an image into every node
#   tests/kubernetes/cluster.sh down            stop everything, including what `in` started
#
# The control plane and DNS are at 10.9.0.1, node N is at 10.9.0.1N, and its pods are in
# 10.244.N.0/24. Logs are in $CLUSTER_DIR. There is no kube-proxy, so only headless Services work,
# and nothing enforces a NetworkPolicy.
#
# Needs root, cgroup v1, micromamba, apt-get, openssl and iproute2.
set -euo pipefail
# shellcheck source=../tools/cache.sh
source "$(dirname "$0")/../tools/cache.sh"

self=$(realpath "$0")
here=$(dirname "$self")
tools="$cache_root/node/env"
dir=${CLUSTER_DIR:-${TMPDIR:-/tmp}/etcd-syncer-cluster}
export CLUSTER_DIR=$dir KUBECACHEDIR=$dir/cache KUBECONFIG=$dir/kubeconfig

fail() {
  echo "cluster.sh: $*" >&2
  exit 1
}

wait_for() {
  local deadline=$((SECONDS + 180))
  until "$@" > /dev/null 2>&1; do
    ((SECONDS < deadline)) || fail "timed out on '$*'; see the logs in $dir"
    sleep 0.3
  done
}

# Debian's packages are unpacked into the cache, not installed.
install_node() {
  from_conda_forge coredns etcd prometheus
  from_debian "$prefix/deb" containerd runc containernetworking-plugins busybox-static
}

install_tools() {
  local control_plane chart_tools
  control_plane=$("$here/control-plane.sh")
  chart_tools=$("$here/tools.sh")
  # In a subshell, so that the cluster does not inherit the lock.
  (set -e; install_once node env install_node)
  echo "$control_plane:$chart_tools:$tools/bin:$tools/deb/usr/bin:$tools/deb/usr/sbin"
}

# This process's cgroup in each hierarchy. New cgroups go below these, so their limits still apply.
own_cgroups() {
  sed -nE 's|^[0-9]+:(name=)?([^:]+):|/sys/fs/cgroup/\2|p; s|^0::|/sys/fs/cgroup/unified|p' \
    /proc/self/cgroup
}

enter_cgroup() {
  local parent file
  for parent in $(own_cgroups); do
    mkdir -p "$parent/$1"
    for file in cpuset.cpus cpuset.mems; do
      [[ ! -f $parent/$file ]] || cat "$parent/$file" > "$parent/$1/$file"
    done
    echo $$ > "$parent/$1/cgroup.procs"
  done
}

load() {
  local socket
  for socket in "$dir"/n*/containerd.sock; do
    "$tools/deb/usr/bin/ctr" --address "$socket" -n k8s.io images import "$1" > /dev/null
  done
}

# Arguments: CONFIG NAME... Imports an image with that JSON, whose layer is a tar file on stdin.
load_layer() {
  local image digest
  image=$(mktemp -d -p "$dir")
  digest=$(tee "$image/layer.tar" | sha256sum | cut -c-64)
  cat > "$image/config.json" << END
{"architecture": "$(dpkg --print-architecture)", "os": "linux", "config": $1,
 "rootfs": {"type": "layers", "diff_ids": ["sha256:$digest"]}}
END
  jq -n '[{Config: "config.json", RepoTags: $ARGS.positional, Layers: ["layer.tar"]}]' --args "${@:2}" \
    > "$image/manifest.json"
  tar -C "$image" -cf "$image.tar" .
  load "$image.tar"
  rm -r "$image" "$image.tar"
}

# Arguments: NODES KIND, where KIND is `cluster` or `hosts`.
start() {
  local nodes=$1 node path cgroup
  ((EUID == 0)) || fail "root is needed"
  [[ -d /sys/fs/cgroup/memory ]] || fail "cgroup v1 is needed"
  [[ ! -e $dir ]] || fail "$dir exists; run '$0 down' first"
  path=$(install_tools)
  mkdir -m 700 "$dir"
  echo "$path" > "$dir/path"
  echo "$2" > "$dir/kind"
  cgroup=kube-$(cksum <<< "$dir" | cut -d' ' -f1)
  own_cgroups | sed "s|\$|/$cgroup|" > "$dir/cgroups"
  PATH=$path:$PATH setsid "$self" _isolate "$cgroup" "$nodes" < /dev/null > "$dir/cluster.log" 2>&1 &
  for node in $(seq "$nodes"); do
    wait_for test -S "$dir/n$node/containerd.sock"
  done
  # Every pod needs a sandbox container that only sleeps.
  tar -C "$tools/deb" -c bin/busybox |
    load_layer '{"Entrypoint": ["/bin/busybox", "sleep", "inf"], "User": "65535"}' sandbox:local
}

# kubeadm's images are made of the programs that the other cluster runs, which need only the loader.
hosts() {
  local programs etcd images loader
  start "$1" hosts
  programs=$("$here/control-plane.sh")
  etcd=$("$here/../tools/etcd/install.sh" 3.6 | cut -d' ' -f2-)
  mapfile -t images < <("$programs/kubeadm" config images list \
    --kubernetes-version "$("$programs/kubeadm" version --output short)")
  loader=$(ldd /bin/sh | grep -o '/[^ ]*/ld-[^ ]*')
  tar -c --dereference -C "$programs" kube-{apiserver,controller-manager,scheduler} -C "$etcd" etcd -C / "${loader#/}" |
    load_layer '{"Env": ["PATH=/"]}' "${images[@]}"
}

up() {
  local node
  start "$1" cluster
  for node in $(seq "$1"); do
    wait_for "$self" in kubectl wait --for=condition=Ready "node/n$node"
  done
  wait_for "$self" in kubectl get serviceaccount default
}

# The first process of the cluster's PID namespace. When it exits, the kernel kills all others.
init_process() {
  pgrep -P "$(cat "$dir/pid")"
}

down() {
  local init cgroup
  [[ -e $dir/pid ]] || return 0
  if grep -qs _control_plane "/proc/$(cat "$dir/pid")/cmdline" && init=$(init_process); then
    kill -9 "$init"
    wait_for test ! -e "/proc/$(cat "$dir/pid")/ns/mnt"
  fi
  while read -r cgroup; do
    [[ ! -d $cgroup ]] || wait_for find "$cgroup" -depth -type d -delete
  done < "$dir/cgroups"
  rm -rf "$dir"
}

start_network() {
  ip link set lo up
  ip link add br0 type bridge
  ip addr add 10.9.0.1/24 dev br0
  ip link set br0 up
  echo 1 > /proc/sys/net/ipv4/ip_forward
  echo nameserver 10.9.0.1 > resolv.conf
  mount --bind resolv.conf /etc/resolv.conf
}

start_api_server() {
  local token
  openssl genrsa -out sa.key 2048
  token=$(openssl rand -hex 16)
  echo "$token,admin,1,system:masters" > tokens
  cat > kubeconfig << END
apiVersion: v1
kind: Config
current-context: test
contexts: [{name: test, context: {cluster: test, user: admin}}]
users: [{name: admin, user: {token: "$token"}}]
clusters:
  - name: test
    cluster: {server: "https://10.9.0.1:6443", certificate-authority: $dir/certs/apiserver.crt}
END
  chmod 600 kubeconfig
  etcd --data-dir etcd --unsafe-no-fsync --listen-peer-urls http://127.0.0.1:12380 \
    --{listen,advertise}-client-urls=http://127.0.0.1:12379 > etcd.log 2>&1 &
  kube-apiserver --etcd-servers http://127.0.0.1:12379 --cert-dir certs --token-auth-file tokens \
    --{advertise,bind}-address=10.9.0.1 --service-cluster-ip-range 10.96.0.0/16 \
    --service-account-{key-file,signing-key-file}=sa.key --service-account-issuer https://test \
    --kubelet-preferred-address-types InternalIP > apiserver.log 2>&1 &
  wait_for kubectl get --raw /readyz
}

start_control_plane() {
  start_api_server
  kube-controller-manager --kubeconfig kubeconfig --leader-elect=false --secure-port 0 \
    --root-ca-file certs/apiserver.crt --service-account-private-key-file sa.key \
    --flex-volume-plugin-dir "$dir/flex" > controller.log 2>&1 &
  kube-scheduler --kubeconfig kubeconfig --leader-elect=false --secure-port 0 > scheduler.log 2>&1 &
  cat > Corefile << END
.:53 {
  bind 10.9.0.1
  kubernetes cluster.local in-addr.arpa {
    kubeconfig $KUBECONFIG test
  }
}
END
  coredns > dns.log 2>&1 &
}

control_plane() {
  local node
  cd "$dir"
  mount -t tmpfs none /run
  start_network
  [[ $(< kind) == hosts ]] || start_control_plane
  for node in $(seq "$1"); do
    ip netns add "n$node"
    ip link add "v$node" master br0 up type veth peer eth0 netns "n$node"
    ip route add "10.244.$node.0/24" via "10.9.0.1$node"
    "$self" _isolate_node "$node" > "n$node.log" 2>&1 &
  done
  wait
}

mount_node_file_systems() {
  local controller setting file
  mount --rbind lib /var/lib
  mount --bind log /var/log
  mount -t tmpfs none /run
  mount -t sysfs -o ro none /sys
  mount -t tmpfs none /sys/fs/cgroup
  sed -nE 's/^[0-9]+:([^:]+):.*/\1/p' /proc/self/cgroup | while read -r controller; do
    mkdir "/sys/fs/cgroup/${controller#name=}"
    mount -t cgroup -o "${controller/name=/none,name=}" cgroup "/sys/fs/cgroup/${controller#name=}"
  done
  # The kubelet would change these for the whole host, so it is shown the values that it expects.
  for setting in vm/overcommit_memory=1 vm/panic_on_oom=0 kernel/panic=10 kernel/panic_on_oops=1 \
    kernel/keys/root_maxkeys=1000000 kernel/keys/root_maxbytes=25000000; do
    file=$(mktemp -p /run)
    echo "${setting#*=}" > "$file"
    mount --bind "$file" "/proc/sys/${setting%=*}"
  done
  mount --make-rshared /
}

node() {
  local number=$1
  mkdir -p "$dir/n$number"/{lib,log,cni}
  cd "$dir/n$number"
  hostname "n$number"
  ip link set lo up
  ip addr add "10.9.0.1$number/24" dev eth0
  ip link set eth0 up
  ip route add default via 10.9.0.1
  [[ $(< ../kind) == cluster ]] || "$here/systemd-node.sh" isolate
  mount_node_file_systems
  cat > cni/pods.conflist << END
{"cniVersion": "1.0.0", "name": "pods", "plugins": [{"type": "bridge", "isDefaultGateway": true,
 "ipam": {"type": "host-local", "subnet": "10.244.$number.0/24"}}]}
END
  cat > containerd.toml << END
version = 2
disabled_plugins = ["io.containerd.internal.v1.opt", "io.containerd.snapshotter.v1.aufs"]
grpc.address = "$PWD/containerd.sock"
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "docker.io/library/sandbox:local"
restrict_oom_score_adj = true # Protection from the OOM killer would need CAP_SYS_RESOURCE.
cni = { bin_dir = "$tools/deb/usr/lib/cni", conf_dir = "$PWD/cni" }
END
  [[ $(< ../kind) == cluster ]] || exec "$here/systemd-node.sh" boot
  cat > kubelet.yaml << END
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
containerRuntimeEndpoint: unix://$PWD/containerd.sock
authentication: {anonymous: {enabled: true}, webhook: {enabled: false}}
authorization: {mode: AlwaysAllow}
clusterDNS: [10.9.0.1]
clusterDomain: cluster.local
evictionHard: {memory.available: 1Mi}
failSwapOn: false
imageGCHighThresholdPercent: 100
makeIPTablesUtilChains: false
oomScoreAdj: 1
protectKernelDefaults: true
volumePluginDir: $dir/flex
END
  containerd --config containerd.toml &
  wait_for test -S containerd.sock
  kubelet --config kubelet.yaml --kubeconfig "$KUBECONFIG" --node-ip "10.9.0.1$number" &
  wait
}

case ${1:-} in
  install) install_tools ;;
  up) up "${2:-1}" ;;
  hosts) hosts "${2:-1}" ;;
  in)
    init=$(init_process) || fail "the cluster is not running"
    # With --wd, relative paths would stay on the host's mount, and a rename could cross mounts.
    PATH=$(cat "$dir/path"):$PATH exec nsenter --all --target "$init" env --chdir="$PWD" "${@:2}"
    ;;
  on) exec nsenter --all --target "$(pgrep -P "$(cat "$dir/$2.pid")")" env --chdir="$dir/$2/home" "${@:3}" ;;
  load) load "$2" ;;
  down) down ;;
  # The script calls itself with these to enter new namespaces.
  _isolate)
    echo $$ > "$dir/pid"
    enter_cgroup "$2"
    exec unshare --net --mount --pid --uts --ipc --fork --mount-proc "$self" _control_plane "$3"
    ;;
  _control_plane) control_plane "$2" ;;
  _isolate_node)
    echo $$ > "$dir/n$2.pid"
    enter_cgroup "n$2"
    exec nsenter --net="/run/netns/n$2" \
      unshare --mount --pid --uts --ipc --cgroup --fork --mount-proc "$self" _node "$2"
    ;;
  _node) node "$2" ;;
  *) fail "usage: $0 install | up [NODES] | hosts [NODES] | in COMMAND... | on NODE COMMAND... | load ARCHIVE | down" ;;
esac
