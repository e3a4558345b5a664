#!/usr/bin/env bash
# Prints the path of MinIO, the S3 server of the archive's tests. Unless MinIO is on PATH, it is
# installed into the cache that also holds etcd: from conda-forge if micromamba is installed, and
# with Go otherwise.
set -euo pipefail

if command -v minio; then
  exit
fi
cache="${ETCD_SYNCER_TEST_CACHE:-${XDG_CACHE_HOME:-${HOME:?HOME is not set}/.cache}/etcd-syncer}/minio"
mkdir -p "$cache"
exec 9> "$cache/.lock"
flock 9
if [[ ! -e "$cache/env/complete" ]]; then
  rm -rf "$cache/env"
  if command -v micromamba > /dev/null; then
    micromamba create --yes --quiet --prefix "$cache/env" --override-channels --channel conda-forge \
      minio-server >&2
  else
    echo "install.sh: building MinIO with Go, which takes a few minutes" >&2
    CGO_ENABLED=0 GOBIN="$cache/env/bin" go install -trimpath -ldflags="-s -w" \
      github.com/minio/minio@v0.0.0-20260212201848-7aac2a2c5b7c >&2
  fi
  touch "$cache/env/complete"
fi
echo "$cache/env/bin/minio"
