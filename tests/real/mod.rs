//! Tests against real etcd. `e2e` runs the etcd-syncer binary between clusters, and `commands` and
//! `manual_steps` run the documented commands. `histories` compares the evaluation of entries with
//! etcd's, `offline` and `snapshot` read etcd's files, and `peer` and `tls` test connections. The
//! three suites check that the fakes behave like etcd.

mod auth_suite;
mod chart;
mod commands;
mod e2e;
mod fake_etcd_suite;
mod histories;
mod logins;
mod manual_steps;
mod monitoring;
mod offline;
mod ordered_proposals;
mod package;
mod pagination;
mod peer;
mod slow_logins;
mod slow_padding;
mod snapshot;
mod standby_suite;
mod tls;
