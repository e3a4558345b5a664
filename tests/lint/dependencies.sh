#!/usr/bin/env bash
# Checks the Rust dependencies against deny.toml. RustSec's advisories need the network. Without it
# they are reported as not checked, which is an error only with ADVISORIES=required.
set -euo pipefail
cd "$(dirname "$0")/../.."

deny=$(tests/tools/tool.sh cargo-deny)
"$deny" --locked check licenses sources bans
if timeout 60 "$deny" --locked fetch db; then
  "$deny" --locked check --disable-fetch advisories
else
  echo "advisories NOT CHECKED: their database cannot be fetched" >&2
  [[ ${ADVISORIES:-} != required ]]
fi
