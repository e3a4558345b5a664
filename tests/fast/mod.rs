//! Tests of several modules together, without etcd: against a fake standby (`fake_*`,
//! `auth_model`), scripted peers (`peer`), a simulation and stored fixtures. `crash` injects
//! crashes and lost responses, and `tidy` checks the source code's conventions.

mod aligned;
mod archive;
mod archive_simulation;
mod auth_crash;
mod auth_faults;
pub(crate) mod auth_model;
mod auth_ownership;
mod auth_transitions;
mod crash;
pub(crate) mod fake_auth;
mod fake_leases;
pub(crate) mod fake_standby;
mod first_contact;
mod harness_checks;
mod identifiers;
mod import_graph;
mod library_paths;
pub(crate) mod peer;
mod real_entries;
pub(crate) mod requests;
mod simulation;
pub(crate) mod snapshot;
mod summarised_archive;
mod tidy;
mod tls;
mod writer_faults;
