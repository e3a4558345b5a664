#!/usr/bin/env bash
# Builds a static binary, a tarball, a Debian package and their checksums in target/dist.
#
#   deploy/dist.sh [x86_64|aarch64]
#
# Run it once per architecture to build both. The binary is linked against musl if rustup has that
# target (`rustup target add x86_64-unknown-linux-musl`, plus Debian's musl-tools), and otherwise
# statically against glibc.
set -euo pipefail
cd "$(dirname "$0")/.."

machine=${1:-$(uname -m)}
case $machine in
  x86_64) name=amd64 ;;
  aarch64) name=arm64 ;;
  *) echo "unsupported architecture $machine" >&2; exit 1 ;;
esac
target=$machine-unknown-linux-musl
if ! rustup target list --installed 2> /dev/null | grep -qx "$target"; then
  target=$machine-unknown-linux-gnu
fi

if [ "$machine" != "$(uname -m)" ]; then
  # The cross compiler and linker, such as Debian's gcc-aarch64-linux-gnu.
  compiler=$machine-linux-gnu-gcc
  variable=${target//-/_}
  export "CC_$variable=$compiler" "CARGO_TARGET_${variable^^}_LINKER=$compiler"
fi

commit=$(git rev-parse --short HEAD)
git diff --quiet HEAD || commit=$commit-changed
export ETCD_SYNCER_COMMIT=$commit
export CARGO_PROFILE_RELEASE_STRIP=symbols
# Link-time optimization is slow, so test builds omit it.
export CARGO_PROFILE_RELEASE_LTO=thin

# Builds the binary and prints its path, which depends on cargo's configuration.
build() {
  "${CARGO:-cargo}" build --locked --bin etcd-syncer --message-format=json-render-diagnostics "$@" |
    sed -n 's/.*"executable":"\([^"]*\)".*/\1/p'
}
built=$(RUSTFLAGS="-C target-feature=+crt-static" build --release --target "$target")
native=$built
[ "$machine" = "$(uname -m)" ] || native=$(build)

# The Dockerfile expects this directory, regardless of CARGO_TARGET_DIR.
out=target/dist
binary=$out/etcd-syncer-linux-$name
# Never mix binaries of different commits.
[ "$(cat "$out/COMMIT" 2> /dev/null)" = "$commit" ] || rm -rf "$out"
mkdir -p "$out/data"
echo "$commit" > "$out/COMMIT"
cp "$built" "$binary"
deploy/ca-roots.sh "$out/ca-roots" || echo "no CA roots: the container image cannot be built" >&2
deploy/package.sh "$binary" "$name" "$out" "$native"
cd "$out"
sha256sum etcd-syncer* > SHA256SUMS
ls -l etcd-syncer*
