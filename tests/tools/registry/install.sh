#!/usr/bin/env bash
# Prints the path of docker-registry, into which a test pushes the image. It is the one on PATH, or
# that of Debian's package, which is unpacked into the cache so that no service starts.
set -euo pipefail
# shellcheck source=../cache.sh
source "$(dirname "$0")/../cache.sh"

if command -v docker-registry; then
  exit
fi

install_registry() {
  from_debian "$prefix" docker-registry
}

install_once registry packaged install_registry
echo "$prefix/usr/bin/docker-registry"
