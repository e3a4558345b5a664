#!/usr/bin/env bash
#
# Installs, upgrades and rolls back the Debian package under a real systemd, in a container without
# a network.
#
#   tests/gate/upgrade.sh BINARY PACKAGE
#
# OLD_PACKAGE is the package of the previous release. The default is PACKAGE with a lower version.
set -euo pipefail
binary=$(realpath "${1:?usage: $0 BINARY PACKAGE}")
package=$(realpath "${2:?usage: $0 BINARY PACKAGE}")
old_package=${OLD_PACKAGE:+$(realpath "$OLD_PACKAGE")}
cd "$(dirname "$0")/../.."
# shellcheck source=containers.sh
source tests/gate/containers.sh

if [[ -z $old_package ]]; then
  old_package=$work/old.deb
  dpkg-deb --raw-extract "$package" "$work/old"
  sed -i 's/^Version: .*/Version: 0.0.1/' "$work/old/DEBIAN/control"
  dpkg-deb -Znone --build "$work/old" "$old_package" > /dev/null
fi

create_host trixie "$HOST_PACKAGES"
cp "$package" "$root/new.deb"
cp "$old_package" "$root/old.deb"
under_systemd upgrade.sh
