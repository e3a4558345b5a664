# shellcheck shell=bash disable=SC2154 # shared.sh sets the variables.
# Adds the routers 10.0.0.8 and 10.1.0.8 to production_hosts.sh. Each has its own files under
# hosts/ADDRESS. tests/hosts/router.sh installs a router under a real systemd.

replace /usr/share/doc/etcd-syncer "$REPOSITORY"
echo "10.1.0.8 etcd.example.com" >> /etc/hosts
mkdir -p {/,hosts/10.{0,1}.0.8/}{etc/haproxy,etc/systemd/system,run/haproxy,var/lib/etcd-route} \
  hosts/10.{0,1}.0.8/home

cat > hosts/enter-router << 'END'
cd "$1"
for path in etc/haproxy etc/systemd/system run/haproxy var/lib/etcd-route; do mount --bind "$path" "/$path"; done
export ROUTER=$PWD PATH=/var/lib/router-programs:/var/lib/programs:/usr/bin:/usr/sbin
cd home
exec "${@:2}"
END

mkdir /var/lib/router-programs
# The routers share one network with the members, so each copy of the file gets its own address.
cat > /var/lib/router-programs/apt-get << 'END'
#!/bin/sh
sed -i "s/bind :/bind ${ROUTER##*/}:/" haproxy/haproxy.cfg
END
# shellcheck disable=SC2016
printf '#!/bin/sh\ncat "$ROUTER/log"\n' > /var/lib/router-programs/journalctl
cat > /var/lib/router-programs/systemctl << 'END'
#!/bin/bash -e
[[ $1 != is-active ]] || exec test -e "$ROUTER/pids"
[[ $1 == restart || $1 == stop ]] || exit 0
if [[ -e $ROUTER/pids ]]; then
  xargs kill -9 < "$ROUTER/pids"
  rm "$ROUTER/pids"
fi
[[ $1 == restart ]] || exit 0
exec >> "$ROUTER/log" 2>&1
haproxy -db -f /etc/haproxy/haproxy.cfg &
echo $! >> "$ROUTER/pids"
unit=/etc/systemd/system/etcd-route.service
chown haproxy /var/lib/etcd-route
setpriv --reuid haproxy --regid haproxy --clear-groups \
  env -i "PATH=$PATH" $(sed -n 's/^Environment=//p' $unit) $(sed -n 's/^ExecStart=//p' $unit) &
echo $! >> "$ROUTER/pids"
END
chmod +x /var/lib/router-programs/*

# Runs a command on the router $1.
ssh() {
  unshare --mount bash -e "$top/hosts/enter-router" "$top/hosts/$1" "${@:2}"
}
