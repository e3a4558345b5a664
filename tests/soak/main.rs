//! What takes minutes, and so has a target of its own: what a learner costs its primary (its
//! presence, its stop and its death, side by side with a primary that has none), large snapshots and
//! absences, whatever may happen to a primary while entries wait, the load of a service registry,
//! writes while users change, clients of the official library and of Kubernetes that are moved, a
//! control plane and a loaded primary that are lost, comparisons of both clusters under load, a
//! process that is killed a hundred times, two replicas that take over from each other as often, cut
//! links, certificates that are renewed, recorded clients across moves, and upgrades from released
//! versions.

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
