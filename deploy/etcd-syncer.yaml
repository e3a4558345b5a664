# Sample configuration for `etcd-syncer run --config etcd-syncer.yaml`. Flags and environment
# variables override this file. Write a list with commas, or as a YAML list.
# `etcd-syncer config` prints the resulting settings.

# raft joins the primary as a learner; watch uses only its client API.
source: raft

# Client URLs of the primary's members. Their peer URLs are read from the member list, unless
# primary-peer-urls is set.
primary-endpoints:
  - http://10.0.0.1:2379
  - http://10.0.0.2:2379
  - http://10.0.0.3:2379

# The URL at which the primary's members reach this instance. It listens on that port.
advertise-peer-url: http://10.0.0.9:2390

# With TLS on the peer port, reject a member whose certificate does not include its address.
# Turn this off behind NAT.
peer-verify-client-san: true

# Client URLs of the standby. One URL is used at a time.
standby-endpoints:
  - http://10.1.0.1:2379
  - http://10.1.0.2:2379
  - http://10.1.0.3:2379

# Ordered writes through the standby's peer ports. Without them, revisions are merged when the
# primary exceeds about 1,000 writes per second. auto reads the URLs from the member list.
standby-peer-urls: auto

# After a failover, freeze the old primary if it returns. Needs role root there.
fence-primary: true

# A continuous backup, for restore and undo. It contains all values and password hashes, needs role
# root on the primary, and also works without the standby's options.
#archive: s3://backups/etcd?region=eu-central-1&credentials-file=/etc/etcd-syncer/s3-credentials
#archive-retention: 7d

# For https:// URLs. The peer connections to each cluster use the same files.
#primary-cacert: /etc/etcd-syncer/primary-ca.crt
#primary-cert: /etc/etcd-syncer/primary.crt
#primary-key: /etc/etcd-syncer/primary.key
#standby-cacert: /etc/etcd-syncer/standby-ca.crt
#standby-cert: /etc/etcd-syncer/standby.crt
#standby-key: /etc/etcd-syncer/standby.key

# The user that etcd-syncer authenticates as on the standby (it needs the root role), and the file
# with its password. Required if auth is, or will be, enabled on either cluster.
standby-user: etcd-syncer
#standby-password-file: /etc/etcd-syncer/standby-password

# The user and password for primary-endpoints, if auth is enabled on the primary.
#primary-user: syncer
#primary-password-file: /etc/etcd-syncer/primary-password

# Name of this stream. It is part of the checkpoint's key in the standby.
stream: default
data-dir: /var/lib/etcd-syncer

# Replicate only some keys, or rename them in the standby. The longest matching rewrite applies.
# include-prefix: [app/, config/]
# exclude-prefix: app/tmp/
# rewrite-prefix: app/=copy/app/

# Time after the active instance fails until a passive instance takes over.
lock-ttl: 5s

listen-status: 127.0.0.1:2391
log-format: text

# Limits for batches, memory and snapshots.
batch-ops-max: 1000
batch-bytes-max: 1MiB
receive-bytes-max: 256MiB
snapshot-bytes-max: 64GiB
history: auto
standby-timeout: 5s

# Whether to compact the standby when the primary is compacted.
compaction: follow

# Whether a seeded standby preserves the primary's revisions, so that clients can move to it without
# noticing (same), or uses as few revisions as possible (any).
revisions: same

# Maximum time to catch up one revision at a time. The revisions of a longer backlog are merged.
# auto is one second, or a fifth of the outage that caused the backlog.
exact-replay-max: auto

# Interval at which the standby's keys are verified and repaired; 0s disables this.
check-every: 1h

# If the primary is restored from a backup: halt replication (halt), or replicate its new history
# and discard the later writes that only the standby has (copy).
on-new-history: halt

# Shell command that moves the clients after a failover (promote) or switchover (switch).
# on-open: /usr/local/bin/move-etcd-clients
# on-open-timeout: 30s

# Captures the primary's raft log, including values, for `etcd-syncer replay`.
# capture: /var/lib/etcd-syncer/captured
