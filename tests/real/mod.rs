//! Parts of the program, and the whole of it, against real etcd.

mod auth_suite;
mod commands;
mod e2e;
mod guide;
mod histories;
mod logins;
mod monitoring;
mod offline;
mod package;
mod pages;
mod peer;
mod proposals;
mod snapshot;
mod standby_suite;
mod tls;
