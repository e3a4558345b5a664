# shellcheck shell=bash
# What `make demo` and `make test` share: one build, and one version of etcd, which ETCD=3.6 selects.

# Selecting fewer packages would select other features, and compile the dependencies again. The
# harness has no tests of its own.
cargo_test=("${CARGO:-cargo}" test --locked --profile "${TEST_PROFILE:-demo}" --workspace --exclude etcd-syncer-harness)

# Builds the binary and these targets of cargo, and installs etcd meanwhile. Sets $etcd_version and
# $etcd_minor. Afterwards the harness finds only that etcd, even on a machine that has others.
build_beside_etcd() {
  local directory minor
  echo "Building etcd-syncer, and installing etcd meanwhile. The first build takes several minutes."
  exec 3< <(tests/tools/etcd/install.sh "${ETCD:-any}")
  # The demo is the smallest target for which cargo builds the binary too.
  "${cargo_test[@]}" --no-run --test demo "$@"
  # On failure, the installer has already printed the cause.
  read -r etcd_version directory <&3 || exit 1
  # shellcheck disable=SC2034
  etcd_minor=${etcd_version%.*}
  for minor in 4 5 6 7; do
    export "ETCD_SYNCER_ETCD_3_$minor=$directory"
  done
  echo "Ready after $SECONDS s, with etcd $etcd_version."
}
