//! The soak tests: tests and measurements that take minutes, run by `make soak`.
//!
//! * Costs for the primary and the standby, and sizing figures.
//! * Replication under load: bursts, large snapshots, lease churn, user changes, certificate
//!   renewal and repairs.
//! * Faults: kills, takeovers, partitions, changes to a cluster, and random fault schedules.
//! * Switchover and failover with real clients, Kubernetes and Patroni.
//! * The watch and ZooKeeper sources, and upgrades from earlier releases.

#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::print_stdout
)]

#[path = "../harness/mod.rs"]
mod harness;

mod backlogs;
mod certificates;
mod changed;
mod clients;
mod costs;
mod delays;
mod harmless;
mod judge;
mod kills;
mod kubernetes;
mod ledger;
mod lost;
mod moves;
mod network;
mod partitions;
mod program;
mod proxy;
mod registry;
mod released;
mod repairs;
mod revision_costs;
mod schedules;
mod sizes;
mod snapshots;
mod status_for_root;
mod switches;
mod takeovers;
mod users;
mod voters;
mod watch;
mod world;
mod zookeeper;
