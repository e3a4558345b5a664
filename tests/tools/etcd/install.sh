#!/usr/bin/env bash
#
# Puts real etcd binaries for the tests into a cache directory outside the
# repository.
#
#   tests/tools/etcd/install.sh [VERSION...]
#
# VERSION is a minor version (3.6) or a full one (3.6.14). Without arguments: 3.4 3.5
# 3.6 3.7. `any` is the version that is quickest to get: one that is installed, else the
# distribution's, else a build of 3.6.
#
# For each version one line "<full version> <directory>" is printed on stdout; the
# directory contains etcd, etcdctl and, from 3.5 on, etcdutl. They are taken from the
# first of:
#
#   1. the directory named by ETCD_SYNCER_ETCD_<MAJOR>_<MINOR>,
#      such as ETCD_SYNCER_ETCD_3_6=/opt/etcd-3.6/bin (a mismatch is an error);
#   2. the directory of the etcd on PATH, if it is the version asked for;
#   3. the cache, ${ETCD_SYNCER_TEST_CACHE:-${XDG_CACHE_HOME:-~/.cache}/etcd-syncer}/etcd;
#   4. for 3.5 and later a build from the Go module proxy (needs go), for 3.4
#      the distribution's packages, if they have any patch of it (needs apt-get and dpkg).
#
# A version that cannot be installed is named on stderr; the others are still tried and
# the exit code is 1.

set -euo pipefail
# shellcheck source=../cache.sh
source "$(dirname "$0")/../cache.sh"

readonly DEFAULT_VERSIONS=(3.4 3.5 3.6 3.7)

cache="$cache_root/etcd"
scratch=""

log() {
  printf 'install.sh: %s\n' "$*" >&2
}

cleanup() {
  [[ -z "$scratch" ]] || rm -rf "$scratch"
}

# The patch version that is built for a minor version.
full_version() {
  case "$1" in
    3.5) echo 3.5.37 ;;
    3.6) echo 3.6.18 ;;
    3.7) echo 3.7.5 ;;
    3.[5-9].*) echo "$1" ;;
    *)
      log "etcd $1: no such version is known; ask for 3.4 to 3.7 or a full version such as 3.6.14"
      return 1
      ;;
  esac
}

# The version an etcd binary reports, or nothing.
reported_version() {
  "$1" --version 2>/dev/null | sed -n 's/^etcd Version: *//p' || true
}

# The tools besides etcd that a version has.
tools_of() {
  case "$1" in
    3.4.*) echo "etcdctl" ;;
    *) echo "etcdctl etcdutl" ;;
  esac
}

# Whether directory $2 contains every tool of version $1; names the first missing one.
has_tools() {
  local tool
  for tool in etcd $(tools_of "$1"); do
    if [[ ! -x "$2/$tool" ]]; then
      log "$2 has no $tool"
      return 1
    fi
  done
}

# Whether reported version $2 is what was asked for as $1: any patch version
# of a minor version, or exactly the full version.
matches() {
  [[ "$2" == "$1" || ("$1" =~ ^[0-9]+\.[0-9]+$ && "$2" == "$1".*) ]]
}

# Directory set by ETCD_SYNCER_ETCD_<MAJOR>_<MINOR>: prints the line, or returns 1
# when unset and 2 when it does not contain that minor version.
from_variable() {
  local wanted="$1" major minor name directory found
  IFS=. read -r major minor _ <<<"$wanted"
  name="ETCD_SYNCER_ETCD_${major}_${minor}"
  directory="${!name:-}"
  [[ -n "$directory" ]] || return 1
  found="$(reported_version "$directory/etcd")"
  if ! matches "$major.$minor" "$found"; then
    log "etcd $wanted: $name=$directory contains version '${found:-none}'"
    return 2
  fi
  # A test of one patch version gets that version from the other sources.
  matches "$wanted" "$found" || return 1
  has_tools "$found" "$directory" || return 2
  echo "$found $directory"
}

# Directory of the etcd on PATH, if it is the version asked for.
from_path() {
  local wanted="$1" binary found directory
  binary="$(command -v etcd)" || return 1
  found="$(reported_version "$binary")"
  matches "$wanted" "$found" || return 1
  directory="$(dirname "$binary")"
  has_tools "$found" "$directory" || return 1
  echo "$found $directory"
}

