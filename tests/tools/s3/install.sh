#!/usr/bin/env bash
# Prints the path of MinIO, the S3 server of the archive's tests. Unless MinIO is on PATH, it is
# installed into the cache that also holds etcd: from conda-forge if micromamba is installed, and
# with Go otherwise.
set -euo pipefail
# shellcheck source=../cache.sh
source "$(dirname "$0")/../cache.sh"

if command -v minio; then
  exit
fi

install_minio() {
  if has_micromamba; then
    from_conda_forge minio-server
  else
    echo "building MinIO with Go, which takes a few minutes"
    from_go github.com/minio/minio@v0.0.0-20260212201848-7aac2a2c5b7c
  fi
}

install_once minio env install_minio
echo "$prefix/bin/minio"
