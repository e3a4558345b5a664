# Sample configuration for `etcd-syncer run --config etcd-syncer.yaml`. Flags and environment
# variables override this file. Write a list with commas, or as a YAML list.
# `etcd-syncer config` prints the resulting settings.
# Uncomment only the options that you change, so that you get the defaults of later releases.

# raft joins the primary as a learner; watch uses only its client API.
#source: raft

# The two clusters. They record which one is the primary, so this file stays the same after a
# move. Choose your own names before the first start: they are permanent.
sites:
  paris:
    # Client URLs of all members.
    endpoints:
      - http://10.0.0.1:2379
      - http://10.0.0.2:2379
      - http://10.0.0.3:2379

    # Peer URLs of all members, for the learner and for ordered writes. auto reads the member list.
    #peer-urls: auto

    # For https:// URLs. The peer connections use the same files.
    #cacert: /etc/etcd-syncer/ca.crt
    #cert: /etc/etcd-syncer/host.crt
    #key: /etc/etcd-syncer/host.key

    # The login, with role root. If auth is, or will be, enabled in either site, both need a
    # password or a client certificate.
    #user: etcd-syncer
    #password-file: /etc/etcd-syncer/paris-password

    # Shell command that moves the clients to this site after a failover or switchover.
    #on-open: /usr/local/bin/move-etcd-clients

  berlin:
    endpoints:
      - http://10.1.0.1:2379
      - http://10.1.0.2:2379
      - http://10.1.0.3:2379
    #peer-urls: auto
    #cacert: /etc/etcd-syncer/ca.crt
    #cert: /etc/etcd-syncer/host.crt
    #key: /etc/etcd-syncer/host.key
    #user: etcd-syncer
    #password-file: /etc/etcd-syncer/berlin-password
    #on-open: /usr/local/bin/move-etcd-clients

# The URL at which the members of both sites reach this instance. It listens on that port.
advertise-peer-url: http://10.1.0.9:2390

# A continuous backup, for restore and undo. It contains all values and password hashes.
#archive: s3://backups/etcd?region=eu-central-1&credentials-file=/etc/etcd-syncer/s3-credentials
# In Azure: az://backups/etcd?account=NAME&credentials-file=/etc/etcd-syncer/azure-credentials
# Encrypts the archive, and is required for a bucket. Create the file with age-keygen, and keep a
# copy outside of both sites.
#archive-key-file: /etc/etcd-syncer/archive.key
#archive-retention: 7d
#archive-keep: daily=30,monthly=12

# Name of this stream. It is part of the checkpoint's key in the standby.
#stream: default
data-dir: /var/lib/etcd-syncer

# Keys that are not replicated.
#exclude-prefix: app/tmp/

# Time after the active instance fails until a passive instance takes over.
#lock-ttl: 5s

#listen-status: 127.0.0.1:2391
#log-format: text

# Limits for batches, memory and snapshots.
#batch-ops-max: 1000
#batch-bytes-max: 1MiB
#receive-bytes-max: 256MiB
#snapshot-bytes-max: 64GiB
#history: auto
#standby-timeout: 5s

# Whether to compact the standby when the primary is compacted.
#compaction: follow

# Whether the standby preserves the primary's revisions, so that clients can move to it without
# noticing (same), or uses as few revisions as possible (any).
#revisions: same

# Whether to write through the standby's peer port (auto), or only through its client API (off).
#ordered-writes: auto

# Maximum time to catch up one revision at a time. The revisions of a longer backlog are merged.
# auto has no limit for a snapshot, nor with ordered writes while the standby keeps up. Otherwise it
# is one second, or a fifth of the outage that caused the backlog.
#exact-replay-max: auto

# Interval at which the standby's keys are verified and repaired; 0s disables this.
#check-every: 1h

# The URL that your applications use. The status and each move check where it leads.
#application-endpoint: https://etcd.example.com:2379

# Time limit for a site's on-open command, and then for application-endpoint to follow a move.
#on-open-timeout: 30s
