#!/usr/bin/env bash
# Keeps the compiled dependencies of the tests in the cache, so that a fresh checkout compiles only
# the project's own crates. Cargo still checks that each one is up to date.
#
#   tests/tools/compiled-dependencies.sh restore | save
set -euo pipefail
cd "$(dirname "$0")/../.."
# shellcheck source=cache.sh
source tests/tools/cache.sh

name=compiled-dependencies
version=$(rustc --version | cat - Cargo.lock Cargo.toml | sha256sum | cut -c 1-16)

# Replaces any other version, because each takes about a gigabyte.
copy_to_cache() {
  rm -rf "${cache_root:?}/$name/"*
  mkdir -p "$prefix/debug"
  cp --archive target/CACHEDIR.TAG "$prefix"
  cp --archive target/debug/{.fingerprint,build,deps} "$prefix/debug"
  cargo clean --quiet --workspace --target-dir "$prefix"
}

case ${1:-} in
  restore)
    saved=$cache_root/$name/$version
    if [[ -e $saved/complete && ! -e target ]]; then cp --archive "$saved" target; fi
    ;;
  save) install_once "$name" "$version" copy_to_cache ;;
  *) echo "usage: $0 restore | save" >&2; exit 64 ;;
esac
