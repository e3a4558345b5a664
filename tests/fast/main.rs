//! The tests that run no etcd, in a binary of their own that builds quickly.

#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::print_stdout,
    clippy::cast_possible_truncation,
    clippy::wildcard_enum_match_arm
)]

// Files that `tests/main.rs` shares are `crate::fast::..` in both binaries.
#[path = "mod.rs"]
mod fast;
#[path = "../harness/mod.rs"]
mod harness;
