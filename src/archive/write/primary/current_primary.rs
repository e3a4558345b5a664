//! The interface through which the archiver watches the cluster that has the clients.

use std::path::Path;
use std::sync::Arc;

use async_trait::async_trait;
use etcd_syncer_base::etcd::ids::{ClusterId, Revision};
use etcd_syncer_base::etcd::pb::archivepb::{LeaseList, LeaseTtl};
use etcd_syncer_base::etcd::pb::storagepb::KeyValue;
use etcd_syncer_base::exit::Fatal;
use etcd_syncer_model::pipeline::resolve::AuthState;
use tokio::time::Instant;

use super::take_snapshot::Snapshots;
use super::watch_position::WatchPosition;
use crate::range::Head;

#[async_trait]
pub trait CurrentPrimary: Send + Sync {
    /// From a linearizable read.
    async fn head(&self) -> Result<Head, Fatal>;

    /// Watches all keys. Starts at the revision of `resume` if the cluster may still have that
    /// history and can catch up without harm, and otherwise now. `attempt` counts the consecutive
    /// failures.
    async fn watch(
        &self,
        resume: Option<WatchPosition>,
        attempt: usize,
    ) -> Result<OpenWatch, Fatal>;

    fn snapshots(&self, cluster: ClusterId) -> Arc<dyn Snapshots>;

    /// `known` saves a snapshot, which would be kept in `directory` while it is read.
    fn users(
        &self,
        cluster: ClusterId,
        known: Option<PolledUsers>,
        directory: &Path,
    ) -> Box<dyn UserPolls>;
}

#[async_trait]
pub trait UserPolls: Send {
    /// Waits until the next poll is due. After a failure, the next call tries another member.
    async fn next(&mut self) -> Result<PolledUsers, Fatal>;
}

#[derive(Clone, Debug)]
pub struct PolledUsers {
    pub auth: AuthState,
    pub polled_at: Instant,
    /// No change from before this time is missing.
    pub complete_at: Instant,
}

pub struct OpenWatch {
    pub cluster: ClusterId,
    /// Every later revision is delivered. A resumed watch first delivers this one again, unless it
    /// is compacted.
    pub start: Revision,
    pub is_resumed: bool,
    /// See [`WatchPosition::index_lead`].
    pub index_lead: Option<i64>,
    pub events: Box<dyn EventStream>,
}

#[async_trait]
pub trait EventStream: Send {
    async fn next(&mut self) -> Result<Delivery, WatchEnd>;
}

pub enum Delivery {
    /// The events of whole, consecutive revisions.
    Revisions { events: Vec<KeyValue>, leases: Vec<LeaseTtl> },
    /// All leases, and the TTLs of those that are new.
    Leases { listed: LeaseList, ttls: Vec<LeaseTtl> },
    /// Every revision from before this time has been delivered.
    Complete(Instant),
}

pub struct WatchEnd {
    pub error: Fatal,
    /// False if the next revisions cannot be had from a watch, as after a compaction.
    pub can_resume: bool,
}
