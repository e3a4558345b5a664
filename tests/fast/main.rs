//! The test binary for the fast tests, which run no etcd. It is separate so that it builds quickly.

#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::print_stdout,
    clippy::cast_possible_truncation,
    clippy::wildcard_enum_match_arm
)]

// Files shared with `tests/real/main.rs` must be `crate::fast::..` in both binaries.
#[path = "mod.rs"]
mod fast;
