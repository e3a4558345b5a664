//! Tests the resolver against real etcd of every supported version, with random histories of all
//! request kinds, a catalogue of entries without effect, and recorded logs that once exposed a bug.
//!
//! | module | purpose |
//! | --- | --- |
//! | [`generate`], [`generate_txn`] | generate random requests |
//! | [`inject`], [`injected_log`] | append requests directly to a member's WAL |
//! | [`rpc`], [`clients`], [`client_history`] | send requests as clients, while leaders are killed |
//! | [`wal`], [`bbolt`], [`member_contents`] | read the WAL and the database of a stopped member |
//! | [`log_resolver`], [`compare`] | resolve a log, and compare the result with the database |
//! | [`cluster_pair`] | replicate a history to a standby with etcd-syncer |
//! | [`standby_check`], [`logins`], [`secret_leaks`] | check the standby, and search all output for secrets |
//! | [`archived`] | archive a history, and restore each time that the status reports |
//! | [`replicate_log`] | replicate a recorded log deterministically |
//! | [`large_value`] | replicate and compare values above the default gRPC limits |
//! | [`shrink`], [`fixture`] | minimize a failing log, and save it |
//!
//! `ETCD_SYNCER_TEST_SEED=7` repeats one history, and `ETCD_SYNCER_TEST_MINUTES=10` makes a long
//! run.

mod archived;
mod bbolt;
mod catalogue;
mod catalogue_rows;
mod client_history;
mod clients;
mod cluster_pair;
mod compare;
mod crafted_entries;
mod fixture;
mod generate;
mod generate_txn;
mod inject;
mod injected_log;
mod large_value;
mod log_resolver;
mod logins;
mod member_check;
mod member_contents;
mod member_metrics;
mod random;
mod random_pairs;
mod reader_check;
mod recorded_logs;
mod replicate_log;
mod requests;
mod rpc;
mod secret_leaks;
mod seeds;
mod shrink;
mod standby_check;
mod wal;
