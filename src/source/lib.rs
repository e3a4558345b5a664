//! The sources of changes: where a stream reads its primary.
//!
//! [`raft`], [`watch`] and [`zookeeper`] implement [`Source`], and the daemon runs all three in
//! one life cycle. A new source needs a directory here, its options in `config`, an arm in
//! [`Configured`], and a row in the tables of `config/source.rs`, `ledger/checkpoint/source.rs` and
//! `status/page/source_kinds.rs`. [`files`] replays snapshots and logs once and without the lock,
//! so it does not implement the trait.
#![cfg_attr(test, allow(clippy::cast_possible_truncation, clippy::wildcard_enum_match_arm))]

mod blocking;
mod context;
mod control;
pub mod files;
mod interface;
mod phase;
pub mod primary_auth;
pub mod raft;
pub mod seed;
mod snapshot_file;
pub mod trusted_endpoints;
pub mod watch;
pub mod zookeeper;

use std::sync::Arc;

use async_trait::async_trait;

pub use context::Context;
pub use control::Control;
pub use interface::{Identity, NewHistory, OpenSource, Outcome, Primary, Session, Source, Stop};
pub use phase::Event;
pub use watch::command_signals::announced_traits;

use etcd_syncer_base::exit::Fatal;
use etcd_syncer_config::{SourceConfig, ZooKeeperSettings};

/// Opens the source that `--source` selects.
pub struct Configured;

#[async_trait]
impl OpenSource for Configured {
    async fn open(&self, context: &Context, is_first: bool) -> Result<Arc<dyn Source>, Fatal> {
        Ok(match &context.config.source {
            SourceConfig::Raft(peers) => {
                Arc::new(raft::RaftSource::bind(context, peers, is_first).await?)
            }
            SourceConfig::Watch(primary, settings) => {
                Arc::new(watch::WatchSource::new(context, primary, *settings))
            }
            SourceConfig::ZooKeeper(settings) => Arc::new(ZooKeeperSettings::clone(settings)),
        })
    }
}
