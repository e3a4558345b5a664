//! Tests what reaches the standby, and what replication costs.

pub(crate) mod aligned;
mod backlog;
mod busy_keys;
pub(crate) mod differential;
mod exact_copy;
mod in_sync;
mod large_databases;
mod largest_requests;
pub(crate) mod leases;
mod member_changes;
pub(crate) mod mvcc_history;
mod ordered_writes;
mod primary_impact;
mod primary_upgrade;
mod same_cluster_id;
pub(crate) mod snapshot_install;
mod two_instances;
mod uncertain_entries;
mod unknown_patch;
mod unusual_input;
pub(crate) mod users;
