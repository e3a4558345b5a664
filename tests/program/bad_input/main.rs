//! Tests how the binary handles wrong input that needs no cluster. `program/e2e/bad_input` has the
//! other cases.

#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::print_stdout,
    clippy::cast_possible_truncation,
    clippy::wildcard_enum_match_arm
)]

mod config_values;
mod secrets;
mod sites;
mod usage;
