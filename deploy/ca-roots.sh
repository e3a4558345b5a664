#!/usr/bin/env bash
#
# Writes the image's CA roots (ca-certificates.crt) and their licence (copyright) to a directory.
#
#   deploy/ca-roots.sh DIRECTORY
#
# They are Mozilla's roots from Debian's package ca-certificates: the installed one, or one unpacked
# in $CA_PACKAGE_DIR. The host's own bundle is never used, because it may include private CAs.
set -euo pipefail
export LC_ALL=C

fail() {
  echo "ca-roots.sh: $*" >&2
  exit 1
}

out=$(realpath -m "${1:?usage: deploy/ca-roots.sh DIRECTORY}")
cd "${CA_PACKAGE_DIR:-/}"
mozilla=usr/share/ca-certificates/mozilla
licence=usr/share/doc/ca-certificates/copyright
checksums=var/lib/dpkg/info/ca-certificates.md5sums

roots=("$mozilla"/*.crt)
[[ -f ${roots[0]} && -f $licence ]] ||
  fail "Debian's package ca-certificates is not in $PWD; hint: install it, or unpack it and set CA_PACKAGE_DIR"
# An administrator may have added or changed files in an installed package's directory.
if [[ -f $checksums ]]; then
  packaged=$(grep -a "  $mozilla/" "$checksums")
  md5sum --check --quiet <<< "$packaged" >&2 || fail "a root was modified; hint: reinstall ca-certificates"
  mapfile -t roots < <(cut -d' ' -f3- <<< "$packaged" | sort)
fi

install -D -m 644 "$licence" "$out/copyright"
# Unlike cat, awk adds a missing final newline.
awk 1 "${roots[@]}" > "$out/ca-certificates.crt"
chmod 644 "$out/ca-certificates.crt"
