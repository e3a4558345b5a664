//! Tests the archive: `restore` compares restored clusters with the primary's own history, `faults`
//! does so on a real S3 server under faults, and `undo` follows the runbook for deleted keys.
//! `feeds` archives a watch, and `failover` recovers from the archive.

mod added_standby;
mod failover;
mod failover_after_gap;
mod faults;
mod feeds;
mod hosts;
mod protection;
mod restore;
mod timelines;
mod undo;
mod undo_safety;
mod undo_unseen;
mod watched_leases;
mod watched_users;
