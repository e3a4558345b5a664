//! Replicates an etcd cluster (the primary) into an independent one (the standby), as a raft
//! learner of the primary.
//!
//! This crate has the command line. The rest of the program is in the other crates under `src`,
//! which `docs/development/architecture.md` describes.
//!
//! These libraries serve the program and its tests, and change with every release. Only the
//! program's inputs, outputs and stored formats are stable: see `docs/guides/upgrading.md`.

pub mod cli;
