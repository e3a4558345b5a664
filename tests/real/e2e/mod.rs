//! End-to-end tests, which run the etcd-syncer binary between real etcd clusters. Each module
//! covers one command, feature or kind of failure. `watch`, `zookeeper` and `replay` cover the
//! sources other than raft, and `bad_input` covers misconfiguration.

mod aligned;
mod attach;
mod back;
mod backlog;
mod bad_input;
mod check;
mod differential;
mod drained;
mod emptied;
mod failover;
mod haproxy;
mod harmless;
mod history;
mod hostile;
mod in_sync;
mod install;
mod leases;
mod lost_backlog;
mod many_leases;
mod members;
mod old_primary;
mod one_writable;
mod ordered;
mod peer_port;
mod promote;
mod replay;
mod replicas;
mod restored;
mod resume;
mod runbooks;
mod scope;
mod secured;
mod seed;
mod stray_writes;
mod suggested;
mod switch;
mod unknown_patch;
mod upgrade;
mod users;
mod voter;
mod watch;
mod zookeeper;
