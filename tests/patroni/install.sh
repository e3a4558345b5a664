#!/usr/bin/env bash
#
# Installs Patroni from PyPI into the cache that also holds etcd, and prints the directory of its
# programs. Needs Python's venv module.
#
#   tests/patroni/install.sh [VERSION]
set -euo pipefail

version="${1:-4.1.5}"
cache="${ETCD_SYNCER_TEST_CACHE:-${XDG_CACHE_HOME:-${HOME:?HOME is not set}/.cache}/etcd-syncer}/patroni"
target="$cache/$version"

mkdir -p "$cache"
exec 9> "$cache/.lock"
flock 9
# A virtual environment cannot be renamed, so a file marks it as complete.
if [[ ! -e "$target/complete" ]]; then
  echo "install.sh: installing Patroni $version into $target" >&2
  python3 -m venv --clear "$target"
  "$target/bin/pip" install --quiet "patroni[etcd3]==$version" psycopg2-binary >&2
  touch "$target/complete"
fi
echo "$target/bin"
