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
const DISTANCES: [i64; 8] = [1 << 4, 1 << 6, 1 << 8, 1 << 10, 1 << 12, 1 << 14, 1 << 16, 1 << 18];
/// A shorter burst does not count as the primary's rate, unless the time before it is compacted.
const SPAN_SECONDS_MIN: u64 = 10;

/// One version of the stream's checkpoint.
struct Version {
    checkpoint: Checkpoint,
    written_at: i64,
}

/// What the standby has at one revision.
enum Sample {
    Found(Box<Version>),
    Compacted,
    /// There was no checkpoint, or none that this version can read.
    Absent,
}

impl Sample {
    fn found(&self) -> Option<&Version> {
        match self {
            Self::Found(version) => Some(version),
            Self::Compacted | Self::Absent => None,
        }
    }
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
    let revisions = DISTANCES.map(|distance| (last.written_at - distance).max(1));
    let earlier =
        try_join_all(revisions.map(|revision| version_at(standby, stream, revision))).await?;
    let age = |version: &Version| contact.saturating_sub(version.checkpoint.time);
    let is_cut_short = earlier.iter().any(|sample| matches!(sample, Sample::Compacted))
        && earlier.iter().filter_map(Sample::found).all(|version| age(version) < SPAN_SECONDS_MIN);
    let span_min = if is_cut_short { 1 } else { SPAN_SECONDS_MIN };
    let rates = earlier.iter().filter_map(Sample::found).map(|earlier| {
        earlier.checkpoint.distance_to(last.checkpoint.revision) / age(earlier).max(span_min)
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
) -> Result<Option<Box<Version>>, Failure> {
    // Revision 0 is the latest.
    let Sample::Found(mut last) = version_at(standby, stream, 0).await? else {
        return Ok(None);
    };
    for _ in 0..REWRITES_MAX {
        match version_at(standby, stream, last.written_at - 1).await? {
            Sample::Found(earlier) if earlier.checkpoint.index >= assessment.checkpoint.index => {
                last = earlier;
            }
            Sample::Found(_) | Sample::Compacted | Sample::Absent => break,
        }
    }
    Ok(Some(last))
}

async fn version_at(standby: &Cluster, stream: &str, revision: i64) -> Result<Sample, Failure> {
    let key = reserved::checkpoint_key(stream);
    let stored = match standby.read_at(&key, revision).await {
        Err(Failure::AlreadyDone(_)) => return Ok(Sample::Compacted),
        read => read?,
    };
    let version = stored.and_then(|stored| {
        let record = StreamRecord::decode(&stored.value).ok()?;
        Some(Version { checkpoint: record.checkpoint().clone(), written_at: stored.mod_revision })
    });
    Ok(version.map_or(Sample::Absent, |version| Sample::Found(Box::new(version))))
}
