//! Reads a stream's checkpoint or promotion record, and its guard policy, from the standby.

use crate::etcd::pager::BoundedRange;
use crate::exit::{Cause, Fatal};
use crate::ledger::checkpoint::{self, Checkpoint, Promotion, StreamRecord};
use crate::pipeline::freeze::GuardPolicy;
use crate::pipeline::reserved;
use crate::standby::{Failure, Guard, Standby};

/// Returns the record or its decoding error, and the guard for a transaction that replaces it.
/// `None` if the standby has no such stream.
pub async fn read_record(
    standby: &mut impl Standby,
    stream: &str,
) -> Result<Option<(Result<StreamRecord, checkpoint::CheckpointError>, Guard)>, Failure> {
    if let Some(stored) = standby.read(&reserved::checkpoint_key(stream)).await? {
        let guard = Guard::WrittenAt(stored.mod_revision);
        return Ok(Some((StreamRecord::decode(&stored.value), guard)));
    }
    let key = reserved::promotion_key(stream);
    let Some(stored) = standby.read(&key).await? else {
        return Ok(None);
    };
    let found = standby
        .read_revisions(&BoundedRange::single(&key), 1)
        .await?;
    let created = found.first().map_or(0, |(_, it)| it.created.0);
    let promotion = Promotion::decode_separate(&stored.value, created);
    let guard = Guard::SeparatePromotion(stored.mod_revision);
    Ok(Some((promotion.map(StreamRecord::Promoted), guard)))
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
    Checkpoint::decode(record).map_err(|why| match why == checkpoint::CheckpointError::Promoted {
        true => Fatal::new(promoted, why.to_string()),
        false => Fatal::new(Cause::ForeignCheckpoint, why.to_string()),
    })
}
