//! End-to-end tests, which run the etcd-syncer binary between real etcd clusters. `setup`,
//! `replication`, `faults` and `moves` follow the life of a stream. `watch`, `zookeeper` and
//! `replay` cover the sources other than raft, and `bad_input` covers misconfiguration.

mod archive;
mod bad_input;
mod faults;
mod kubernetes_undo;
mod main_promises;
mod moves;
mod packed_snapshots;
mod replay;
mod replication;
mod setup;
mod sites;
mod watch;
mod zookeeper;
