//! The watch channels through which an instance and its source steer a replica.

use etcd_syncer_base::etcd::ids::{RaftIndex, Revision};
use etcd_syncer_model::pipeline::plan::auth::WriteAccess;
use tokio::sync::watch;
use tokio::time::Instant;

/// Clones share the channels. The replica of a command keeps the defaults.
#[derive(Clone, Debug, Default)]
pub struct ReplicaControl {
    /// The primary's revision, as last reported by its client API.
    pub primary_revision: watch::Sender<Revision>,
    /// Entries before this index are outdated: the primary was recently past them. The maximum
    /// index until a learner knows this, and 0 for sources that poll users.
    pub current_from: watch::Sender<RaftIndex>,
    /// The deadline until which the default policy replays the backlog of an outage exactly.
    pub replay_deadline: watch::Sender<Option<Instant>>,
    /// The Unix time up to which the standby was last verified to have the primary's writes. The
    /// first batch of each second stores it, as the start of a failover's margin.
    pub in_sync_at: watch::Sender<Option<u64>>,
    /// The peer URLs of the stream's other instances, which the checkpoint lists.
    pub other_instances: watch::Sender<Vec<String>>,
    /// Granted while a switchover asks for that.
    pub write_access: watch::Sender<WriteAccess>,
    /// The instance is shutting down, and has the only copy of its backlog.
    pub is_shutting_down: watch::Sender<bool>,
}

impl ReplicaControl {
    /// Forgets what applied only to the session that has ended.
    pub fn clear(&self) {
        self.primary_revision.send_replace(Revision(0));
        self.replay_deadline.send_replace(None);
    }
}
