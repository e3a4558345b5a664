#!/usr/bin/env bash
# `make demo`: gets one etcd while cargo compiles, then runs the demo with these arguments.
# ETCD=3.6 chooses the release.
set -euo pipefail
cd "$(dirname "$0")/../.."

demo=("${CARGO:-cargo}" test --locked --profile demo --test demo)

echo "Building etcd-syncer without optimisation, and getting one etcd meanwhile."
echo "The first time this takes about 3 minutes on two cores."
exec 3< <(tests/etcd/install.sh "${ETCD:-any}")
"${demo[@]}" --no-run
# The installer has said why.
read -r version folder <&3 || exit 1
echo "Ready after $SECONDS s."

minor=${version%.*}
export "ETCD_SYNCER_ETCD_${minor/./_}=$folder"
exec "${demo[@]}" --quiet -- --etcd "$minor" "$@"
