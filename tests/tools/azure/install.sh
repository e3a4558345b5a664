#!/usr/bin/env bash
# Prints the path of Azurite, Microsoft's emulator of Azure Blob Storage. It is installed from npm
# into the cache that also holds etcd. Later versions need Node.js 22.
set -euo pipefail
# shellcheck source=../cache.sh
source "$(dirname "$0")/../cache.sh"

require node
here=$(cd "$(dirname "$0")" && pwd)
cache="$cache_root/azurite"
mkdir -p "$cache"
exec 9> "$cache/.lock"
flock 9
if ! cmp --silent "$here/package-lock.json" "$cache/installed-lock.json"; then
  cp "$here/package.json" "$here/package-lock.json" "$cache"
  npm ci --prefix "$cache" --ignore-scripts --no-audit --no-fund --loglevel error >&2
  cp "$here/package-lock.json" "$cache/installed-lock.json"
fi
echo "$cache/node_modules/.bin/azurite-blob"
