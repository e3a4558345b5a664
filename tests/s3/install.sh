#!/usr/bin/env bash
# Prints the path of MinIO, the S3 server of the archive's tests. It is the one on PATH, or
# conda-forge's, which is installed into the cache that also holds etcd.
set -euo pipefail

if command -v minio; then
  exit
fi
cache="${ETCD_SYNCER_TEST_CACHE:-${XDG_CACHE_HOME:-${HOME:?HOME is not set}/.cache}/etcd-syncer}/minio"
mkdir -p "$cache"
exec 9> "$cache/.lock"
flock 9
if [[ ! -e "$cache/env/complete" ]]; then
  if ! command -v micromamba > /dev/null; then
    echo "MinIO is missing: put minio or micromamba on PATH" >&2
    exit 1
  fi
  rm -rf "$cache/env"
  micromamba create --yes --quiet --prefix "$cache/env" --override-channels --channel conda-forge \
    minio-server >&2
  touch "$cache/env/complete"
fi
echo "$cache/env/bin/minio"
