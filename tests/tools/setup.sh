#!/usr/bin/env bash
# Prepares the machine for targets of the Makefile. It first checks the prerequisites of all these
# targets together, and then installs their other tools into the cache.
#
#   tests/tools/setup.sh [TARGET...]
#
# The default, `setup`, provides the tools of all tests.
set -euo pipefail
cd "$(dirname "$0")/../.."

# Names for prerequisites.sh, and functions of this script.
prerequisites=() installers=()

need() {
  local name
  for name in "$@"; do
    [[ " ${prerequisites[*]} " == *" $name "* ]] || prerequisites+=("$name")
  done
}

install_later() {
  [[ " ${installers[*]} " == *" $1 "* ]] || installers+=("$1")
}

install_linters() {
  [[ tests/lint/node_modules -nt tests/lint/package-lock.json ]] || npm ci --prefix tests/lint --no-audit --no-fund
}

install_servers() {
  # 3.6.17 is the last 3.6 whose members read a peer's stream without a timeout.
  # 3.5.21 lacks the permission check that 3.4.44 and 3.5.30 have added.
  tests/tools/etcd/install.sh 3.4 3.5 3.6 3.7 3.6.17 3.5.21
  tests/tools/zookeeper/install.sh
  tests/tools/s3/install.sh
  tests/tools/azure/install.sh
  tests/kubernetes/control-plane.sh
}

install_chart_tools() {
  tests/kubernetes/tools.sh
}

install_cluster() {
  tests/kubernetes/cluster.sh install
}

install_applications() {
  tests/tools/patroni/install.sh
}

# Collects what the targets need.
plan() {
  local target
  for target in "$@"; do
    case $target in
      help) ;;
      build) need rust cc protoc ;;
      static-binary) plan build; need git glibc ;;
      binary) if [[ -n ${BINARY:-} ]]; then plan build; else plan static-binary; fi ;;
      notices | target/notices.txt) plan binary; need flock jq ;;
      dist) plan static-binary notices ;;
      image) plan notices; need ca-roots ;;
      release) plan dist image chart; need dpkg-deb ;;
      publish) need jq skopeo ;;
      fast) plan build; need flock ;;
      demo) plan build; need flock "etcd-${ETCD:-any}" ;;
      test) if [[ -n ${ONLY:-} ]]; then plan test-all; else plan demo; need script; fi ;;
      setup | all)
        plan build chart monitoring
        need age aws bindfs curl dpkg-deb etcd-3.4 faketime go haproxy ip jdk jq lz4 micromamba mvn node openssl python3 registry script skopeo socat
        install_later install_servers
        ;;
      # Few tests need root, and each of them checks that itself.
      test-all | test-rest) plan setup; [[ -n ${ONLY:-} ]] || need root ;;
      lint)
        plan build
        need clippy flock git go jdk mvn node pyflakes3 rustfmt shellcheck
        install_later install_linters
        ;;
      check) plan lint test-all ;;
      gate) plan check release; need debootstrap systemd-nspawn ;;
      chart) need ca-roots flock go-or-micromamba jq; install_later install_chart_tools ;;
      monitoring) need flock prometheus ;;
      page) need chromium node ;;
      bench) plan setup binary ;;
      soak)
        plan bench
        need pgrep postgres root venv
        install_later install_applications
        ;;
      cluster) need ip jq micromamba openssl pgrep root; install_later install_cluster ;;
      soak-kubernetes) plan setup image cluster ;;
      *) echo "setup.sh: unknown target $target; see 'make help'" >&2; exit 64 ;;
    esac
  done
}

plan "${@:-setup}"
echo "Checking the prerequisites of: ${*:-setup}" >&2
tests/tools/prerequisites.sh --install "${prerequisites[@]}"
for installer in "${installers[@]}"; do
  "$installer" > /dev/null
done
