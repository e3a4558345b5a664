//! Tests of several modules together, without etcd: against a fake standby, scripted peers
//! (`peer`), a simulation and stored fixtures. `crash` injects crashes and lost responses, and
//! `tidy` checks the source code's conventions.

#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::print_stdout,
    clippy::cast_possible_truncation,
    clippy::wildcard_enum_match_arm
)]

mod aligned;
mod archive;
mod archive_simulation;
mod auth_crash;
mod auth_faults;
mod auth_ownership;
mod auth_transitions;
mod crash;
mod first_contact;
mod harness_checks;
mod identifiers;
mod import_graph;
mod peer;
mod read_only_standby;
mod real_entries;
mod requests;
mod simulation;
mod snapshot;
mod summarised_archive;
mod tidy;
mod tls;
mod writer_faults;
