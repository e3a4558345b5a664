//! Reads a site's role records as they were at an earlier revision. IO.

use bytes::Bytes;
use etcd_syncer_model::pipeline::freeze::GuardPolicy;
use etcd_syncer_model::pipeline::reserved;
use etcd_syncer_net::client::{Cluster, Failure};
use etcd_syncer_roles::RoleClaim;
use futures_util::future;

pub(super) async fn value_at(
    member: &Cluster,
    key: Bytes,
    revision: i64,
) -> Result<Option<Bytes>, Failure> {
    let found = member.read_at(&key, revision).await?;
    Ok(found.map(|found| found.value))
}

/// The latest `open` at 1, 2, 4, ... revisions before `revision`. The reads are concurrent, because
/// the freeze of an old primary waits for them.
pub(super) async fn choice_in_history(
    member: &Cluster,
    stream: &str,
    revision: i64,
) -> Result<Option<u64>, Failure> {
    let reads = (0..i64::BITS - 1)
        .map(|exponent| revision - (1_i64 << exponent))
        .filter(|earlier| *earlier > 1)
        .map(|earlier| value_at(member, reserved::open_key(stream), earlier));
    let reads = Vec::from_iter(reads);
    let mut latest = None;
    for read in future::join_all(reads).await {
        match read {
            Ok(open) => latest = latest.max(open.as_ref().and_then(parse_time)),
            // The revision is compacted.
            Err(Failure::AlreadyDone(_)) => {}
            Err(failure) => return Err(failure),
        }
    }
    Ok(latest)
}

pub(super) fn parse_time(value: &Bytes) -> Option<u64> {
    str::from_utf8(value).ok()?.parse().ok()
}

/// Searches for the last revision before `absent_at` that has `key` or is compacted, and returns
/// `lowest` if it finds none. The steps start small, because the key was also absent before its
/// creation. A watch would make etcd read its whole history instead.
pub(super) async fn last_revision_with(
    cluster: &Cluster,
    key: &Bytes,
    mut lowest: i64,
    mut absent_at: i64,
) -> Result<i64, Failure> {
    let mut step = 1_i64;
    while absent_at - lowest > 1 {
        let revision = absent_at - step.min((absent_at - lowest) / 2);
        match value_at(cluster, key.clone(), revision).await {
            Ok(None) => absent_at = revision,
            Ok(Some(_)) | Err(Failure::AlreadyDone(_)) => lowest = revision,
            Err(failure) => return Err(failure),
        }
        step = step.saturating_mul(2);
    }
    Ok(lowest)
}

pub(super) async fn claim_at(
    cluster: &Cluster,
    stream: &str,
    site: &str,
    revision: i64,
) -> Result<Option<RoleClaim>, Failure> {
    let read = |key| value_at(cluster, key, revision);
    let name = read(reserved::site_key(stream)).await?;
    if name.is_none_or(|name| name != site) {
        return Ok(None);
    }
    let open = read(reserved::open_key(stream)).await?;
    let guard = read(reserved::guard_key(stream)).await?;
    let chosen_at = open.as_ref().and_then(parse_time);
    Ok(chosen_at
        .zip(guard)
        .map(|(chosen_at, guard)| RoleClaim { chosen_at, policy: GuardPolicy::decode(&guard) }))
}
