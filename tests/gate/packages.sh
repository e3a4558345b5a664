#!/usr/bin/env bash
#
# Checks the files of `make release`, and runs both tutorials with the Debian package's binary.
#
#   tests/gate/packages.sh amd64|arm64
set -euo pipefail
cd "$(dirname "$0")/../.."

fail() {
  echo "packages.sh: $*" >&2
  exit 1
}

architecture=${1:?usage: $0 amd64|arm64}
dist=$PWD/target/dist
binary=$dist/etcd-syncer-linux-$architecture
notices=$dist/etcd-syncer-third-party-notices.txt
version=$("$binary" version | awk 'NR == 1 { print $2 }')
name=etcd-syncer-$version-linux-$architecture
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

commit=$(git rev-parse --short HEAD)
[[ $(< "$dist/COMMIT") == "$commit" ]] || fail "target/dist is not a build of the unchanged commit $commit"
(cd "$dist" && sha256sum -c --ignore-missing SHA256SUMS)
diff <(cd "$dist" && printf '%s\n' etcd-syncer*) <(cut -d' ' -f3 "$dist/SHA256SUMS") || fail "a file has no checksum"

# Each package has the binary that the gate tests, and the notices.
mkdir "$work"/{deb,tarball,oci,image}
dpkg-deb --extract "$dist/etcd-syncer_${version}_$architecture.deb" "$work/deb"
tar -xf "$dist/$name.tar.gz" --strip-components=1 -C "$work/tarball"
tar -xf "$dist/$name.oci.tar" -C "$work/oci"
tar -xf "$work/oci/$(jq -r '.[0].Layers[0]' "$work/oci/manifest.json")" -C "$work/image"
for prefix in deb/usr tarball image/usr/local; do
  cmp "$binary" "$work/$prefix/bin/etcd-syncer"
done
for prefix in deb/usr tarball image/usr; do
  cmp "$notices" "$work/$prefix/share/doc/etcd-syncer/third-party-notices.txt"
done
# The image has no library and no loader.
chroot "$work/image" /usr/local/bin/etcd-syncer version

# The notices and the bill of materials name every crate that cargo links.
jq -r '.components[] | "\(.name) \(.version)"' "$dist/$name.cdx.json" > "$work/components"
"${CARGO:-cargo}" tree --locked --package etcd-syncer --edges normal,no-proc-macro --prefix none |
  awk '$1 !~ /^etcd-syncer/ { print $1, substr($2, 2) }' | sort -u > "$work/crates"
while read -r crate; do
  grep -qF "  $crate (" "$notices" || fail "the notices lack $crate"
  grep -qxF "$crate" "$work/components" || fail "the bill of materials lacks $crate"
done < "$work/crates"

chart=$("$(tests/kubernetes/tools.sh)/helm" show chart "$dist/etcd-syncer-$version.tgz")
grep -qx "appVersion: $version" <<< "$chart" || fail "the chart installs another version than $version"

ETCD_SYNCER_TEST_BINARY=$work/deb/usr/bin/etcd-syncer \
  tests/tools/nextest.sh --test program --filterset 'test(/^manual_steps::(tutorial|backup)$/)'
