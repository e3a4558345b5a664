//! The promotion record, which replaces the checkpoint when the standby is promoted. Pure.
//!
//! The record fences the stream. A running instance's transactions fail, because they compare the
//! checkpoint key's mod revision, and a new instance stops when it reads the record.

use etcd_syncer_base::etcd::ids::ClusterId;
use etcd_syncer_base::etcd::pb::checkpointpb;
use prost::Message as _;

use super::{Checkpoint, CheckpointError};
use crate::pipeline::scope::Prefixes;

const SEPARATE_FORMAT: u32 = 1;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Promotion {
    /// The checkpoint at the time of fencing, except for `writer` and `batch`.
    pub checkpoint: Checkpoint,
    /// When the stream was fenced, in Unix seconds.
    pub time: u64,
    pub step: PromotionStep,
    /// The standby's revision at the time of fencing, or an earlier one after the stream's last
    /// write.
    pub fenced_at: i64,
    /// The user as whom etcd-syncer logs in since the promotion; empty without auth.
    pub user: String,
    /// The revision to which the standby was bumped, above any that clients can have seen; 0 if it
    /// was not bumped that far.
    pub raised_to: i64,
    /// The number of leased keys whose create revision in an aligned standby differs from the
    /// primary's. Locks and elections are ordered by create revision, so this matters for keys that
    /// were created with their lease.
    pub strayed_keys: u64,
    /// The number of keys without a lease that were rewritten because their mod revision differed
    /// from the primary's.
    pub rewritten_keys: u64,
}

/// The record stores these numbers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, strum::FromRepr)]
#[repr(u32)]
pub enum PromotionStep {
    /// No instance can write to the stream any more.
    Fenced = 1,
    /// Every lease of the primary exists in the standby, with its original TTL.
    Granted = 2,
    /// Keys are attached to their leases.
    Attached = 3,
    /// The standby is ready for clients.
    Open = 4,
}

impl Promotion {
    /// The record of a cluster that was chosen as it is, without any replication from `replaced`.
    pub fn as_is(replaced: ClusterId, digest_key: [u8; 32], time: u64) -> Self {
        Self {
            checkpoint: Checkpoint::initial(replaced, digest_key, Prefixes::default()),
            time,
            step: PromotionStep::Open,
            fenced_at: 0,
            user: String::new(),
            raised_to: 0,
            strayed_keys: 0,
            rewritten_keys: 0,
        }
    }

    /// The highest last-seen revision for which a resumed watch starts below the promotion's
    /// compaction, and is therefore cancelled as compacted. None if there is no such revision.
    pub fn watches_cancelled_up_to(&self) -> Option<i64> {
        let hidden = self.checkpoint.merged().map_or(0, |merged| merged.required_compaction().0);
        Some(self.raised_to.max(hidden) - 2).filter(|revision| *revision > 0)
    }

    pub fn is_open(&self) -> bool {
        self.step == PromotionStep::Open
    }

    pub fn encode(&self) -> Vec<u8> {
        self.checkpoint.encode_with(Some(checkpointpb::Promotion {
            time: self.time,
            step: self.step as u32,
            fenced_at: self.fenced_at,
            user: self.user.clone(),
            raised_to: self.raised_to,
            strayed_keys: self.strayed_keys,
            rewritten_keys: self.rewritten_keys,
            ..checkpointpb::Promotion::default()
        }))
    }

    /// Decodes the promotion record of formats 4 and 5, which had its own key. `created` is the
    /// standby's revision at which that key was created.
    pub fn decode_separate(bytes: &[u8], created: i64) -> Result<Self, CheckpointError> {
        let mut record =
            checkpointpb::Promotion::decode(bytes).map_err(|_| CheckpointError::Bytes)?;
        if record.format != SEPARATE_FORMAT {
            let format = record.format;
            let version = String::new();
            return Err(CheckpointError::Format { format, version });
        }
        let crc = std::mem::take(&mut record.crc);
        if record.encoded_len() + CRC_BYTES != bytes.len()
            || crc32c::crc32c(&record.encode_to_vec()) != crc
        {
            return Err(CheckpointError::Bytes);
        }
        record.fenced_at = created;
        Self::of(Checkpoint::decode(&record.checkpoint)?, record)
    }

    pub(super) fn of(
        checkpoint: Checkpoint,
        record: checkpointpb::Promotion,
    ) -> Result<Self, CheckpointError> {
        let step = PromotionStep::from_repr(record.step).ok_or(CheckpointError::Bytes)?;
        Ok(Self {
            checkpoint,
            time: record.time,
            step,
            fenced_at: record.fenced_at,
            user: record.user,
            raised_to: record.raised_to,
            strayed_keys: record.strayed_keys,
            rewritten_keys: record.rewritten_keys,
        })
    }
}

/// The encoded size of the checksum field, including its tag.
const CRC_BYTES: usize = 5;

#[cfg(test)]
mod tests {
    use etcd_syncer_base::etcd::ids::ClusterId;

    use super::*;
    use crate::ledger::checkpoint::StreamRecord;
    use crate::pipeline::scope::Prefixes;

    #[test]
    fn promotion_round_trips_and_any_flipped_bit_is_detected() {
        for step in [
            PromotionStep::Fenced,
            PromotionStep::Granted,
            PromotionStep::Attached,
            PromotionStep::Open,
        ] {
            let written = Promotion {
                checkpoint: Checkpoint::initial(ClusterId(7), [1; 32], Prefixes::default()),
                time: 9,
                step,
                fenced_at: 9,
                user: "promoted".to_owned(),
                raised_to: 5,
                strayed_keys: 6,
                rewritten_keys: 7,
            };
            let whole = written.encode();
            assert_eq!(Checkpoint::decode(&whole), Err(CheckpointError::Promoted));
            assert_eq!(StreamRecord::decode(&whole), Ok(StreamRecord::Promoted(written)));
            for bit in 0..whole.len() * 8 {
                let mut changed = whole.clone();
                changed[bit / 8] ^= 1 << (bit % 8);
                assert!(StreamRecord::decode(&changed).is_err(), "bit {bit}");
            }
        }
    }
}
