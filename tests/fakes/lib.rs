//! The fakes and reference implementations that several test binaries share. The suites in
//! `tests/real` check that they behave like etcd.

#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::print_stdout,
    clippy::cast_possible_truncation,
    clippy::wildcard_enum_match_arm
)]

pub mod auth_model;
pub mod fake_auth;
pub mod fake_etcd;
mod fake_leases;
pub mod fake_standby;
pub mod peer;
pub mod snapshot;
