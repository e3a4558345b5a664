#!/usr/bin/env bash
# Runs the README's two commands in a fresh clone of HEAD, as an ordinary user of a minimal Debian 13
# with only the README's packages, and checks their times. Run it as root on an idle machine.
#
# The Debian shares this machine's network, name servers, CAs and Rust toolchain, but no cache.
set -euo pipefail
cd "$(dirname "$0")/../.."

# For two cores of 2.0 GHz.
FIRST_CPU_SECONDS_MAX=1800
SECOND_SECONDS_MAX=240

packages=$(sed -n 's/.*sudo apt-get install \([a-z0-9 -]*\).*/\1/p' README.md)
debian=$(tests/hosts/bootstrap.sh trixie "${packages// /,}")
work=$(mktemp -d)
trap 'rm -rf --one-file-system "$work"' EXIT
root=$work/root
cp -a "$debian" "$root"
cp -L /etc/{hosts,resolv.conf} "$root/etc"
cp -L /etc/ssl/certs/ca-certificates.crt "$root/etc/ssl/certs"
# As in a container image. Only root can fetch these lists again.
rm -r "$root"/var/lib/apt/lists/*
mkdir -p "$root/opt/rust" "$root/home/user/.cargo"
git clone --quiet --no-hardlinks . "$root/home/user/clone"
# Cargo's configuration may specify a mirror.
config=${CARGO_HOME:-$HOME/.cargo}/config.toml
[[ ! -f $config ]] || cp "$config" "$root/home/user/.cargo"
chroot "$root" useradd --user-group user
chroot "$root" chown -R user:user /home/user

# Arguments: ROOT TOOLCHAIN TARGET. Runs in its own mount and PID namespaces.
make_as_user() {
  mount --bind -o ro "$2" "$1/opt/rust"
  mount --rbind /dev "$1/dev"
  mount -t proc proc "$1/proc"
  chroot --userspec=user:user "$1" env -i HOME=/home/user PATH=/opt/rust/bin:/usr/bin make -C /home/user/clone "$3"
}
export -f make_as_user

for target in demo test test; do
  TIMEFORMAT="$target %0R %0U %0S"
  { time unshare --mount --pid --kill-child bash -ec 'make_as_user "$@"' - "$root" "$(rustc --print sysroot)" "$target" 2>&1; } \
    2>> "$work/times"
done
awk -v first_max="$FIRST_CPU_SECONDS_MAX" -v second_max="$SECOND_SECONDS_MAX" '
  { printf "make %s: %d s, and %d s of CPU time\n", $1, $2, $3 + $4 }
  NR <= 2 { first += $3 + $4 }
  NR == 3 { second = $2 }
  END {
    printf "The first two took %d of at most %d s of CPU time, and the third %d of %d s.\n", first, first_max, second, second_max
    exit first > first_max || second >= second_max
  }' "$work/times"
