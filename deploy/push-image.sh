#!/usr/bin/env bash
# Pushes the images of all architectures under the one name that a packaged chart pulls. Log in
# with `skopeo login` first.
#
#   deploy/push-image.sh CHART ARCHIVE...
set -euo pipefail

if (($# < 2)); then
  echo "usage: $0 CHART ARCHIVE..." >&2
  exit 64
fi
values=$(tar -xOf "$1" etcd-syncer/values.yaml)
repository=$(sed -n 's/^ *repository: //p' <<< "$values")
tag=$(sed -n 's/^ *tag: //p' <<< "$values")
if [[ $repository != */* ]]; then
  echo "push-image.sh: $1 names no registry; hint: build the release with IMAGE_REPOSITORY=REGISTRY/NAME" >&2
  exit 1
fi

# One OCI layout with the blobs of all archives, whose only entry is an index of their manifests.
layout=$(mktemp -d)
trap 'rm -rf "$layout"' EXIT
for archive in "${@:2}"; do
  tar -xf "$archive" -C "$layout" blobs oci-layout
  tar -xOf "$archive" index.json
done | jq --slurp '.[0] + {manifests: map(.manifests[] | del(.annotations))}' > "$layout/platforms"
digest=$(sha256sum < "$layout/platforms" | cut -c-64)
jq --arg digest "sha256:$digest" --argjson size "$(wc -c < "$layout/platforms")" \
  '.manifests = [{mediaType, digest: $digest, size: $size}]' "$layout/platforms" > "$layout/index.json"
mv "$layout/platforms" "$layout/blobs/sha256/$digest"
skopeo copy --all "oci:$layout" "docker://$repository:$tag"
