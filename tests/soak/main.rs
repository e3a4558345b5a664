//! The soak tests: tests and measurements that take minutes, run by `make soak`.
//!
//! * Costs for the primary and the standby, and sizing figures.
//! * Replication under load: bursts, large snapshots, lease churn, user changes, certificate
//!   renewal and repairs.
//! * Faults: kills, takeovers, partitions, changes to a cluster, and random fault schedules.
//! * Switchover and failover with real clients, Kubernetes and Patroni.
//! * The manual's procedures that restart or replace members.
//! * The watch and ZooKeeper sources, and upgrades from earlier releases.

#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, clippy::print_stdout)]

mod archive_feeds;
mod auth_changes;
mod bursts;
mod certificates;
mod changed;
mod clients;
mod exact_history;
mod fault_proxy;
mod judge;
mod kills;
mod kubernetes;
mod lag_recorder;
mod leader_costs;
mod learner_outages;
mod ledger_costs;
mod lost;
mod manual_steps;
mod moves;
mod namespace_undo;
mod network_namespaces;
mod partitions;
mod read_only_user;
mod released;
mod repairs;
mod revision_costs;
mod schedules;
mod service_registry;
mod settings;
mod sites;
mod sizes;
mod snapshots;
mod steady_load;
mod switchovers;
mod takeovers;
mod voters;
mod watch;
mod zookeeper;
