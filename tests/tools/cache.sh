# shellcheck shell=bash
# The cache of the programs that the tests need. The scripts that install a program source this file.

cache_root=${ETCD_SYNCER_TEST_CACHE:-${XDG_CACHE_HOME:-${HOME:?HOME is not set}/.cache}/etcd-syncer}
prerequisites=$(realpath "$(dirname "${BASH_SOURCE[0]}")/prerequisites.sh")

# Arguments: NAME... Fails with the remedy unless the machine has these prerequisites.
require() {
  "$prerequisites" "$@"
}

# Arguments: NAME VERSION INSTALLER. Sets $prefix to the directory of that version in the cache, and
# calls the function INSTALLER unless an earlier call has completed that directory.
install_once() {
  prefix=$cache_root/$1/$2
  mkdir -p "$cache_root/$1"
  exec 9> "$cache_root/$1/.lock"
  flock 9
  # A conda or Python environment cannot be renamed, so a file marks it as complete.
  [[ ! -e $prefix/complete ]] || return 0
  echo "installing $1 into $prefix" >&2
  rm -rf "$prefix"
  "$3" >&2
  touch "$prefix/complete"
}

has_micromamba() {
  command -v micromamba > /dev/null
}

# Arguments: PACKAGE... Installs the packages into $prefix.
from_conda_forge() {
  require micromamba
  micromamba create --yes --quiet --prefix "$prefix" --override-channels --channel conda-forge "$@"
}

# Arguments: PACKAGE@VERSION. Builds the program into $prefix/bin.
from_go() {
  require go
  CGO_ENABLED=0 GOBIN="$prefix/bin" go install -trimpath -ldflags="-s -w" "$1"
}

# Arguments: DIRECTORY PACKAGE... Unpacks the distribution's packages into the directory, without
# root. Each step is checked, because `set -e` has no effect in a caller's condition.
from_debian() (
  directory=$(realpath -m "$1")
  shift
  hash apt-get dpkg 2> /dev/null || { echo "cannot download $* without apt-get and dpkg" >&2; exit 1; }
  downloads=$(mktemp -d) || exit
  trap 'rm -rf "$downloads"' EXIT
  cd "$downloads" && mkdir -p "$directory" lists/partial || exit
  # The system's package lists may be missing or outdated, and only root can update them.
  with_own_lists=(apt-get -o "Dir::State::lists=$downloads/lists" -o "Dir::Cache=$downloads")
  { apt-get download "$@" || { "${with_own_lists[@]}" update; "${with_own_lists[@]}" download "$@"; }; } > log 2>&1 ||
    { cat log >&2; exit 1; }
  for package in ./*.deb; do
    dpkg -x "$package" "$directory" || exit
  done
)
