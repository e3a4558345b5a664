# Configuration of `etcd-syncer run --config etcd-syncer.yaml`. Flags and the environment weigh more.
# Lists may be written with commas, as here, or as YAML lists. `etcd-syncer config` shows how it is read.

# raft joins the primary as a learner; watch needs only primary-endpoints, and no peer URLs.
source: raft

# Peer URLs of the primary's members; one that answers is enough.
primary-peer-urls: http://10.0.0.1:2380,http://10.0.0.2:2380,http://10.0.0.3:2380

# Where the primary's members reach us, and the URL that was given to `etcdctl member add --learner`.
listen-peer-url: http://0.0.0.0:2390
advertise-peer-url: http://10.0.0.9:2390

# With TLS on the peer port, refuse a member whose certificate does not name its address. Not behind NAT.
peer-verify-client-san: true

# Client URLs of the standby, used one at a time.
standby-endpoints:
  - http://10.1.0.1:2379
  - http://10.1.0.2:2379
  - http://10.1.0.3:2379

# Peer URLs of all members of the standby, for ordered writes. Without them, revisions are merged
# when the primary takes more than about 1,000 writes a second.
standby-peer-urls:
  - http://10.1.0.1:2380
  - http://10.1.0.2:2380
  - http://10.1.0.3:2380
#standby-peer-trusted-ca-file: /etc/etcd-syncer/standby-peer-ca.crt
#standby-peer-cert-file: /etc/etcd-syncer/standby-peer.crt
#standby-peer-key-file: /etc/etcd-syncer/standby-peer.key

# Client URLs of the primary's members, whose revision is compared with the standby's all the time.
primary-endpoints:
  - http://10.0.0.1:2379
  - http://10.0.0.2:2379
  - http://10.0.0.3:2379

# Our own user of the standby, with role root, and the file that holds its password; needed if the
# standby has auth enabled, or shall have as soon as the primary has.
standby-user: etcd-syncer
#standby-password-file: /etc/etcd-syncer/standby-password

# The same for primary-endpoints, if those ask for a user.
#primary-user: etcd-syncer
#primary-password-file: /etc/etcd-syncer/primary-password

# Name of this replication; part of the checkpoint's key in the standby.
stream: default
data-dir: /var/lib/etcd-syncer

# A part of the keys, and other names in the standby. The longest FROM of the rewrites counts.
# include-prefix: [app/, config/]
# exclude-prefix: app/tmp/
# rewrite-prefix: app/=copy/app/

# How long after the death of this process another replica of the stream takes over.
lock-ttl: 5s

listen-status: 127.0.0.1:2391
log-format: text

# What a batch may hold, and what may wait in memory.
batch-ops-max: 1000
batch-bytes-max: 1MiB
receive-bytes-max: 256MiB
snapshot-bytes-max: 64GiB
history: auto
standby-timeout: 5s

# Whether the standby's history is compacted when the primary's is.
compaction: follow

# Whether a standby that began with the primary's revisions keeps them (same), so that clients can be
# moved to it without noticing, or gets as few revisions as possible (any).
revisions: same

# How long it may need to catch up one revision at a time, before the rest is merged.
# auto is one second, or a fifth of the outage that caused the backlog.
exact-replay-max: auto

# How often the standby's keys are compared with what they should be, and mended; 0s for never.
check-every: 1h

# When the primary was restored from a backup: stop, or make the standby the copy of its new history.
on-new-history: halt

# A shell command that promote and switch run when the standby opens, to move the clients.
# on-open: /usr/local/bin/move-etcd-clients
# on-open-timeout: 30s

# Records the log as it comes, values included, for `etcd-syncer replay`.
# capture: /var/lib/etcd-syncer/captured
