//! Tests the resolver against real etcd of every supported version, with random histories of all
//! request kinds, a catalogue of entries without effect, and recorded logs that once exposed a bug.
//!
//! | module | purpose |
//! | --- | --- |
//! | [`generate`], [`txn`] | generate random requests |
//! | [`inject`], [`raw`] | append requests directly to a member's WAL |
//! | [`rpc`], [`clients`], [`api`] | send requests as clients, while leaders are killed |
//! | [`wal`], [`disk`], [`picture`] | read the WAL and the database of a stopped member |
//! | [`judge`], [`compare`] | resolve a log, and compare the result with the database |
//! | [`pair`] | replicate a history to a standby with etcd-syncer |
//! | [`carried`], [`logins`], [`leaks`] | check the standby, and search all output for secrets |
//! | [`rerun`] | replicate a recorded log deterministically |
//! | [`large_value`] | replicate and compare values above the default gRPC limits |
//! | [`shrink`], [`fixture`] | minimize a failing log, and save it |
//!
//! `ETCD_SYNCER_TEST_SEED=7` repeats one history, and `ETCD_SYNCER_TEST_MINUTES=10` makes a long
//! run.

mod api;
mod budget;
mod carried;
mod catalogue;
mod clients;
mod compare;
mod crafted;
mod disk;
mod fixture;
mod gauges;
mod generate;
mod inject;
mod judge;
mod large_value;
mod leaks;
mod logins;
mod pair;
mod picture;
mod product;
mod random;
mod random_pairs;
mod raw;
mod replay;
mod requests;
mod rerun;
mod rows;
mod rpc;
mod shrink;
mod txn;
mod verdict;
mod wal;
