#!/usr/bin/env bash
# Runs a command with settings under which dozens of etcd processes need less processor time.
set -euo pipefail

# Fewer threads that spin, and fewer garbage collections.
export GOMAXPROCS=1 GOGC=400
# Go's monitor thread polls every 20 µs. With a slack of 1 ms, the kernel groups these wake-ups.
echo 1000000 > /proc/self/timerslack_ns
# A thread that wakes up does not preempt another.
exec chrt --batch 0 "$@"
