# shellcheck shell=bash
# Runs before each scenario. A scenario is a bash script that mod.rs lists. It runs with `set -e` in
# an empty directory, with its own network, /etc, /run and /var/lib. Its processes are killed when it
# ends.
#
# These lines, which must not be indented, run `sh` blocks of a page, each block at most once:
#
#   page docs/start/tutorial.md    selects the page for the following lines
#   run_page                       runs all remaining blocks
#   run_section "HEADING" [MODE]   runs the remaining blocks up to the next heading
#   run_block "TEXT" [MODE]        runs the first remaining block that contains TEXT
#
# A block must succeed, unless MODE is one of:
#
#   fails                          the block must fail
#   until_prints PATTERN           repeats the block until its output matches, with any exit code
#
# A runbook's block runs in a fresh shell, without the scenario's variables and functions.
#
# If a `text` block follows on the page, it must equal the block's stdout and stderr without log
# lines. Numbers, IDs, times, sizes and spacing may differ, and `...` omits words or lines.
# With TRANSCRIPT=/some/file in its environment, a test appends each block and its output there.

set -e
top=$PWD
ip link set lo up
mkdir -p .steps/lib/programs
cp -a /etc .steps/etc
rm -rf .steps/etc/etcd-syncer*
mount --bind .steps/etc /etc
mount --bind .steps/lib /var/lib
mount -t tmpfs tmpfs /run
# Other users cannot reach the programs in root's directories.
for program in etcd etcdctl etcd-syncer; do
  touch "/var/lib/programs/$program"
  mount --bind "$(command -v "$program")" "/var/lib/programs/$program"
done
for user in etcd etcd-syncer; do
  getent passwd "$user" > /dev/null || useradd --system --user-group --no-log-init "$user"
done
install -d -o etcd-syncer -g etcd-syncer -m 0700 /var/lib/etcd-syncer

# The words that run a command as the user $1.
as_user() {
  echo setpriv --reuid "$1" --regid "$1" --clear-groups env -i PATH=/var/lib/programs:/usr/bin
}

# What the reader would replace in the pages' commands.
declare -A placeholders=()

# Replaces the text $1 with $2 in the following blocks.
replace() {
  placeholders[$1]=$2
}

# Runs block number $1, which is at the place $2 in the manual, in the mode that follows.
step() {
  local step_file=$top/.steps/$1 step_commands step_text
  local step_place=$2
  step_commands=$(< "$step_file.sh")
  for step_text in "${!placeholders[@]}"; do
    step_commands=${step_commands//"$step_text"/"${placeholders[$step_text]}"}
  done
  unfinished_output=$step_file.raw
  case ${3-} in
    "") run_commands ;;
    fails) if run_commands; then return 1; fi ;;
    until_prints) eventually commands_print "$4" ;;
    *) return 1 ;;
  esac
  unfinished_output=
  # Whether a log or progress line appears depends on the machine's speed.
  sed -E "s#$top#/root#g; s/Type yes: /&yes\n/" "$step_file.raw" |
    sed -E '/^[0-9T:.-]+Z +(INFO|WARN) /d; /^\{"level":/d; /^still .* elapsed\)$/d' \
      > "$step_file.out"
  { echo "=== $2"; cat "$step_file.sh" "$step_file.out"; } >> "${TRANSCRIPT:-/dev/null}"
}

