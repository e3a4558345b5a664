//! End-to-end tests, which run the etcd-syncer binary between real etcd clusters. Each module
//! covers one command, feature or kind of failure. `watch`, `zookeeper` and `replay` cover the
//! sources other than raft, and `bad_input` covers misconfiguration.

mod aligned;
mod attach;
mod backlog;
mod bad_input;
mod check;
mod differential;
mod emptied_standby;
mod failback;
mod haproxy;
mod in_sync;
mod large_databases;
mod leases;
mod lost_backlog;
mod many_leases;
mod member_changes;
mod mvcc_history;
mod old_primary;
mod ordered_writes;
mod peer_port;
mod primary_impact;
mod primary_upgrade;
mod promote;
mod promote_safety;
mod recover_writes;
mod replay;
mod restored_primary;
mod resume;
mod runbooks;
mod scope;
mod secured;
mod seed;
mod snapshot_install;
mod split_brain;
mod stray_writes;
mod suggested_commands;
mod switch;
mod tenants;
mod two_instances;
mod unknown_patch;
mod unusual_input;
mod users;
mod voter;
mod watch;
mod zookeeper;
