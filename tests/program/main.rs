//! Tests of the `etcd-syncer` binary against real etcd. `e2e` runs it between clusters, `commands`
//! and `manual_steps` run the documented commands, and the others test what `deploy` ships.

#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::print_stdout,
    clippy::cast_possible_truncation,
    clippy::wildcard_enum_match_arm
)]

mod chart;
mod commands;
mod e2e;
mod logins;
mod manual_steps;
mod monitoring;
mod name_service;
mod package;
mod prerequisites;
mod systemd;
