//! The shared test harness: real etcd clusters and ZooKeeper ensembles, the real `etcd-syncer`
//! process, certificates, proxies, random workloads, and comparisons of a primary with its standby.
//!
//! A test binary includes it with `mod harness;` or, from its own directory, with `#[path =
//! "../harness/mod.rs"] mod harness;`.
//!
//! ```ignore
//! let pair = Pair::start(Cluster::builder(Version::V3_6).members(3), Version::V3_7).await?;
//! Workload::new(1).run(&pair.primary).await?;
//! pair.wait_same().await?;
//! ```
//!
//! Dropping a [`Cluster`] or a [`Syncer`] kills its processes and deletes its directory, even when
//! the test panics. With `ETCD_SYNCER_KEEP=1` the directory with data and logs is kept and its path
//! is printed. etcd processes are left behind only if the test process is killed with SIGKILL.

#![allow(
    dead_code,
    unused_imports,
    unreachable_pub,
    reason = "each test binary includes this module and uses a part of it"
)]

mod aligned;
mod archive;
mod auth_load;
mod binaries;
mod certificates;
mod client;
mod cluster;
mod cluster_builder;
mod compare;
mod fill;
mod grpc_proxy;
mod haproxy;
mod http;
mod identifiers;
mod installation;
mod interrupt;
mod ledger;
mod link;
mod member;
mod membership;
mod named_sites;
mod observer;
mod pair;
mod poll;
mod ports;
mod prefix_check;
mod process;
pub mod program;
mod restore;
mod s3;
mod s3_front;
mod scene;
mod secured_cluster;
mod sites;
mod source;
mod start_replication;
pub mod state_dump;
mod subcommand;
mod syncer;
mod terminal;
mod test_dir;
mod wording;
mod workload;
pub mod zookeeper;

pub use aligned::{assert_aligned, at_one_revision, merged};
pub use archive::{Archive, assert_identical, flush_archive};
pub use auth_load::Load;
pub use binaries::{Binaries, Version, cases, on};
pub use certificates::{Authority, CertificateSpec, Files};
pub use client::{connect, is_unavailable, standby};
pub use cluster::Cluster;
pub use cluster_builder::ClusterBuilder;
pub use compare::{
    Keys, LeaseInfo, Leases, META_PREFIX, Stored, assert_same_keys_and_values, assert_same_leases,
    damage_standby, is_leader_signal, key_differences, known_leases, lease_differences, put_last,
    read_keys, read_keys_at, read_leases, read_standby_leases, wait_same,
    wait_same_keys_and_values,
};
pub use fill::fill;
pub use grpc_proxy::GrpcProxy;
pub use haproxy::Haproxy;
pub use http::{Response, get as http_get};
pub use identifiers::{assert_fails, error_id, step_ids};
pub use installation::{Direction, Installation};
pub use interrupt::unless_interrupted;
pub use ledger::ledger;
pub use link::Link;
pub use named_sites::{NamedSites, Site};
pub use observer::{Observations, Observer};
pub use pair::{Pair, PairBuilder, as_strs, clusters, secured_pair};
pub use poll::{Fatal, PATIENCE, bound, eventually};
pub use ports::free_port;
pub use prefix_check::{PrefixCheck, compare_at_checkpoint};
pub use process::Process;
pub use s3::{S3, S3_SECRET};
pub use s3_front::{Quirks, S3Front};
pub use scene::{Scene, SceneOutcome};
pub use secured_cluster::{HOST, LEARNER, Login, PASSWORD, REVOKED, SYNCER, Security};
pub use sites::Sites;
pub use source::Source;
pub use start_replication::{
    attach, attach_both, attach_pair, attach_seeded, attach_within, primary_args, seed,
    wait_in_sync, wait_phase,
};
pub use subcommand::{
    SMALL_MARGIN, STREAM, command, command_without_stream, report, report_via,
    run_killed_at_each_step, run_quoted_commands, run_until_step, run_until_step_with,
};
pub use syncer::{Host, Syncer, SyncerBuilder, binary};
pub use terminal::Terminal;
pub use wording::{assert_wording, assert_wording_and_numbers};
pub use workload::{Counters, Op, OpStream, Workload};
