#!/usr/bin/env bash
# Runs a test once the processors have room for it, as `make --load-average` does for a job.
# A fixed number of tests at once either idles a fast machine, or starves etcd on a slow one.
set -euo pipefail

# The kernel counts the threads of the whole host, even in a container.
threads_max=$((2 * $(getconf _NPROCESSORS_ONLN)))
# Other programs may keep the host busy, so the wait is limited.
wait_seconds_max=100
samples=5

# The number of other runnable threads, averaged over half a second.
runnable_threads() {
  local sample threads sum=0
  for ((sample = 0; sample < samples; sample++)); do
    sleep 0.1
    read -r _ _ _ threads _ < /proc/loadavg
    sum=$((sum + ${threads%/*} - 1))
  done
  echo $((sum / samples))
}

# One test measures at a time, so that it sees the load of the previous one.
(
  flock 9
  while (($(runnable_threads) >= threads_max && SECONDS < wait_seconds_max)); do :; done
) 9< "$0"
exec "$@"
