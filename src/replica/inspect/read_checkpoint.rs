//! Reads a stream's checkpoint or promotion record, and its guard policy, from the standby.

use etcd_syncer_base::etcd::pager::BoundedRange;
use etcd_syncer_base::exit::{Cause, Fatal};
use etcd_syncer_base::text::Message;
use etcd_syncer_model::ledger::checkpoint::{Checkpoint, CheckpointError, Promotion, StreamRecord};
use etcd_syncer_model::pipeline::freeze::GuardPolicy;
use etcd_syncer_model::pipeline::reserved;
use etcd_syncer_net::client::Cluster;

use crate::standby::{Failure, Guard, Standby};

/// A stream's record, or one kind of it, as it was read from a cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoredRecord<T = StreamRecord> {
    pub record: T,
    /// The guard for a transaction that replaces this record.
    pub guard: Guard,
}

impl StoredRecord {
    /// Returns `None` while the stream is replicating.
    pub fn promotion(self) -> Option<StoredRecord<Promotion>> {
        Some(StoredRecord { record: self.record.promotion()?, guard: self.guard })
    }
}

impl StoredRecord<Result<StreamRecord, CheckpointError>> {
    pub fn decoded(self) -> Result<StoredRecord, CheckpointError> {
        Ok(StoredRecord { record: self.record?, guard: self.guard })
    }
}

/// Reads a stream's record in any released format. An unreadable record is returned as its decoding
/// error, so that it can still be replaced. `None` if the standby has no such stream.
pub async fn read_record(
    standby: &mut impl Standby,
    stream: &str,
) -> Result<Option<StoredRecord<Result<StreamRecord, CheckpointError>>>, Failure> {
    if let Some(stored) = standby.read(&reserved::checkpoint_key(stream)).await? {
        return Ok(Some(StoredRecord {
            record: StreamRecord::decode(&stored.value),
            guard: Guard::WrittenAt(stored.mod_revision),
        }));
    }
    let key = reserved::promotion_key(stream);
    let Some(stored) = standby.read(&key).await? else {
        return Ok(None);
    };
    let found = standby.read_revisions(&BoundedRange::single(&key), 1).await?;
    let created = found.first().map_or(0, |(_, revisions)| revisions.created.0);
    let promotion = Promotion::decode_separate(&stored.value, created);
    Ok(Some(StoredRecord {
        record: promotion.map(StreamRecord::Promoted),
        guard: Guard::SeparatePromotion(stored.mod_revision),
    }))
}

/// Like [`read_record`], but an unreadable record is a permanent failure.
pub async fn read_valid_record(
    standby: &mut impl Standby,
    stream: &str,
) -> Result<Option<StoredRecord>, Failure> {
    read_record(standby, stream)
        .await?
        .map(StoredRecord::decoded)
        .transpose()
        .map_err(|error| Failure::Refused(Message::plain(error)))
}

/// Reads the checkpoint of a replicating stream with one request. `None` if the stream does not
/// exist, was promoted, or has an unreadable record.
pub async fn find_checkpoint(
    cluster: &Cluster,
    stream: &str,
) -> Result<Option<Checkpoint>, Failure> {
    let stored = cluster.read(&reserved::checkpoint_key(stream)).await?;
    Ok(stored.and_then(|stored| Checkpoint::decode(&stored.value).ok()))
}

/// The policy for guarding the old primary. `None` before the standby is opened for clients, and
/// after the guard was lifted.
pub async fn read_guard_policy(
    standby: &mut impl Standby,
    stream: &str,
) -> Result<Option<GuardPolicy>, Failure> {
    let stored = standby.read(&reserved::guard_key(stream)).await?;
    Ok(stored.map(|stored| GuardPolicy::decode(&stored.value)))
}

/// Decodes the checkpoint of an active stream. Fails with the cause `promoted` if the record is
/// a promotion.
pub fn decode_active_checkpoint(record: &[u8], promoted: Cause) -> Result<Checkpoint, Fatal> {
    Checkpoint::decode(record).map_err(|error| {
        let cause =
            if error == CheckpointError::Promoted { promoted } else { Cause::ForeignCheckpoint };
        Fatal::new(cause, error.to_string())
    })
}
