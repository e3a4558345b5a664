//! What etcd-syncer knows about etcd's state: how a raft entry changes it ([`pipeline`]), how etcd
//! stores it ([`snapshot`]), and how the standby records it ([`ledger`]). Nothing here opens a
//! socket or starts a task.
#![cfg_attr(test, allow(clippy::wildcard_enum_match_arm))]

pub mod ledger;
pub mod pipeline;
pub mod snapshot;
