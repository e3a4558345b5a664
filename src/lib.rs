//! Replicates an etcd cluster (the primary) into an independent one (the standby), as a raft
//! learner of the primary.
//!
//! `docs/development/architecture.md` describes the data flow, the modules and the invariants. To
//! follow the code, start at [`daemon`] for `etcd-syncer run`, and at [`command`] for the other
//! subcommands.
//!
//! This library serves the program and its tests, and changes with every release. Only the
//! program's inputs, outputs and stored formats are stable: see `docs/guides/upgrading.md`.
#![cfg_attr(
    test,
    allow(
        clippy::unwrap_used,
        clippy::expect_used,
        clippy::panic,
        clippy::cast_possible_truncation,
        clippy::cast_sign_loss,
        clippy::wildcard_enum_match_arm
    )
)]

pub mod archive;
pub mod cli;
pub mod client;
pub mod command;
pub mod config;
pub mod daemon;
pub mod etcd;
pub mod exit;
pub mod ledger;
pub mod peer;
pub mod pipeline;
pub mod replica;
pub mod roles;
mod service_files;
pub mod snapshot;
pub mod source;
pub mod standby;
pub mod status;
pub mod text;
pub mod tls;
pub mod zookeeper;
