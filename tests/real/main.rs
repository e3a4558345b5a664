//! The test binary for the libraries against real etcd. `tests/README.md` explains which
//! suite a new test belongs in.

#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::print_stdout,
    clippy::cast_possible_truncation,
    clippy::wildcard_enum_match_arm
)]

#[allow(dead_code, reason = "the simulation of moves uses the rest")]
#[path = "../moves/fake_etcd/mod.rs"]
mod fake_etcd;
#[path = "mod.rs"]
mod real;

/// Fakes and helpers that are shared with the fast tests. These files contain no tests.
#[allow(dead_code, reason = "the fast tests use the rest")]
#[path = "../fast"]
mod fast {
    pub(crate) mod auth_model;
    pub(crate) mod fake_auth;
    mod fake_leases;
    pub(crate) mod fake_standby;

    pub(crate) mod peer {
        mod fake_member;
        pub(crate) mod harness;
        pub(crate) mod learner_task;
        mod raw_client;
    }

    pub(crate) mod snapshot {
        pub(crate) mod compare;
        pub(crate) mod judge;
    }
}
