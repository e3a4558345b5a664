# shellcheck shell=bash
# Follows docs/start/learner.md: a learner from etcdctl, and commands without a configuration file.

start_site paris
start_site berlin
at_site paris put /app/color blue

page docs/start/learner.md
run_section "Replicate"
prints blue at_site berlin get /app/color
prints "omit the site" etcd-syncer promote --to berlin --standby-endpoints http://10.1.0.1:2379
kill_site paris
run_section "Fail over"
prints blue at_site berlin get /app/color
at_site berlin put /app/color red
