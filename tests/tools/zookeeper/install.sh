#!/usr/bin/env bash
#
# Puts the jars of ZooKeeper servers, or of Dubbo, into the cache that also contains etcd, and prints
# the directory of each. Needs Maven.
#
#   tests/tools/zookeeper/install.sh [3.4.5|3.4|3.5|3.6|3.8|3.9|dubbo]...
#
# Without arguments: 3.4 and 3.9, which `make test-all` runs.
set -euo pipefail
# shellcheck source=../cache.sh
source "$(dirname "$0")/../cache.sh"

here=$(cd "$(dirname "$0")" && pwd)
cache="$cache_root/zookeeper"

install() {
  local pom="$here/pom.xml" release directory
  case "$1" in
    3.4.5) release=3.4.5 pom="$here/pom-3.4.5.xml" ;;
    3.4) release=3.4.14 ;;
    3.5) release=3.5.10 ;;
    3.6) release=3.6.4 ;;
    3.8) release=3.8.4 ;;
    3.9) release=3.9.3 ;;
    dubbo) release=2.7.23 pom="$here/dubbo/pom.xml" ;;
    *)
      echo "usage: $0 [3.4.5|3.4|3.5|3.6|3.8|3.9|dubbo]..." >&2
      exit 64
      ;;
  esac
  directory="$cache/$release-$(cksum < "$pom" | cut -d' ' -f1)"
  [[ -d "$directory" ]] || (
    flock 9
    [[ ! -d "$directory" ]] || exit 0
    echo "install.sh: installing $1 into $directory" >&2
    rm -rf "$directory.part"
    MAVEN_OPTS="-XX:TieredStopAtLevel=1 -XX:+UseSerialGC ${MAVEN_OPTS:-}" \
      mvn --batch-mode --quiet --strict-checksums --file "$pom" -Drelease="$release" \
      -DoutputDirectory="$directory.part" \
      org.apache.maven.plugins:maven-dependency-plugin:3.6.1:copy-dependencies >&2
    mv "$directory.part" "$directory"
  ) 9> "$cache/.lock"
  echo "$directory"
}

(($# > 0)) || set -- 3.4 3.9
require jdk mvn
mkdir -p "$cache"
for wanted in "$@"; do
  install "$wanted"
done
