//! Reads the state of every stream from the records and leases in a standby, without contacting any
//! instance. Never writes. IO.
//!
//! An instance publishes its status address in a key beside the checkpoint, because earlier
//! versions reject a checkpoint with an unknown field. A passive instance announces itself with a
//! lease without keys, which creates no revision.

use etcd_syncer_base::etcd::ids::LeaseId;
use etcd_syncer_base::etcd::url::canonical;
use etcd_syncer_base::text::Message;
use etcd_syncer_model::ledger::checkpoint::{Checkpoint, Phase, StreamRecord};
use etcd_syncer_model::pipeline::reserved;
use etcd_syncer_model::pipeline::scope::ForeignPrimary;
use etcd_syncer_net::client::{Cluster, Failure};
use etcd_syncer_replica::read_record;
use etcd_syncer_replica::standby::shared::stream_names;
use etcd_syncer_replica::standby::{EtcdStandby, lock_lease_id};
use futures_util::stream::{self, StreamExt as _, TryStreamExt as _};
use serde::Serialize;

/// Each reader has its own connection.
const READERS: usize = 8;

#[derive(Debug, Serialize)]
pub struct StoredStream {
    pub name: String,
    pub state: StoredState,
    /// Why the record is unreadable.
    pub error: Option<Message>,
    pub checkpoint: Option<StoredCheckpoint>,
    /// Whether an instance holds the lock.
    pub is_locked: bool,
    /// The stream's instances, starting with the last writer.
    pub replicas: Vec<StoredReplica>,
    /// The number of passive instances. Those of a source without a learner count as one.
    pub waiting: usize,
    pub status_addresses: Vec<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum StoredState {
    Streaming,
    Installing,
    Promoting,
    Promoted,
    Unreadable,
}

#[derive(Debug, Serialize)]
pub struct StoredCheckpoint {
    pub primary_cluster_id: String,
    pub scope: String,
    pub index: u64,
    pub revision: i64,
    /// The age of the checkpoint. Compares the writer's clock with the local clock, so it includes
    /// any skew.
    pub seconds_ago: Option<f64>,
    #[serde(skip)]
    pub foreign_primary: Option<ForeignPrimary>,
    #[serde(skip)]
    pub is_shared: bool,
}

#[derive(Debug, Serialize)]
pub struct StoredReplica {
    pub url: String,
    pub is_waiting: bool,
}

/// The lease that a passive instance renews while it waits for the lock.
pub fn waiting_lease(stream: &str, url: &str) -> LeaseId {
    // No stream name contains NUL, so this cannot collide with a lock's lease.
    lock_lease_id(&format!("{stream}\0waiting\0{}", canonical(url)))
}

/// All streams of a standby.
pub async fn stored_streams(standby: &Cluster) -> Result<Vec<StoredStream>, Failure> {
    let names = stream_names(standby).await?;
    let shares = names.chunks(names.len().div_ceil(READERS).max(1));
    let readers = stream::iter(shares).map(async |names| {
        let mut member = EtcdStandby::new(standby.member(standby.endpoint()));
        let mut streams = Vec::new();
        for name in names {
            streams.extend(read(&mut member, name).await?);
        }
        Ok(streams)
    });
    readers.buffered(READERS).try_concat().await
}

async fn read(member: &mut EtcdStandby, name: &str) -> Result<Option<StoredStream>, Failure> {
    let Some(stored) = read_record(member, name).await? else {
        return Ok(None);
    };
    let record = stored.record.map(|record| match record {
        StreamRecord::Following(checkpoint) if checkpoint.phase == Phase::Streaming => {
            (StoredState::Streaming, checkpoint)
        }
        StreamRecord::Following(checkpoint) => (StoredState::Installing, checkpoint),
        StreamRecord::Promoted(promotion) if promotion.is_open() => {
            (StoredState::Promoted, promotion.checkpoint)
        }
        StreamRecord::Promoted(promotion) => (StoredState::Promoting, promotion.checkpoint),
    });
    let error = record.as_ref().err().map(Message::plain);
    let (state, checkpoint) = record.ok().unzip();
    let standby = member.cluster();
    let mut replicas = Vec::new();
    let status_key = reserved::status_key(name);
    let (is_locked, is_client_waiting, addresses) = tokio::try_join!(
        standby.has_lease(lock_lease_id(name)),
        standby.has_lease(waiting_lease(name, "")),
        standby.read(&status_key),
    )?;
    let addresses = addresses.map(|stored| String::from_utf8_lossy(&stored.value).into_owned());
    let addresses = addresses.iter().flat_map(|list| list.split(','));
    let is_promoted = matches!(state, Some(StoredState::Promoting | StoredState::Promoted));
    let followed = checkpoint.as_ref().filter(|_| !is_promoted);
    if let Some(holder) = followed.and_then(|checkpoint| checkpoint.holder.as_ref()) {
        for url in [&holder.url].into_iter().chain(&holder.others) {
            replicas.push(StoredReplica {
                url: canonical(url),
                is_waiting: standby.has_lease(waiting_lease(name, url)).await?,
            });
        }
    }
    Ok(Some(StoredStream {
        name: name.to_owned(),
        state: state.unwrap_or(StoredState::Unreadable),
        error,
        checkpoint: checkpoint.as_ref().map(StoredCheckpoint::of),
        is_locked,
        waiting: usize::from(is_client_waiting)
            + replicas.iter().filter(|replica| replica.is_waiting).count(),
        status_addresses: addresses.map(str::to_owned).collect(),
        replicas,
    }))
}

impl StoredCheckpoint {
    fn of(checkpoint: &Checkpoint) -> Self {
        let age = super::readings::unix_now() - checkpoint.time as f64;
        Self {
            primary_cluster_id: checkpoint.primary.to_string(),
            scope: checkpoint.scope.to_string(),
            index: checkpoint.index.0,
            revision: checkpoint.revision.0,
            seconds_ago: (checkpoint.time > 0).then_some(age.max(0.0)),
            is_shared: checkpoint.scope.mode.is_shared(),
            foreign_primary: checkpoint.scope.mode.traits().foreign_primary,
        }
    }
}
