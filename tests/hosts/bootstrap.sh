#!/usr/bin/env bash
# Installs a minimal Debian with these packages into the cache, and prints its root directory.
# Callers work on a copy. DEBIAN_MIRROR replaces debootstrap's default mirror.
#
#   tests/hosts/bootstrap.sh SUITE PACKAGE,PACKAGE...
set -euo pipefail
# shellcheck source=../tools/cache.sh
source "$(dirname "$0")/../tools/cache.sh"

suite=${1:?usage: $0 SUITE PACKAGE,PACKAGE...}
packages=${2:?usage: $0 SUITE PACKAGE,PACKAGE...}
require root debootstrap

install_debian() {
  # In a namespace, so that an interruption leaves no mount in the cache.
  # All releases share the script "sid", and an older debootstrap lacks the names of the newer ones.
  unshare --mount debootstrap --variant=minbase --include="$packages" "$suite" "$prefix/root" \
    "${DEBIAN_MIRROR:-}" sid | sed '/^I: /d'
  rm "$prefix"/root/var/cache/apt/archives/*.deb
}

install_once debian "$suite-$(cksum <<< "$packages" | cut -d' ' -f1)" install_debian
echo "$prefix/root"
