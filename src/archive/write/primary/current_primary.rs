//! The interface through which the archiver watches the cluster that has the clients.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;

use async_trait::async_trait;
use etcd_syncer_base::etcd::ids::{ClusterId, MemberId, Revision};
use etcd_syncer_base::etcd::pb::archivepb::{LeaseList, LeaseTtl};
use etcd_syncer_base::etcd::pb::storagepb::KeyValue;
use etcd_syncer_base::exit::Fatal;
use etcd_syncer_model::pipeline::resolve::AuthState;
use tokio::time::Instant;

use super::take_snapshot::Snapshots;
use super::watch_position::WatchPosition;
use crate::range::Head;

/// The cluster that has the clients. After a move, this is the promoted standby.
#[async_trait]
pub trait CurrentPrimary: Send + Sync {
    /// Returns the cluster's current position, from a linearizable read.
    async fn head(&self) -> Result<Head, Fatal>;

    /// Opens a watch of all keys. The watch starts at the revision of `resume` if the cluster may
    /// still have that history and can catch up without harm, and otherwise at the current
    /// revision. `attempt` counts the consecutive failures. A `distrusted` member serves the watch
    /// only if no other member responds.
    async fn watch(
        &self,
        resume: Option<WatchPosition>,
        distrusted: &BTreeSet<MemberId>,
        attempt: usize,
    ) -> Result<OpenWatch, Fatal>;

    /// Returns the source of the bases for a watch of `cluster`.
    fn snapshots(&self, cluster: ClusterId) -> Arc<dyn Snapshots>;

    /// Starts to poll the users and roles. If `known` is passed, the first poll needs no snapshot.
    /// A snapshot is kept in `directory` while it is read.
    fn users(
        &self,
        cluster: ClusterId,
        known: Option<PolledUsers>,
        directory: &Path,
    ) -> Box<dyn UserPolls>;
}

#[async_trait]
pub trait UserPolls: Send {
    /// Waits until the next poll is due, and returns its result. After a failure, the next call
    /// tries another member. A `distrusted` member is polled only if no other member responds.
    async fn next(&mut self, distrusted: &BTreeSet<MemberId>) -> Result<PolledUsers, Fatal>;
}

/// The users, the roles and the auth setting, as one poll has found them.
#[derive(Clone, Debug)]
pub struct PolledUsers {
    pub auth: AuthState,
    pub polled_at: Instant,
    /// No change from before this time is missing.
    pub complete_at: Instant,
}

/// A watch that the primary has accepted.
pub struct OpenWatch {
    pub cluster: ClusterId,
    /// The watch delivers every revision after this one. A resumed watch first delivers this
    /// revision again, unless it is compacted.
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

/// One item of a watch's stream.
pub enum Delivery {
    /// The events of whole, consecutive revisions.
    Revisions { events: Vec<KeyValue>, leases: Vec<LeaseTtl> },
    /// All leases, and the TTLs of the new leases.
    Leases { listed: LeaseList, ttls: Vec<LeaseTtl> },
    /// Every revision from before this time has been delivered.
    Complete(Instant),
}

/// The reason why a watch has ended.
pub struct WatchEnd {
    pub error: Fatal,
    /// False if no watch can deliver the next revisions, as after a compaction.
    pub can_resume: bool,
}
