# shellcheck shell=bash
# The cache of the programs that the tests need. The scripts that install a program source this file.

cache_root=${ETCD_SYNCER_TEST_CACHE:-${XDG_CACHE_HOME:-${HOME:?HOME is not set}/.cache}/etcd-syncer}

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
  has_micromamba || { echo "micromamba is needed to install $*" >&2; exit 1; }
  micromamba create --yes --quiet --prefix "$prefix" --override-channels --channel conda-forge "$@"
}

# Arguments: PACKAGE@VERSION. Builds the program into $prefix/bin.
from_go() {
  command -v go > /dev/null || { echo "micromamba or Go is needed to install $1" >&2; exit 1; }
  CGO_ENABLED=0 GOBIN="$prefix/bin" go install -trimpath -ldflags="-s -w" "$1"
}
