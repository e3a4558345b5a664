#!/usr/bin/env bash
#
# Builds the image that deploy/Dockerfile describes, without a container runtime, and prints the
# path of the archive. The archive is an OCI image layout that `docker load` accepts too. The same
# files and CA roots (see ca-roots.sh) always yield the same bytes.
#
#   deploy/image.sh BINARY NOTICES [ARCHIVE]
#
# BINARY is a static build, and NOTICES the file from notices.sh. ARCHIVE defaults to
# target/image/etcd-syncer-ARCHITECTURE.tar.
# $IMAGE is the image's full name, and $SOURCE_DATE_EPOCH its creation time.
set -euo pipefail
umask 022

fail() {
  echo "image.sh: $*" >&2
  exit 1
}

usage="usage: deploy/image.sh BINARY NOTICES [ARCHIVE]"
binary=${1:?$usage}
notices=${2:?$usage}
deploy=$(dirname "$(realpath "$0")")
version=$(sed -n 's/^version = "\(.*\)"$/\1/p' "$deploy/../Cargo.toml" | head -n 1)
image=${IMAGE:-docker.io/library/etcd-syncer:$version}
epoch=${SOURCE_DATE_EPOCH:-0}
[[ $image =~ ^[a-z0-9.:-]+/[a-z0-9._/-]+:[A-Za-z0-9._-]+$ ]] ||
  fail "IMAGE is '$image'; hint: use the form REGISTRY/NAME:TAG"

# The ELF header has a magic number at offset 0 and the machine type at offset 18.
[[ -f $binary ]] || fail "$binary does not exist"
case $(od -An -tx1 -N20 "$binary" | tr -d ' \n') in
  7f454c46*3e00) architecture=amd64 ;;
  7f454c46*b700) architecture=arm64 ;;
  *) fail "$binary is not a Linux binary for amd64 or arm64" ;;
esac
# A dynamically linked binary names its loader right after the header.
if grep -qa '/ld-\(linux\|musl\)' <(head -c 4096 "$binary"); then
  fail "$binary is dynamically linked; hint: build it with 'make dist'"
fi
archive=${3:-$(dirname "$deploy")/target/image/etcd-syncer-$architecture.tar}

work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
mkdir -p "$work/root" "$work/image/blobs/sha256"
"$deploy/ca-roots.sh" "$work/ca-roots"
tar=(tar --format=ustar --sort=name --mtime="@$epoch" --numeric-owner)

declare -A in_layer

# Arguments: OWNER:GROUP PATH. Appends the path to the layer, after its parents, which root owns.
add_to_layer() {
  local path=${2#/}
  [[ -z ${in_layer[$path]:-} ]] || return 0
  in_layer[$path]=1
  [[ $path != */* ]] || add_to_layer 0:0 "${path%/*}"
  "${tar[@]}" --owner="${1%:*}" --group="${1#*:}" --mode=u=rwX,go=rX,a-s --no-recursion \
    -C "$work/root" -rf "$work/layer.tar" "$path"
}

# Arguments: those of a COPY instruction.
copy() {
  local owner=0:0
  if [[ $1 == --chown=* ]]; then
    owner=${1#*=}
    shift
  fi
  case $1 in
    target/dist/etcd-syncer-linux-*) install -D "$binary" "$work/root$2" ;;
    target/dist/ca-roots/*) install -D -m 644 "$work/${1#target/dist/}" "$work/root$2" ;;
    target/dist/etcd-syncer-third-party-notices.txt) install -D -m 644 "$notices" "$work/root$2" ;;
    LICENSE) install -D -m 644 "$deploy/../LICENSE" "$work/root$2" ;;
    target/dist/data) mkdir -p "$work/root$2" ;;
    *) fail "the Dockerfile copies $1, which this script does not support" ;;
  esac
  add_to_layer "$owner" "$2"
}

# Arguments: FORMAT WORD... Formats each word, with commas in between.
list() {
  local text
  # shellcheck disable=SC2059
  printf -v text "$1," "${@:2}"
  echo "${text%,}"
}

config=()
# Without -r, `read` joins continuation lines.
# shellcheck disable=SC2162
while read instruction rest; do
  read -ra words <<< "$rest"
  case $instruction in
    '' | '#'* | ARG) ;;
    FROM) [[ $rest == scratch ]] || fail "the Dockerfile must start from scratch" ;;
    COPY) copy "${words[@]}" ;;
    USER) config+=("\"User\":\"$rest\"") ;;
    ENV) config+=("\"Env\":[$(list '"%s"' "${words[@]}")]") ;;
    VOLUME) config+=("\"Volumes\":{$(list '"%s":{}' "${words[@]}")}") ;;
    EXPOSE) config+=("\"ExposedPorts\":{$(list '"%s/tcp":{}' "${words[@]}")}") ;;
    ENTRYPOINT) config+=("\"Entrypoint\":$rest") ;;
    CMD) config+=("\"Cmd\":$rest") ;;
    *) fail "the Dockerfile uses $instruction, which this script does not support" ;;
  esac
done < "$deploy/Dockerfile"

digest() {
  sha256sum < "$work/$1" | cut -c-64
}

# Arguments: FILE TYPE. Stores the file as a blob, and prints the fields of its descriptor.
blob() {
  cp "$work/$1" "$work/image/blobs/sha256/$(digest "$1")"
  printf '"mediaType":"application/vnd.oci.image.%s","digest":"sha256:%s","size":%d' \
    "$2" "$(digest "$1")" "$(wc -c < "$work/$1")"
}

platform="\"architecture\":\"$architecture\",\"os\":\"linux\""
cat > "$work/config" << END
{"created":"$(date -u -d "@$epoch" +%FT%TZ)",$platform,"config":{$(list %s "${config[@]}")},
"rootfs":{"type":"layers","diff_ids":["sha256:$(digest layer.tar)"]}}
END
cat > "$work/manifest" << END
{"schemaVersion":2,"mediaType":"application/vnd.oci.image.manifest.v1+json",
"config":{$(blob config config.v1+json)},"layers":[{$(blob layer.tar layer.v1.tar)}]}
END
cat > "$work/image/index.json" << END
{"schemaVersion":2,"mediaType":"application/vnd.oci.image.index.v1+json",
"manifests":[{$(blob manifest manifest.v1+json),"platform":{$platform},
"annotations":{"io.containerd.image.name":"$image","org.opencontainers.image.ref.name":"${image##*:}"}}]}
END
echo '{"imageLayoutVersion":"1.0.0"}' > "$work/image/oci-layout"
# Docker's own format, for versions that do not read index.json.
cat > "$work/image/manifest.json" << END
[{"Config":"blobs/sha256/$(digest config)","RepoTags":["$image"],
"Layers":["blobs/sha256/$(digest layer.tar)"]}]
END

mkdir -p "$(dirname "$archive")"
"${tar[@]}" --owner=0 --group=0 --mode=u=rwX,go=rX -C "$work/image" -cf "$archive" \
  blobs index.json manifest.json oci-layout
echo "$archive"
