#!/usr/bin/env bash
#
# Installs Patroni from PyPI into the cache that also holds etcd, and prints the directory of its
# programs. Needs Python's venv module.
#
#   tests/tools/patroni/install.sh [VERSION]
set -euo pipefail
# shellcheck source=../cache.sh
source "$(dirname "$0")/../cache.sh"

version="${1:-4.1.5}"

install_patroni() {
  require venv
  python3 -m venv "$prefix"
  "$prefix/bin/pip" install --quiet "patroni[etcd3]==$version" psycopg2-binary
}

install_once patroni "$version" install_patroni
echo "$prefix/bin"
