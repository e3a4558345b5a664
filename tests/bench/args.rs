//! The benchmark's command line.

use std::path::PathBuf;

use clap::{Parser, ValueEnum};

use crate::follow::Load;
use crate::lag::Standby;
use crate::large::Shape;
use crate::tool::Kind;
use crate::traffic::Traffic;

/// Compares the modes of etcd-syncer with etcdctl make-mirror on this machine.
#[derive(Debug, Parser)]
#[command(name = "bench")]
pub(crate) struct Args {
    /// Version of etcd, from 3.4 to 3.7. [default: the newest]
    #[arg(long, value_name = "X.Y")]
    pub(crate) etcd: Option<String>,
    #[arg(
        long,
        value_delimiter = ',',
        default_value = "copy,follow,lag,recover,large,restore,restore-day,archive-costs,\
                         archive-age,undo,reading,feed-change,lease-turnover,registrations,moves,\
                         exact-copy,leased-pause"
    )]
    pub(crate) parts: Vec<Part>,
    #[arg(long, value_delimiter = ',', default_value = "full,paced,light")]
    pub(crate) loads: Vec<Load>,
    #[arg(
        long,
        value_delimiter = ',',
        default_value = "ordered,archive,any,client-api,watch,mirror"
    )]
    pub(crate) modes: Vec<Kind>,
    /// The set-ups of the part `lag`.
    #[arg(
        long,
        value_delimiter = ',',
        default_value = "seeded,empty,filtered,shared,watch,mirror"
    )]
    pub(crate) standbys: Vec<Standby>,
    /// The loads of the part `lag`.
    #[arg(
        long,
        value_delimiter = ',',
        default_value = "new-keys,hot-key,busy-lock,registrations,kubernetes"
    )]
    pub(crate) traffic: Vec<Traffic>,
    /// The databases of the part `large`, which needs 12 GB of memory and 10 GB of disk.
    #[arg(long, value_delimiter = ',', default_value = "few,many,kubernetes")]
    pub(crate) shapes: Vec<Shape>,
    /// Seconds of each load, and of the outage before a promotion.
    #[arg(long, default_value_t = 60)]
    pub(crate) seconds: u64,
    /// Members of each primary.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u8).range(1..=5))]
    pub(crate) members: u8,
    /// Keys of the first copy, and revisions of the backlog.
    #[arg(long, default_value_t = 100_000)]
    pub(crate) keys: u64,
    /// Bytes in each value.
    #[arg(long, default_value_t = 256)]
    pub(crate) value_bytes: usize,
    /// Start all members with --unsafe-no-fsync.
    #[arg(long)]
    pub(crate) no_fsync: bool,
    /// Concurrent writers.
    #[arg(long, default_value_t = 64)]
    pub(crate) writers: usize,
    /// The absolute path of Gardener's etcdbrctl, for the part `restore`.
    #[arg(long, value_name = "FILE")]
    pub(crate) etcdbrctl: Option<PathBuf>,
    /// The absolute path of another etcd-syncer, for `follow`, `lag`, `registrations`, `moves`,
    /// `exact-copy`, `leased-pause`, `restore`, `restore-day`, `archive-costs` and `undo`.
    #[arg(long, value_name = "FILE")]
    pub(crate) baseline: Option<String>,
    /// Write all figures to this file as JSON.
    #[arg(long, value_name = "FILE")]
    pub(crate) json: Option<PathBuf>,
    /// One more argument for etcd-syncer, such as --syncer-arg=--batch-ops-max=126.
    #[arg(long, value_name = "ARG", allow_hyphen_values = true)]
    pub(crate) syncer_arg: Vec<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Part {
    Copy,
    Follow,
    Lag,
    Recover,
    Large,
    Restore,
    RestoreDay,
    Encryption,
    ArchiveCosts,
    ArchiveAge,
    Undo,
    Reading,
    FeedChange,
    LeaseTurnover,
    Registrations,
    Moves,
    ExactCopy,
    LeasedPause,
}
