#!/usr/bin/env bash
# Writes the software bill of materials of the static binary, in the format of CycloneDX.
#
#   deploy/sbom.sh x86_64|aarch64 FILE
#
# It must run on the Debian or Ubuntu system that has built the binary, because it reads the version
# of the C library from dpkg.
set -euo pipefail
machine=${1:?usage: deploy/sbom.sh x86_64|aarch64 FILE}
out=$(realpath -m "${2:?usage: deploy/sbom.sh x86_64|aarch64 FILE}")
cd "$(dirname "$0")/.."
cyclonedx=$(tests/tools/tool.sh cargo-cyclonedx)

archive=$(realpath "$("$machine-linux-gnu-gcc" -print-file-name=libc.a)")
libc_package=$(dpkg-query --search "$archive" | cut -d' ' -f1)
libc_version=$(dpkg-query --show --showformat='${Version}' "${libc_package%:}")
distribution=$(sed -n 's/^ID=//p' /etc/os-release)
rust_version=$(rustc --version | cut -d' ' -f2)

# cargo-cyclonedx writes beside each manifest that has a binary.
trap 'rm -f ./*.cdx.json tests/*/*.cdx.json' EXIT
SOURCE_DATE_EPOCH=$(git log -1 --format=%ct) "$cyclonedx" cyclonedx --quiet --describe binaries --no-build-deps \
  --format json --spec-version 1.5 --target "$machine-unknown-linux-gnu"

# Cargo knows neither of the two runtime libraries, and names our crates by their absolute paths.
jq --arg root "$PWD" --arg libc "$libc_version" --arg distribution "$distribution" --arg rust "$rust_version" '
  .metadata.component["bom-ref"] as $binary
  | .components += [
      {type: "library", "bom-ref": "glibc", name: "glibc", version: $libc, licenses: [{expression: "LGPL-2.1-or-later"}],
       purl: "pkg:deb/\($distribution)/glibc@\($libc | @uri)?arch=source"},
      {type: "library", "bom-ref": "rust-std", name: "rust-std", version: $rust, licenses: [{expression: "MIT OR Apache-2.0"}]}]
  | (.dependencies[] | select(.ref == $binary).dependsOn) += ["glibc", "rust-std"]
  | (.. | strings) |= (split("file://" + $root) | join("file:///etcd-syncer"))' etcd-syncer_bin.cdx.json > "$out"