# Builds the binaries of version $1 into directory $2. A module of our own is
# needed since `go install module@version` refuses modules whose go.mod has
# replace directives, as those of etcd do. Of another patch version than the
# usual one only the server matters: the tools are those of the usual one.
build_with_go() {
  local version="$1" out="$2" module="$scratch/module" tool usual directory
  local -a tools=(server:etcd etcdctl:etcdctl etcdutl:etcdutl)
  require go || return 1
  usual="$(full_version "${version%.*}")" || return 1
  if [[ "$version" != "$usual" ]]; then
    directory="$(install_cached "$usual")" || return 1
    cp "${directory#* }"/etcd{ctl,utl} "$out/" || return 1
    tools=(server:etcd)
  fi
  log "etcd $version: building it with go, which takes a few minutes"
  mkdir -p "$module"
  (
    cd "$module"
    export CGO_ENABLED=0
    go mod init etcd-binaries 2>/dev/null || exit 1
    for tool in "${tools[@]}"; do
      go get "go.etcd.io/etcd/${tool%:*}/v3@v$version" >"$scratch/get.log" 2>&1 ||
        { cat "$scratch/get.log" >&2; exit 1; }
    done
    for tool in "${tools[@]}"; do
      go build -mod=mod -trimpath -ldflags="-s -w" \
        -o "$out/${tool#*:}" "go.etcd.io/etcd/${tool%:*}/v3" >&2 || exit 1
    done
  )
}

# Unpacks the distribution's etcd into directory $1.
unpack_debian() {
  from_debian "$scratch/root" etcd-server etcd-client && cp "$scratch"/root/usr/bin/etcd* "$1/"
}

# Makes the cache directory of full version $1, verified, in one rename. The
# version `packaged` is that of the distribution.
make_cached() {
  local version="$1" out found
  scratch="$(mktemp -d "$cache/.install.XXXXXX")" || return 1
  out="$scratch/out"
  mkdir "$out" || return 1
  log "etcd $version: installing into $cache/$version"
  case "$version" in
    packaged) unpack_debian "$out" || return 1 ;;
    *) build_with_go "$version" "$out" || return 1 ;;
  esac
  found="$(reported_version "$out/etcd")"
  if [[ "$version" != packaged && "$found" != "$version" ]]; then
    log "etcd $version: the binary got reports version '${found:-none}'"
    return 1
  fi
  has_tools "$found" "$out" || return 1
  # The first rename wins; a directory that exists is complete and verified.
  mv -T "$out" "$cache/$version" 2>/dev/null || [[ -x "$cache/$version/etcd" ]]
}

# One version under a lock, so that concurrent runs build it once.
install_cached() {
  local version="$1"
  if [[ ! -x "$cache/$version/etcd" ]]; then
    mkdir -p "$cache"
    (
      if command -v flock >/dev/null; then
        flock 9
      fi
      trap cleanup EXIT
      [[ -x "$cache/$version/etcd" ]] || make_cached "$version"
    ) 9>"$cache/.$version.lock" || return 1
  fi
  echo "$version $cache/$version"
}

# Prints the line for directory $1 if it contains a supported release.
from_directory() {
  local found
  found="$(reported_version "$1/etcd")"
  [[ "$found" == 3.[4-7].* ]] && has_tools "$found" "$1" && echo "$found $1"
}

# Prints the line for the distribution's etcd, if its version is supported.
from_distribution() {
  install_cached packaged >/dev/null && from_directory "$cache/packaged"
}

install_any() {
  local minor source status
  for source in from_variable from_path; do
    for minor in 3.7 3.6 3.5 3.4; do
      status=0
      "$source" "$minor" || status=$?
      ((status == 1)) || return "$status"
    done
  done
  for minor in 3.7 3.6 3.5; do
    ! from_directory "$cache/$(full_version "$minor")" || return 0
  done
  from_distribution || install 3.6
}

# etcd 3.4 is not published as a versioned Go module, so it cannot be built like the others.
install_3_4() {
  local line
  if line="$(from_distribution)" && matches "$1" "${line%% *}"; then
    echo "$line"
    return
  fi
  log "etcd $1: the distribution has no such package, or its download has failed; unpack a release from https://github.com/etcd-io/etcd/releases"
  return 1
}

install() {
  local wanted="$1" version status=0
  case "$wanted" in
    any) install_any; return ;;
    3.4 | 3.4.*) version=packaged ;;
    *) version="$(full_version "$wanted")" || return 1 ;;
  esac
  from_variable "$wanted" || status=$?
  ((status == 1)) || return "$status"
  if from_path "$wanted"; then
    return 0
  elif [[ "$version" == packaged ]]; then
    install_3_4 "$wanted"
  else
    install_cached "$version"
  fi
}

main() {
  local wanted failed=()
  if (($# == 0)); then
    set -- "${DEFAULT_VERSIONS[@]}"
  fi
  for wanted in "$@"; do
    install "$wanted" || failed+=("$wanted")
  done
  if ((${#failed[@]} > 0)); then
    log "cannot be installed: ${failed[*]}; ETCD_SYNCER_ETCD_<MAJOR>_<MINOR> can name a directory with the binaries"
    exit 1
  fi
}

main "$@"
