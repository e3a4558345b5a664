//! Tests of the libraries against real etcd. `histories` compares the evaluation of entries with
//! etcd's, `offline` and `snapshot` read etcd's files, and `peer` and `tls` test connections. The
//! three suites check that the fakes behave like etcd.

#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::print_stdout,
    clippy::cast_possible_truncation,
    clippy::wildcard_enum_match_arm
)]

mod archive_stores;
mod auth_suite;
mod fake_etcd_suite;
mod histories;
mod offline;
mod ordered_proposals;
mod overtaken_rejoin;
mod overtaken_undo;
mod pagination;
mod peer;
mod slow_logins;
mod slow_padding;
mod snapshot;
mod standby_suite;
mod tls;
