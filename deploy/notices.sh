#!/usr/bin/env bash
# Writes the licence notices of everything that the static binary contains, for both architectures.
#
#   deploy/notices.sh FILE
set -euo pipefail
out=$(realpath -m "${1:?usage: deploy/notices.sh FILE}")
cd "$(dirname "$0")/.."
about=$(tests/tools/tool.sh cargo-about)
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

{
  sed -n -e '/^targets = /p' -e '/^allow = \[/,/^\]/{s/^allow/accepted/;p}' deny.toml
  echo 'ignore-dev-dependencies = true'
  echo 'ignore-build-dependencies = true'
  echo 'private = { ignore = true }'
} > "$work/about.toml"
# With --frozen, the texts come only from the crates themselves, so the result does not vary.
"${CARGO:-cargo}" fetch --locked
"$about" generate --frozen --fail --config "$work/about.toml" --format json --output-file "$work/about.json"

rule=$(printf '=%.0s' {1..100})
heading() {
  printf '\n%s\n%s\n%s\n\n' "$rule" "$1" "$rule"
}

{
  cat deploy/notices/preface.txt
  # A crate without a licence file gets the standard text, which names no copyright holder. So the
  # list has the authors too.
  jq -r --arg rule "$rule" '
    def origin: .authors + [.repository // empty] | join(", ");
    .licenses[]
    | "", $rule, "\(.name), used by:", (.used_by[].crate | "  \(.name) \(.version) (\(origin))"), $rule, "", .text
  ' "$work/about.json"
  # The Apache License also requires a crate's NOTICE file, which cargo-about does not collect.
  jq -r '.crates[].package | select(.source) | "\(.name) \(.manifest_path)"' "$work/about.json" |
    while read -r crate manifest; do
      for notice in "${manifest%/*}"/NOTICE*; do
        [[ -f $notice ]] || continue
        heading "${notice##*/} of $crate"
        cat "$notice"
      done
    done
  heading "The licence of the GNU C Library"
  cat deploy/notices/LGPL-2.1.txt
} > "$work/notices"
install -D -m 644 "$work/notices" "$out"
