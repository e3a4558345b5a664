#!/usr/bin/env bash
#
# Turns a node of cluster.sh into a machine on which packages and kubeadm work as usual. It runs in
# the node's directory and namespaces.
#
#   isolate   gives the node its own copies of the directories that an installation changes
#   boot      starts systemd, with no other units than containerd and the kubelet
set -euo pipefail

# Arguments: DIRECTORY MOUNT-POINT
overlay() {
  local layers=$PWD/layers$1
  mkdir -p "$layers"/{upper,work} "$2"
  mount -t overlay overlay -o "lowerdir=$1,upperdir=$layers/upper,workdir=$layers/work" "$2"
}

isolate() {
  local directory
  for directory in /etc /usr /var/cache /var/tmp; do
    overlay "$directory" "$directory"
  done
  overlay /var/lib/dpkg lib/dpkg
  mkdir -p home lib/apt/lists/partial
  # The host's units would clean its /tmp, and change its kernel's settings.
  for directory in /etc/systemd/system /usr/lib/systemd/system{,-generators}; do
    mkdir -p "units$directory"
    mount --bind "units$directory" "$directory"
  done
  rm -f /etc/resolv.conf
  echo nameserver 10.9.0.1 > /etc/resolv.conf
  hostname > /etc/hostname
}

write_units() {
  local target
  cd /etc/systemd/system
  for target in sysinit basic shutdown network-online remote-fs; do
    printf '[Unit]\nDefaultDependencies=no\n' > "$target.target"
  done
  printf '[Unit]\nWants=containerd.service kubelet.service\nAllowIsolate=yes\n' > multi-user.target
  mkdir service.d
  printf '[Service]\nStandardOutput=append:/var/log/%%N.log\n' > service.d/log.conf
  cat > containerd.service << END
[Service]
ExecStart=/usr/local/bin/containerd --config $OLDPWD/containerd.toml
Delegate=yes
KillMode=process
END
  cat > kubelet.service << 'END'
[Service]
EnvironmentFile=-/var/lib/kubelet/kubeadm-flags.env
ExecStart=/usr/local/bin/kubelet --config=/var/lib/kubelet/config.yaml $KUBELET_KUBEADM_ARGS \
  --kubeconfig=/etc/kubernetes/kubelet.conf --bootstrap-kubeconfig=/etc/kubernetes/bootstrap-kubelet.conf
Restart=always
RestartSec=3
END
}

boot() {
  local program
  for program in containerd containerd-shim-runc-v2 ctr runc kubeadm kubectl kubelet; do
    ln -sf "$(command -v "$program")" /usr/local/bin
  done
  mkdir /run/containerd
  ln -s "$PWD/containerd.sock" /run/containerd/containerd.sock
  (write_units)
  # Only the settings of the node's own network stay writable.
  mount --bind /proc/sys/net /proc/sys/net
  mount --rbind /proc/sys /proc/sys
  mount -o remount,bind,ro /proc/sys
  touch console.log
  [[ ! -e /dev/console ]] || mount --bind console.log /dev/console
  exec env -i container=other /usr/lib/systemd/systemd --unit=multi-user.target
}

case ${1:-} in
  isolate | boot) "$1" ;;
  *) echo "usage: $0 isolate | boot" >&2; exit 64 ;;
esac