run_commands() {
  if [[ $step_place == deploy/runbooks/* ]]; then
    env -i PATH="$PATH" TMPDIR="$TMPDIR" ETCD_SYNCER_TEST_MARGIN="${ETCD_SYNCER_TEST_MARGIN-}" \
      bash -eu -c "$step_commands" > "$unfinished_output" 2>&1
  else
    eval "$step_commands" > "$unfinished_output" 2>&1
  fi
}

commands_print() {
  run_commands
  grep -qE -- "$1" "$unfinished_output"
}

report_failure() {
  tail -n 8 "$top"/etcd-syncer*.log || true
  cat "${unfinished_output:-/dev/null}"
}
exec {errors}>&2
trap '[ $? = 0 ] || report_failure >&"$errors"' EXIT

# Repeats a command until it succeeds.
eventually() {
  local deadline=$((SECONDS + 90))
  until "$@" > "$top/.steps/attempt" 2>&1; do
    if ((SECONDS > deadline)); then
      echo "never succeeded: $*" | cat - "$top/.steps/attempt" >&2
      return 1
    fi
    sleep 0.2
  done
}

# Whether the output of the command after $1 matches the pattern $1, with any exit code.
prints() {
  local output
  output=$("${@:2}" 2>&1) || true
  grep -qE -- "$1" <<< "$output" || { echo "$output" >&2 && false; }
}

# etcd-syncer prompts only on a terminal, so it gets one on which "yes" has been typed.
mkdir .steps/bin
cat > .steps/bin/etcd-syncer << END
#!$(python3 -c 'import sys; print(sys.executable)') -IS
import os, sys
keyboard, terminal = os.openpty()
os.set_inheritable(keyboard, True)
os.write(keyboard, b"yes\n" * 4)
os.dup2(terminal, 0)
os.execv("$(command -v etcd-syncer)", ["etcd-syncer"] + sys.argv[1:])
END
chmod +x .steps/bin/etcd-syncer
PATH=$top/.steps/bin:$PATH

declare -A site_hosts=([paris]=10.0.0.1 [berlin]=10.1.0.1 [rome]=10.2.0.1) site_pids=()

# Makes the manual's addresses local. Connections come from etcd-syncer's address.
use_manual_addresses() {
  ip address replace 10.1.0.9/32 dev lo
  ip route replace local 10.0.0.0/8 dev lo src 10.1.0.9
}

# Starts the only member of the site $1 from $1.etcd. Further arguments go to etcd. With
# site_user set, it runs as that user.
start_site() {
  local url=http://${site_hosts[$1]} prefix=()
  [ -z "${site_user-}" ] || read -ra prefix < <(as_user "$site_user")
  use_manual_addresses
  "${prefix[@]}" etcd --name "${1}1" --data-dir "$top/$1.etcd" --initial-cluster "${1}1=$url:2380" \
    --listen-client-urls "$url:2379" --advertise-client-urls "$url:2379" \
    --listen-peer-urls "$url:2380" --initial-advertise-peer-urls "$url:2380" \
    --unsafe-no-fsync "${@:2}" >> "$top/$1.log" 2>&1 &
  site_pids[$1]=$!
  eventually at_site "$1" get any
}

kill_site() {
  kill -9 "${site_pids[$1]}"
  wait "${site_pids[$1]}" 2> /dev/null || true
}

# Starts the site $1 from the snapshot $2, as a new cluster. Further arguments go to etcd.
restore_site() {
  local url=http://${site_hosts[$1]}:2380
  rm -rf "$top/$1.etcd"
  etcdutl snapshot restore "$2" --name "${1}1" --data-dir "$top/$1.etcd" \
    --initial-cluster "${1}1=$url" --initial-advertise-peer-urls "$url" \
    --initial-cluster-token "$1-$((++restores))" >> "$top/$1.log" 2>&1
  start_site "$1" "${@:3}"
}

# Runs etcdctl on the site $1.
at_site() {
  etcdctl --endpoints "http://${site_hosts[$1]}:2379" "${@:2}"
}

# shellcheck disable=SC2120 # The scenarios pass options.
start_syncer() {
  etcd-syncer run "$@" >> "$top/etcd-syncer.log" 2>&1 &
  syncer_pid=$!
}

signal_syncer() {
  kill -s "$1" "$syncer_pid"
}

stop_syncer() {
  signal_syncer TERM
  wait "$syncer_pid" || true
}

wait_in_sync() {
  eventually etcd-syncer status
}

# Makes berlin the standby of paris, which is running. Each argument is a line of configuration.
start_pair() {
  printf '%s\n' "sites:" \
    "  paris:" "    endpoints: http://10.0.0.1:2379" \
    "  berlin:" "    endpoints: http://10.1.0.1:2379" \
    "advertise-peer-url: http://10.1.0.9:2390" \
    "data-dir: /var/lib/etcd-syncer" "$@" > /etc/etcd-syncer.yaml
  etcd-syncer seed --to berlin "$top/.steps/seed.db"
  restore_site berlin "$top/.steps/seed.db"
  etcd-syncer attach --to berlin --yes
  start_syncer
  wait_in_sync
}

# Fails unless a write to the site $1 reaches the site $2, and stays: a standby would revert it.
replicates() {
  local value=$RANDOM$RANDOM
  at_site "$1" put /probe "$value"
  eventually prints "^$value\$" at_site "$2" get /probe
  wait_in_sync
  prints "^$value\$" at_site "$1" get /probe
}

# Gives both sites the manual's hook, with a kubectl that records its arguments.
add_hook() {
  echo "kubectl() { echo \"\$@\" >> $top/kubectl.log; }" > "$top/on-open.sh"
  sed -n '/^#!\/bin\/sh/,/^```/p' "$REPOSITORY/docs/guides/moving-clients.md" | sed '$d' >> "$top/on-open.sh"
  sed -i "/^    endpoints:/a\\    on-open: sh -e $top/on-open.sh" /etc/etcd-syncer.yaml
}

# Fails unless the last hook has moved the clients from the site $1 to the site $2.
hook_has_moved() {
  printf '%s\n' "patch service etcd --patch {\"spec\": {\"selector\": {\"site\": \"$2\"}}}" \
    "scale statefulset etcd-$1 --replicas 0" | diff - <(tail -n 2 "$top/kubectl.log") >&2
}

# Starts a ZooKeeper server at 127.0.0.1:2181.
start_zookeeper() {
  zookeeper_jars=$("$REPOSITORY/tests/tools/zookeeper/install.sh" 3.9)
  run_java -Dzookeeper.admin.enableServer=false -Dzookeeper.forceSync=no \
    org.apache.zookeeper.server.ZooKeeperServerMain 2181 zookeeper > zookeeper.log 2>&1 &
  eventually bash -c ': < /dev/tcp/127.0.0.1/2181'
}

# change_nodes create|delete PATH...
change_nodes() {
  eventually run_java "$REPOSITORY/tests/program/manual_steps/ChangeNodes.java" "$@"
}

run_java() {
  java -XX:TieredStopAtLevel=1 -XX:+UseSerialGC -XX:-UsePerfData -cp "$zookeeper_jars/*" "$@"
}
