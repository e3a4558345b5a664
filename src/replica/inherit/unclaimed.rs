//! Lists the keys that no running stream owns. IO.

use bytes::Bytes;
use etcd_syncer_base::etcd::pager::Landmarks;
use etcd_syncer_model::pipeline::scope::Scope;
use etcd_syncer_net::client::{Cluster, Failure};

use crate::standby::shared::{Copies, Detail, KeyAndCopy, OwnedKey, Owner, Ownership};

/// A key that no lease and no running stream will ever delete.
pub struct UnclaimedKey {
    pub key: Bytes,
    /// The stream has received a key of this name from its source.
    pub is_in_source: bool,
    pub(super) modified: i64,
    pub(super) value: Bytes,
}

/// The keys in `scope` without a lease and without a record in any stream, which were last written
/// at revision `until` or earlier.
pub(super) async fn unclaimed_keys(
    cluster: &Cluster,
    stream: &str,
    scope: &Scope,
    until: i64,
) -> Result<Vec<UnclaimedKey>, Failure> {
    let is_candidate = |pair: &KeyAndCopy| {
        pair.ownership() != Ownership::Owned
            && pair.public.as_ref().is_some_and(|public| public.modified <= until)
    };
    let candidates = select(cluster, stream, scope, is_candidate).await?;
    let mut keys = with_owner(cluster, stream, &candidates, &Owner::Unknown).await?;
    keys.retain(|key| key.modified <= until);
    Ok(keys)
}

/// The keys in the scope of `stream` that the stream `stopped` owns.
pub(super) async fn keys_of_stopped_stream(
    cluster: &Cluster,
    stream: &str,
    scope: &Scope,
    stopped: &str,
) -> Result<Vec<UnclaimedKey>, Failure> {
    let is_owned = |pair: &KeyAndCopy| pair.ownership() == Ownership::Owned;
    let candidates = select(cluster, stopped, scope, is_owned).await?;
    with_owner(cluster, stream, &candidates, &Owner::StoppedStream(stopped.to_owned())).await
}

/// The keys in `scope` that are wanted, judging by the copies of `stream`.
async fn select(
    cluster: &Cluster,
    stream: &str,
    scope: &Scope,
    is_wanted: impl Fn(&KeyAndCopy) -> bool,
) -> Result<Vec<Bytes>, Failure> {
    let mut keys = Vec::new();
    let collect = |key: Bytes, pair: KeyAndCopy| keys.extend(is_wanted(&pair).then_some(key));
    let ranges = scope.standby_ranges();
    let landmarks = Landmarks::unavailable();
    Copies::of(stream).scan(cluster, ranges, &landmarks, Detail::Revisions, collect).await?;
    Ok(keys)
}

async fn with_owner(
    cluster: &Cluster,
    stream: &str,
    candidates: &[Bytes],
    wanted: &Owner,
) -> Result<Vec<UnclaimedKey>, Failure> {
    let existing = Copies::of(stream).owned(cluster, candidates).await?.into_iter();
    let keys = existing.filter_map(|(key, OwnedKey { pair, owner })| {
        let is_in_source = pair.ownership() == Ownership::Shadowed;
        let public = pair.public?;
        (owner == *wanted).then_some(UnclaimedKey {
            key,
            is_in_source,
            modified: public.modified,
            value: public.value,
        })
    });
    Ok(keys.collect())
}
