#!/usr/bin/env bash
# `make demo`: installs etcd while cargo compiles, then runs the demo with these arguments.
# ETCD=3.6 selects the version.
set -euo pipefail
cd "$(dirname "$0")/../.."

demo=("${CARGO:-cargo}" test --locked --profile demo --test demo)

echo "Building etcd-syncer without optimisation, and installing etcd meanwhile."
echo "The first build takes 3 to 9 minutes on two cores."
exec 3< <(tests/etcd/install.sh "${ETCD:-any}")
"${demo[@]}" --no-run
# On failure, the installer has already printed the cause.
read -r version directory <&3 || exit 1
echo "Ready after $SECONDS s."

minor=${version%.*}
export "ETCD_SYNCER_ETCD_${minor/./_}=$directory"
exec "${demo[@]}" --quiet -- --etcd "$minor" "$@"
