//! Tests the archive: `restore` compares restored clusters with the primary's own history, `faults`
//! does so in real buckets under faults, and `undo` follows the runbook for deleted keys.
//! `feeds` archives a watch, and `failover` recovers from the archive.

mod added_standby;
mod azure;
mod costs;
mod drill;
mod encryption;
mod exit_code;
mod failover;
mod failover_after_gap;
mod faults;
mod feeds;
mod hosts;
mod kubernetes_objects;
mod mounts;
mod node_instances;
mod object_lock;
mod policy;
mod protection;
pub(super) mod restore;
mod secrets;
mod snapshot_file;
mod tampering;
mod timelines;
pub(super) mod undo;
mod undo_safety;
mod undo_unseen;
mod watched_leases;
mod watched_users;
mod week_old;
