#!/usr/bin/env bash
# Creates a draft release on GitHub from the files in target/dist, with the changelog's section as
# its notes. The workflow for a release runs it, and sets GH_TOKEN and GH_REPO.
#
#   deploy/publish.sh TAG VERSION
set -euo pipefail
cd "$(dirname "$0")/.."

fail() {
  echo "publish.sh: $*" >&2
  exit 1
}

tag=${1:?usage: deploy/publish.sh TAG VERSION}
version=${2:?usage: deploy/publish.sh TAG VERSION}
[[ $tag == "v$version" ]] || fail "the tag is $tag, but Cargo.toml has version $version"
notes=$(awk -v version="$version" '/^## / { is_wanted = $2 == version; next } is_wanted' CHANGELOG.md)
[[ -n $notes ]] || fail "CHANGELOG.md has no section for $version"

# A release page is not in the repository's root, so relative links would not resolve.
sed -E "s,\]\(([^):]+)\),](../../blob/$tag/\1),g" <<< "$notes" |
  gh release create "$tag" --draft --verify-tag --title "etcd-syncer $version" --notes-file - \
    target/dist/etcd-syncer* target/dist/SHA256SUMS
