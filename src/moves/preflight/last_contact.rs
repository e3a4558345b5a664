//! Reads from the standby when it was last in sync, and how fast the primary wrote until then.
//! Earlier versions of the checkpoint show the rate.

use etcd_syncer_model::ledger::checkpoint::{Checkpoint, StreamRecord};
use etcd_syncer_model::pipeline::reserved;
use etcd_syncer_net::client::{Cluster, Failure};
use etcd_syncer_replica::{LeaseSignal, unix_now};
use futures_util::future::{try_join, try_join_all};

use crate::context::assessment::Assessment;
use crate::context::lost_contact::LostContact;

/// An interrupted or aborted command has rewritten the checkpoint a few times, with a new time.
const REWRITES_MAX: usize = 16;
/// How many revisions before the last write the rate is sampled.
const DISTANCES: [i64; 5] = [1 << 10, 1 << 12, 1 << 14, 1 << 16, 1 << 18];
/// A shorter burst does not count as the primary's rate.
const SPAN_SECONDS_MIN: u64 = 10;

/// One version of the stream's checkpoint.
struct Version {
    checkpoint: Checkpoint,
    written_at: i64,
}

pub(super) async fn find_lost_contact(
    standby: &Cluster,
    stream: &str,
    assessment: &Assessment,
) -> Result<LostContact, Failure> {
    if assessment.is_open() || assessment.knows_last_revision() {
        return Ok(LostContact::default());
    }
    if assessment.checkpoint.is_rejoining() {
        return Ok(LostContact::UNKNOWN);
    }
    let Some(last) = last_replicated(standby, stream, assessment).await? else {
        return Ok(LostContact::UNKNOWN);
    };
    let key = reserved::in_sync_key(stream);
    let (leases, stored) = try_join(standby.leases(), standby.read(&key)).await?;
    let signalled = |signal| LeaseSignal::value_of(signal, &leases, stream);
    let stored = stored.and_then(|stored| str::from_utf8(&stored.value).ok()?.parse().ok());
    let in_sync_at = stored.max(signalled(LeaseSignal::LastInSync).map(u64::from));
    let contact = last.checkpoint.time.max(in_sync_at.unwrap_or(0));
    let revisions = DISTANCES.map(|distance| last.written_at - distance);
    let reads = revisions.iter().filter(|revision| **revision > 0);
    let earlier =
        try_join_all(reads.map(|revision| version_at(standby, stream, *revision))).await?;
    let rates = earlier.iter().flatten().map(|earlier| {
        let seconds = contact.saturating_sub(earlier.checkpoint.time);
        earlier.checkpoint.distance_to(last.checkpoint.revision) / seconds.max(SPAN_SECONDS_MIN)
    });
    Ok(LostContact {
        seconds: unix_now().saturating_sub(in_sync_at.unwrap_or(last.checkpoint.time)),
        is_verified: in_sync_at.is_some(),
        revisions_per_second: rates.max().unwrap_or_default(),
        primary_revision: signalled(LeaseSignal::PrimaryRevision)
            .map_or(0, |low| with_lower_half(last.checkpoint.revision.0, low)),
    })
}

/// The revision with these lower 32 bits that is closest to `near`.
#[allow(clippy::cast_possible_truncation, reason = "only the lower half is compared")]
fn with_lower_half(near: i64, low: u32) -> i64 {
    near + i64::from(low.cast_signed().wrapping_sub(near as i32))
}

/// The version that first had the standby's present position, as far as the history reaches.
async fn last_replicated(
    standby: &Cluster,
    stream: &str,
    assessment: &Assessment,
) -> Result<Option<Version>, Failure> {
    // Revision 0 is the latest.
    let mut last = version_at(standby, stream, 0).await?;
    for _ in 0..REWRITES_MAX {
        let Some(Version { written_at, .. }) = last else {
            break;
        };
        match version_at(standby, stream, written_at - 1).await? {
            Some(earlier) if earlier.checkpoint.index >= assessment.checkpoint.index => {
                last = Some(earlier);
            }
            Some(_) | None => break,
        }
    }
    Ok(last)
}

/// `None` if the revision is compacted, or has no checkpoint that this version can read.
async fn version_at(
    standby: &Cluster,
    stream: &str,
    revision: i64,
) -> Result<Option<Version>, Failure> {
    let key = reserved::checkpoint_key(stream);
    let stored = match standby.read_at(&key, revision).await {
        Err(Failure::AlreadyDone(_)) => None,
        read => read?,
    };
    Ok(stored.and_then(|stored| {
        let record = StreamRecord::decode(&stored.value).ok()?;
        Some(Version { checkpoint: record.checkpoint().clone(), written_at: stored.mod_revision })
    }))
}
