//! Finds the keys of the primary that no stream replicates: those outside every scope, and those of
//! the v2 API. A move leaves them in the old primary.

use std::time::Duration;

use bytes::Bytes;
use etcd_client::GetOptions;
use etcd_syncer_base::etcd::range::KeyRange;
use etcd_syncer_base::etcd::range_set::RangeSet;
use etcd_syncer_base::etcd::version::Version;
use etcd_syncer_base::exit::{Cause, Fatal, fatal};
use etcd_syncer_base::text::{Message, message};
use etcd_syncer_command::old_primary::primary_status::ReportedStatus;
use etcd_syncer_command::probes::v2_keys;
use etcd_syncer_model::pipeline::reserved;
use etcd_syncer_net::client::{Failure, Role, log_if_slow, over};
use etcd_syncer_replica::standby::shared::{KeySample, stream_names};
use etcd_syncer_replica::{LeaseSignal, read_record};

use crate::context::assessment::Assessment;
use crate::context::clusters::Clusters;
use crate::report::caveat::Caveat;

const V2_UNKNOWN: &str = "the primary's endpoints serve no HTTP, so its v2 keys cannot be listed: \
                          if it runs with --enable-v2, they stay in the old primary";

/// The warning about such keys, if there are any.
pub(crate) async fn warning(
    clusters: &Clusters,
    assessment: &Assessment,
) -> Result<Option<Message>, Fatal> {
    let keys =
        log_if_slow("looking for keys outside the streams", find(clusters, assessment)).await?;
    Ok((keys.count > 0).then(|| {
        message![
            "NO STREAM REPLICATES {keys}, which only the old primary has",
            hint = "copy any that clients need, for example with another stream"
        ]
    }))
}

/// Refuses a new switchover that would leave v2 keys behind, unless the operator accepts that.
pub(crate) async fn check_v2_keys(
    clusters: &Clusters,
    assessment: &Assessment,
    is_new_switchover: bool,
) -> Result<Option<Caveat>, Fatal> {
    if assessment.moves_stopped_keys {
        return Ok(None);
    }
    let mut listing = None;
    let mut may_have_v2 = false;
    if let Some(primary) = &clusters.primary {
        let members = assessment.primary.members.iter();
        let responding = members.filter(|member| member.response.is_ok());
        let endpoints = Vec::from_iter(responding.map(|member| member.endpoint.clone()));
        listing = v2_keys::list(&primary.session, &endpoints).await;
        let furthest = assessment.primary.furthest();
        let version = furthest.and_then(|member| Version::parse(&member.status.version));
        may_have_v2 = version.is_some_and(|version| version.major_minor() < (3, 6));
    }
    let mut standby = clusters.standby().await?;
    let signal = LeaseSignal::V2Keys.is_raised(&mut standby, &clusters.stream);
    // Like any other warning, this one must not stop a failover.
    let log = |failure: &Failure| tracing::warn!(%failure, "cannot read the signal for v2 keys");
    let were_seen = signal.await.inspect_err(log).unwrap_or_default();
    match v2_keys::warning(listing.as_ref(), were_seen) {
        Some(found) if is_new_switchover && !clusters.handover.forces_switchover => {
            let error = Fatal::new(Cause::Failed, found);
            Err(error.with_hint("to switch over without these keys, pass --force"))
        }
        None if may_have_v2 && listing.is_none() => Ok(Some(Caveat::loss("v2", V2_UNKNOWN))),
        found => Ok(found.map(|text| Caveat::loss("v2", text))),
    }
}

async fn find(clusters: &Clusters, assessment: &Assessment) -> Result<KeySample, Fatal> {
    let mut outside = RangeSet::from_iter([KeyRange::from(Bytes::from_static(b"\0"))]);
    outside.remove(&reserved::range());
    let scope = assessment.checkpoint.checked_scope()?;
    scope.parts().for_each(|(part, _)| outside.remove(part));
    let member = clusters.primary.as_ref().zip(assessment.primary.furthest());
    // The loss is unknown anyway if a failover reaches no member.
    let is_lost = !assessment.primary.has_response() && assessment.checkpoint.frozen.is_none();
    if outside.is_empty() || is_lost || assessment.moves_stopped_keys {
        return Ok(KeySample::default());
    }
    let mut standby = clusters.standby().await?;
    for stream in stream_names(standby.cluster()).await? {
        // The keys of a stream with an unreadable record count as left behind.
        let stored = read_record(&mut standby, &stream).await?;
        let Some(record) = stored.and_then(|stored| stored.record.ok()) else {
            continue;
        };
        let checkpoint = record.checkpoint();
        if checkpoint.primary == assessment.checkpoint.primary {
            let scope = checkpoint.checked_scope()?;
            scope.parts().for_each(|(part, _)| outside.remove(part));
        }
    }
    if outside.is_empty() {
        return Ok(KeySample::default());
    }
    let lost = || fatal![Cause::Failed, "no member of the old primary reports its status"];
    let (primary, ReportedStatus { endpoint, status }) = member.ok_or_else(lost)?;
    // A member without a quorum serves serializable reads.
    let member = primary.cluster(Role::PRIMARY, Duration::ZERO).member(endpoint);
    let mut count = 0;
    let mut first = Vec::new();
    let landmarks = clusters.landmarks(&mut standby).await;
    for range in outside.iter().flat_map(|range| landmarks.split(range)) {
        let options =
            over(&range, GetOptions::new()).with_serializable().with_keys_only().with_limit(3);
        let failed = |failure: Failure| member.fatal("read", &failure);
        let found = member.get(range.start(), options).await.map_err(failed)?;
        // `--on-open` may have pointed the URL at the new primary.
        let header = found.header();
        header.filter(|header| header.cluster_id() == status.cluster.0).ok_or_else(lost)?;
        count += found.count().unsigned_abs();
        first.extend(found.kvs().iter().map(|found| Bytes::copy_from_slice(found.key())));
    }
    let mut keys = KeySample::of(first.iter());
    keys.count = count;
    Ok(keys)
}
