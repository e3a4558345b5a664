#!/usr/bin/env bash
# Builds the binary that a release ships and `make bench` measures, in target/dist.
#
#   deploy/static-binary.sh x86_64|aarch64 target/dist/FILE
#
# It is linked statically against glibc. Run it once per architecture to build both.
set -euo pipefail
cd "$(dirname "$0")/.."

usage="usage: deploy/static-binary.sh x86_64|aarch64 target/dist/FILE"
machine=${1:?$usage}
binary=${2:?$usage}
[[ $machine == x86_64 || $machine == aarch64 ]] || { echo "unsupported architecture $machine" >&2; exit 1; }
target=$machine-unknown-linux-gnu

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
# Never mix files of different commits.
[ "$(cat "$out/COMMIT" 2> /dev/null)" = "$commit" ] || rm -rf "$out"
mkdir -p "$out"
echo "$commit" > "$out/COMMIT"
cp "$built" "$binary"
# A binary that runs on this machine, to write the manual pages.
ln -sf "$native" "$out/native"
