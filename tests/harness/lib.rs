//! The shared test harness: real etcd clusters and ZooKeeper ensembles, the real `etcd-syncer`
//! process, certificates, proxies, random workloads, and comparisons of a primary with its standby.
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
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::print_stdout,
    clippy::cast_possible_truncation,
    clippy::wildcard_enum_match_arm
)]

mod aged_archive;
mod aligned;
mod api_server;
mod archive;
mod auth_load;
mod azurite;
mod binaries;
mod binary_under_test;
mod bucket;
mod certificates;
mod client;
mod cluster;
mod cluster_builder;
mod command_output;
mod compare;
mod distance;
mod fill;
mod front;
pub mod go_client;
mod grpc_proxy;
mod haproxy;
mod http;
mod identifiers;
mod installation;
mod interrupt;
mod invocation;
mod ledger;
mod link;
pub mod manual;
mod member;
mod membership;
mod memory_s3;
mod named_sites;
mod observer;
mod old_cluster;
mod pair;
mod permissions;
mod poll;
mod ports;
mod prefix_check;
mod process;
pub mod program;
mod recorded_members;
pub mod report_wording;
mod repository;
mod restore;
mod s3;
mod s3_front;
mod scene;
mod secured_cluster;
mod sites_file;
mod source;
pub mod sources;
mod start_replication;
pub mod state_dump;
mod subcommand;
mod syncer;
mod tcp_proxy;
mod terminal;
mod test_dir;
pub mod tools;
mod uncommitted;
mod way_back;
mod wording;
mod workload;
pub mod zookeeper;

pub use aged_archive::{SEGMENTS_PER_DAY, add_past};
pub use aligned::{assert_aligned, at_one_revision, merged};
pub use api_server::ApiServer;
pub use archive::{Archive, NEW_KEY, OLD_KEY, assert_identical, flush_archive};
pub use auth_load::Load;
pub use azurite::{AZURE_KEY, Azurite};
pub use binaries::{Binaries, Version, cases, on};
pub use binary_under_test::binary;
pub use bucket::{Bucket, Provider};
pub use certificates::{Authority, CertificateSpec, Files};
pub use client::{connect, is_unavailable, standby};
pub use cluster::Cluster;
pub use cluster_builder::ClusterBuilder;
pub use command_output::{Capture, CaptureBlocking, CommandOutput};
pub use compare::{
    Keys, LeaseInfo, Leases, META_PREFIX, Stored, assert_same_keys_and_values, assert_same_leases,
    damage_standby, is_leader_signal, key_differences, known_leases, lease_differences, put_last,
    read_keys, read_keys_at, read_leases, read_standby_leases, wait_same,
    wait_same_keys_and_values,
};
pub use distance::at_distance;
pub use fill::fill;
pub use front::{Front, Proxy, Way};
pub use grpc_proxy::GrpcProxy;
pub use haproxy::Haproxy;
pub use http::{Response, get as http_get};
pub use identifiers::{error_id, step_ids};
pub use installation::{Direction, Installation};
pub use interrupt::unless_interrupted;
pub use invocation::Invocation;
pub use ledger::ledger;
pub use link::Link;
pub use memory_s3::{MemoryS3, Requests};
pub use named_sites::{NamedSites, Site};
pub use observer::{Observations, Observer};
pub use pair::{Pair, PairBuilder, as_strs, clusters, secured_pair};
pub use permissions::permissions_once_open;
pub use poll::{Fatal, PATIENCE, bound, eventually};
pub use ports::free_port;
pub use prefix_check::{PrefixCheck, compare_at_checkpoint};
pub use process::Process;
pub use recorded_members::unpack_members;
pub use repository::repository;
pub use s3::{S3, S3_SECRET};
pub use s3_front::{Quirks, S3Front};
pub use scene::{Scene, SceneOutcome};
pub use secured_cluster::{HOST, LEARNER, Login, PASSWORD, REVOKED, SYNCER, Security};
pub use sites_file::SitesFile;
pub use source::Source;
pub use start_replication::{
    attach, attach_both, attach_pair, attach_seeded, attach_within, primary_args, seed,
    wait_in_sync, wait_phase,
};
pub use subcommand::{
    BlockedCommand, SMALL_MARGIN, STREAM, command, command_via, command_without_stream, report,
    report_via, run_killed_at_each_step, run_quoted_commands, run_resync, run_until_step,
    run_until_step_with,
};
pub use syncer::{Host, Syncer, SyncerBuilder};
pub use tcp_proxy::TcpProxy;
pub use terminal::Terminal;
pub use uncommitted::kill_with_uncommitted_puts;
pub use way_back::WayBack;
pub use wording::{assert_wording, assert_wording_and_numbers};
pub use workload::{Counters, OpStream, Workload};
