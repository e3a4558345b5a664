#!/usr/bin/env bash
#
# Installs a development tool into the cache that also holds etcd, and prints its path.
#
#   tests/tools/tool.sh NAME
#
# The tool comes from conda-forge if micromamba is installed and conda-forge has it, and is compiled
# otherwise.
set -euo pipefail
# shellcheck source=cache.sh
source "$(dirname "$0")/cache.sh"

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

install_tool() {
  if $is_on_conda_forge && has_micromamba; then
    from_conda_forge "$tool=$version"
  elif [[ -n $go_package ]]; then
    from_go "$go_package@v$version"
  else
    # A tool runs for seconds, so full optimisation would not pay.
    CARGO_PROFILE_RELEASE_OPT_LEVEL=1 CARGO_PROFILE_RELEASE_LTO=off CARGO_PROFILE_RELEASE_CODEGEN_UNITS=16 \
      CARGO_PROFILE_DEV_DEBUG=false \
      "${CARGO:-cargo}" install --locked --root "$prefix" "${cargo_options[@]}" "$tool@$version"
  fi
}

install_once "$tool" "$version" install_tool
echo "$prefix/bin/$tool"
