//! Detects endpoints that expose only a namespace of the cluster. IO.
//!
//! `etcd grpc-proxy --namespace` hides other tenants from reads and watches, and strips the prefix.
//! Revisions and snapshots are still those of the whole cluster. A snapshot must therefore be
//! verified against a read, and a revision without an event is not necessarily lost.

use std::fs::File;

use etcd_client::{GetOptions, KeyValue};
use etcd_syncer_base::etcd::ids::Revision;
use etcd_syncer_base::etcd::pager::{BoundedRange, Landmarks};
use etcd_syncer_base::text::{ToMessage as _, message};
use etcd_syncer_model::snapshot::Contents;
use etcd_syncer_net::client::{Cluster, Failure, over};

use super::primary::all_keys;
use super::read_snapshot::contents_of;
use super::{Interruption, WatchedPrimary};

const SAMPLE_KEYS: i64 = 16;

struct Sample {
    count: i64,
    first: Vec<KeyValue>,
}

/// Counts the keys in `parts`, and reads the first ones.
async fn sample(
    cluster: &Cluster,
    parts: &[BoundedRange],
    options: GetOptions,
) -> Result<Sample, Failure> {
    let mut count = 0;
    let mut first = Vec::new();
    for part in parts {
        let options = if first.is_empty() {
            options.clone().with_keys_only().with_limit(SAMPLE_KEYS)
        } else {
            options.clone().with_count_only()
        };
        let mut read = cluster.get_large(part.start(), over(part, options)).await?;
        count += read.count();
        first.append(&mut read.take_kvs());
    }
    Ok(Sample { count, first })
}

/// Compares a snapshot with reads at the snapshot's revision. That revision may be compacted by
/// now; then one key in common with the current revision proves that no prefix is stripped.
pub(super) async fn verify(
    cluster: &Cluster,
    options: GetOptions,
    contents: &Contents,
) -> Result<(), Interruption> {
    let is_contained = |read: &KeyValue| {
        let found = contents.keys.find(read.key());
        found.is_some_and(|key| key.created.0 == read.create_revision())
    };
    let revision = contents.revision;
    let keys = contents.keys.len();
    let parts = Landmarks::of(contents.keys.iter().map(|live| live.key)).split(&all_keys());
    let at_revision = options.clone().with_revision(revision.0);
    let Sample { count, first } = match sample(cluster, &parts, at_revision).await {
        Ok(read) => read,
        Err(failure) => {
            let current = sample(cluster, &parts, options).await;
            if current.is_ok_and(|sample| sample.first.iter().any(is_contained)) {
                return Ok(());
            }
            let why =
                message!["cannot verify the snapshot against a range read: ", failure.detail()];
            return Err(Interruption::Snapshot(why));
        }
    };
    if usize::try_from(count) == Ok(keys) && first.iter().all(is_contained) {
        return Ok(());
    }
    Err(if first.iter().any(is_contained) {
        Interruption::Snapshot(message![
            "the snapshot's {keys} keys at revision {revision} differ from the {count} that a \
             range read returns"
        ])
    } else {
        Interruption::Namespace("a snapshot and a range read return different keys".into())
    })
}

/// Verifies a saved snapshot with a serializable read, as its member may have no quorum.
pub async fn verify_saved(member: &Cluster, file: &File) -> Result<(), Interruption> {
    let contents =
        contents_of(file).await.map_err(|why| Interruption::Snapshot(why.to_message()))?;
    verify(member, GetOptions::new().with_serializable(), &contents).await
}

impl WatchedPrimary {
    /// Checks a revision that had no event, and fails if reads show no change at that revision
    /// either. Reads all keys to find out, and skips the check if there are more than `keys_max`.
    pub(super) async fn check_visible(
        &self,
        revision: Revision,
        keys_max: usize,
    ) -> Result<(), Interruption> {
        let before = self.count_at(Revision(revision.0 - 1)).await?;
        let Some(before) = before.filter(|keys| *keys <= keys_max) else {
            return Ok(());
        };
        if self.is_same_at(revision, Revision(revision.0 - 1), before).await? != Some(true) {
            return Ok(());
        }
        Err(Interruption::Namespace(message!["revision {revision} changed no visible key"]))
    }
}
