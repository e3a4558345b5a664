#!/usr/bin/env bash
# Checks what the machine must provide, and reports everything that is missing in one message.
#
#   tests/tools/prerequisites.sh [--install] NAME...
#
# With --install, root first gets the missing packages through apt-get. setup.sh lists the names
# for each target of the Makefile, and a test or an installer checks the names that it needs itself.
#
# The functions are called through the array `probe`.
# shellcheck disable=SC2317
set -euo pipefail
cd "$(dirname "$0")/../.."
# Where Debian installs haproxy and debootstrap.
PATH=$PATH:/usr/sbin:/sbin

rust_version=$(sed -n 's/^rust-version = "\(.*\)"$/\1/p' Cargo.toml)
go_version=$(sed -n 's/^go //p' tests/soak/clients/go.mod)

# Arguments: MINIMUM COMMAND... Compares the first version number that the command prints.
has_version() {
  [[ $("${@:2}") =~ [0-9]+(\.[0-9]+)+ ]] &&
    printf '%s\n' "$1" "${BASH_REMATCH[0]}" | sort --version-sort --check=quiet
}

has_programs() {
  hash "$@"
}

# In a module, Go 1.21 and later may fetch the toolchain that the module needs.
has_go() {
  has_version "$go_version" go -C tests/soak/clients version
}

has_go_or_micromamba() {
  has_programs micromamba || has_go
}

# The crate etcd-client imports this file, which distributions package apart from protoc.
has_protoc() {
  has_version 3.12 "${PROTOC:-protoc}" --version &&
    "${PROTOC:-protoc}" ${PROTOC_INCLUDE:+"-I$PROTOC_INCLUDE"} -o /dev/null google/protobuf/descriptor.proto
}

has_node() {
  has_programs npm && has_version 20.9 node --version
}

# With Go, the installer can always build etcd 3.5 or later. Without it, an attempt takes seconds.
has_etcd() {
  { [[ $1 != 3.4* ]] && has_go; } || tests/tools/etcd/install.sh "$1"
}

# Sets `title`, `probe`, and either Debian's `package` or another `remedy`.
describe() {
  local etcd_remedy="unpack a release from https://github.com/etcd-io/etcd/releases, and"
  local conda="or run: micromamba install --channel conda-forge"
  title=$1 probe=(has_programs "$1") package='' remedy=''
  case $1 in
    age | bindfs | curl | debootstrap | git | haproxy | jq | lz4 | openssl | pyflakes3 | python3) package=$1 ;;
    faketime | shellcheck | skopeo | socat) package=$1 ;;
    aws) package=awscli ;;
    dpkg-deb) package=dpkg ;;
    flock) package=util-linux ;;
    ip) package=iproute2 ;;
    mvn) package=maven ;;
    pgrep) package=procps ;;
    script) package=bsdutils ;;
    systemd-nspawn) package=systemd-container ;;
    cc) title="a C compiler" probe=(cc -fsyntax-only -include stdio.h -x c /dev/null) package="gcc libc6-dev" ;;
    protoc) title="protoc 3.12 or later, with its standard .proto files" probe=(has_protoc) package="protobuf-compiler libprotobuf-dev" ;;
    jdk) title="a JDK, 11 or later" probe=(has_version 11 javac -version) package=default-jdk-headless ;;
    ca-roots) title="Mozilla's CA roots" probe=(test -d "${CA_PACKAGE_DIR:-}/usr/share/ca-certificates/mozilla") package=ca-certificates ;;
    postgres) title=PostgreSQL probe=(has_programs pg_ctlcluster) package=postgresql ;;
    venv) title="Python's module venv" probe=(python3 -c 'import ensurepip') package=python3-venv ;;
    chromium) probe=(command -v "${CHROMIUM:-chromium}") package=chromium ;;
    prometheus) title="prometheus and promtool" probe=(tests/tools/monitoring/install.sh) remedy="put both into PATH" ;;
    registry) title="docker-registry" probe=(tests/tools/registry/install.sh) remedy="put it into PATH" ;;
    rust)
      title="Rust $rust_version or later" probe=(has_version "$rust_version" "${CARGO:-cargo}" --version)
      remedy="get rustup from https://rustup.rs, and run: rustup update stable"
      ;;
    rustfmt | clippy) probe=("${CARGO:-cargo}" "${1#rust}" --version) remedy="rustup component add $1" ;;
    glibc)
      # Earlier versions load even the services `files` and `dns` from the host; see src/name_service.rs.
      title="glibc 2.34 or later" probe=(has_version 2.34 getconf GNU_LIBC_VERSION)
      remedy="build on Debian 12, Ubuntu 22.04 or later"
      ;;
    go) title="Go $go_version or later" probe=(has_go) remedy="see https://go.dev/doc/install, $conda go" ;;
    go-or-micromamba)
      title="Go $go_version or later, or micromamba" probe=(has_go_or_micromamba) remedy="see https://go.dev/doc/install"
      ;;
    node) title="Node.js 20.9 or later, with npm" probe=(has_node) remedy="see https://nodejs.org, $conda nodejs" ;;
    micromamba) remedy="see https://mamba.readthedocs.io" ;;
    etcd-any)
      title="etcd 3.4 to 3.7, with its tools" probe=(has_etcd any) remedy="$etcd_remedy add its directory to PATH"
      ;;
    etcd-3.[4-7] | etcd-3.[4-7].*)
      title="etcd ${1#etcd-}" probe=(has_etcd "${1#etcd-}")
      remedy="$etcd_remedy run: export ETCD_SYNCER_ETCD_3_${1:7:1}=DIRECTORY"
      ;;
    root)
      title="root, for network and mount namespaces" probe=(unshare --net --mount true)
      remedy="run this as root, and in a container with --privileged"
      ;;
    *) echo "prerequisites.sh: unknown name $1" >&2; exit 64 ;;
  esac
}

# Sets `missing` to a line for each missing prerequisite, and `packages` to those of Debian.
check() {
  local name words
  missing=() packages=()
  for name in "$@"; do
    describe "$name"
    if ! "${probe[@]}" > /dev/null 2>&1; then
      missing+=("$title${remedy:+: $remedy}")
      read -ra words <<< "$package"
      packages+=("${words[@]}")
    fi
  done
}

may_install=false
if [[ ${1:-} == --install ]]; then
  shift
  ((EUID != 0)) || ! command -v apt-get > /dev/null || may_install=true
fi
check "$@"
if $may_install && ((${#packages[@]} > 0)); then
  echo "installing ${packages[*]}" >&2
  apt-get update -qq
  DEBIAN_FRONTEND=noninteractive apt-get install -y -qq --no-install-recommends "${packages[@]}" > /dev/null
  check "$@"
fi
((${#missing[@]} > 0)) || exit 0
{
  echo "These prerequisites are missing:"
  printf '  - %s\n' "${missing[@]}"
  ((${#packages[@]} == 0)) || echo "On Debian or Ubuntu, run: sudo apt-get install ${packages[*]}"
} >&2
exit 1
