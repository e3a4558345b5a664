#!/usr/bin/env bash
#
# Installs a development tool into the cache that also holds etcd, and prints its path.
#
#   tests/tool.sh NAME
#
# The tool comes from conda-forge if micromamba is installed and conda-forge has it, and is compiled
# otherwise.
set -euo pipefail

tool=${1:?usage: $0 NAME}
is_on_conda_forge=true go_package='' cargo_options=()
case $tool in
  actionlint) version=1.7.12 go_package=github.com/rhysd/actionlint/cmd/actionlint ;;
  cargo-about) version=0.9.3 is_on_conda_forge=false cargo_options=(--features cli) ;;
  cargo-cyclonedx) version=0.5.10 is_on_conda_forge=false cargo_options=(--debug) ;;
  cargo-deny) version=0.19.0 ;;
  cargo-nextest) version=0.9.132 ;;
  *) echo "tool.sh: unknown tool $tool" >&2; exit 64 ;;
esac
cache="${ETCD_SYNCER_TEST_CACHE:-${XDG_CACHE_HOME:-${HOME:?HOME is not set}/.cache}/etcd-syncer}/$tool"
prefix="$cache/$version"

mkdir -p "$cache"
exec 9> "$cache/.lock"
flock 9
# A conda environment cannot be renamed, so a file marks it as complete.
if [[ ! -e "$prefix/complete" ]]; then
  echo "tool.sh: installing $tool into $prefix" >&2
  rm -rf "$prefix"
  if $is_on_conda_forge && command -v micromamba > /dev/null; then
    micromamba create --yes --quiet --prefix "$prefix" --override-channels --channel conda-forge \
      "$tool=$version" >&2
  elif [[ -n $go_package ]]; then
    CGO_ENABLED=0 GOBIN="$prefix/bin" go install -trimpath "$go_package@v$version" >&2
  else
    # A tool runs for seconds, so full optimisation would not pay.
    CARGO_PROFILE_RELEASE_OPT_LEVEL=1 CARGO_PROFILE_RELEASE_LTO=off CARGO_PROFILE_RELEASE_CODEGEN_UNITS=16 \
      CARGO_PROFILE_DEV_DEBUG=false \
      "${CARGO:-cargo}" install --locked --root "$prefix" "${cargo_options[@]}" "$tool@$version" >&2
  fi
  touch "$prefix/complete"
fi
echo "$prefix/bin/$tool"
