#!/usr/bin/env bash
# Packs a static binary into a tarball and, where dpkg-deb is installed, a Debian package.
#
#   deploy/package.sh BINARY NOTICES amd64|arm64 DIRECTORY [NATIVE]
#
# NOTICES is the file from notices.sh.
# NATIVE writes the manual pages and completions, if BINARY does not run on this machine.
set -euo pipefail
umask 022

if (($# < 4)); then
  echo "usage: $0 BINARY NOTICES amd64|arm64 DIRECTORY [NATIVE]" >&2
  exit 64
fi
binary=$1 notices=$2 architecture=$3 out=$4 native=$(realpath "${5:-$1}")
deploy=$(dirname "$0")
version=$("$native" version | awk 'NR == 1 { print $2 }')
scratch=$(mktemp -d)
trap 'rm -rf "$scratch"' EXIT
mkdir -p "$out"

# The tarball has the layout of /usr/local.
name=etcd-syncer-$version-linux-$architecture
tree=$scratch/$name
doc=share/doc/etcd-syncer
units=lib/systemd/system
install -D "$binary" "$tree/bin/etcd-syncer"
install -D -m 644 -t "$tree/$units" "$deploy"/etcd-syncer{.service,-drill.service,-drill.timer}
# The manual keeps the repository's layout, so that its links resolve.
examples=(runbooks monitoring kubernetes helm haproxy kubeadm etcd-syncer.yaml etcd-syncer.service)
install -D -m 644 -t "$tree/$doc" "$deploy"/../{LICENSE,README.md,CHANGELOG.md,SECURITY.md,deny.toml}
install -m 644 "$notices" "$tree/$doc/third-party-notices.txt"
install -D -m 644 -t "$tree/$doc/deploy" "$deploy/Dockerfile"
cp -r --no-preserve=mode "$deploy/../docs" "$tree/$doc/"
for example in "${examples[@]}"; do
  cp -rL --no-preserve=mode "$deploy/$example" "$tree/$doc/deploy/"
done
find "$tree/$doc" -name '*.sh' -exec chmod +x {} +
# The source tree is not packaged, so links into it become plain text.
source_link='\[([^]]+)\]\((\.\./)*(src|tests|proto|fixtures|CONTRIBUTING\.md)([/#][^)]*)?\)'
find "$tree/$doc" -name '*.md' -exec sed -Ei "s,$source_link,\1,g" {} +
"$native" man-pages "$tree/share/man/man1"
gzip -9n "$tree"/share/man/man1/*
mkdir -p "$tree"/share/{bash-completion/completions,zsh/site-functions,fish/vendor_completions.d}
"$native" completions bash > "$tree/share/bash-completion/completions/etcd-syncer"
"$native" completions zsh > "$tree/share/zsh/site-functions/_etcd-syncer"
"$native" completions fish > "$tree/share/fish/vendor_completions.d/etcd-syncer.fish"
tar -C "$scratch" --owner=0 --group=0 --sort=name -czf "$out/$name.tar.gz" "$name"

if ! command -v dpkg-deb > /dev/null; then
  echo "dpkg-deb is missing: no Debian package is made" >&2
  exit
fi
root=$scratch/root
install -D -t "$root/DEBIAN" "$deploy"/debian/{postinst,prerm,postrm}
# The package has no file in /etc, so dpkg never prompts. It keeps the file of an earlier version.
mv "$tree" "$root/usr"
rm "$root/usr/$doc/LICENSE"
install -m 644 "$deploy/debian/copyright" "$root/usr/$doc/"
sed -i 's|](LICENSE)|](copyright)|' "$root/usr/$doc/README.md"
sed -e "s/@VERSION@/$version/" -e "s/@DATE@/$(LC_ALL=C date -uR -r "$binary")/" "$deploy/debian/changelog" |
  gzip -9n > "$root/usr/$doc/changelog.gz"
install -D -m 644 "$deploy/debian/lintian-overrides" "$root/usr/share/lintian/overrides/etcd-syncer"
mv "$root"/usr/share/zsh/{site-functions,vendor-completions}
# The comment above [Unit] explains how to create the user, which postinst does here.
sed -i -e 's|/usr/local/bin/|/usr/bin/|' -e '/^\[Unit\]/,$!d' "$root/usr/$units"/*.service
sed -e "s/@VERSION@/$version/" -e "s/@ARCHITECTURE@/$architecture/" \
  -e "s/@SIZE@/$(du -sk "$root" | cut -f1)/" "$deploy/debian/control" > "$root/DEBIAN/control"
dpkg-deb --root-owner-group -Zgzip -z6 --build "$root" "$out" > /dev/null
