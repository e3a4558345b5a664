//! Detects endpoints that expose only a namespace of the cluster. IO.
//!
//! `etcd grpc-proxy --namespace` hides other tenants from reads and watches, and strips the prefix.
//! Revisions and snapshots are still those of the whole cluster. A snapshot must therefore be
//! verified against a read, and a revision without an event is not necessarily lost.

use std::fs::File;

use bytes::Bytes;
use etcd_client::{GetOptions, GetResponse, KeyValue};

use super::primary::all_keys;
use super::read_snapshot::contents_of;
use super::{Interruption, WatchedPrimary};
use crate::client::{Cluster, Failure};
use crate::etcd::ids::Revision;
use crate::snapshot::Contents;

const SAMPLE_KEYS: i64 = 16;
const PAGE_KEYS: i64 = 1_000;

/// Reads the first keys and the total key count.
pub(super) async fn sample(cluster: &Cluster, options: GetOptions) -> Result<GetResponse, Failure> {
    let all = all_keys();
    let options = options
        .with_range(all.request_end())
        .with_keys_only()
        .with_limit(SAMPLE_KEYS);
    cluster.get_large(all.start(), options).await
}

/// Compares a snapshot with a read at the snapshot's revision. That revision may be compacted by
/// now, or the primary lost; then one key in common with an `earlier` read proves that no prefix is
/// stripped.
pub(super) async fn verify(
    cluster: &Cluster,
    options: GetOptions,
    contents: &Contents,
    earlier: &[KeyValue],
) -> Result<(), Interruption> {
    let is_contained = |read: &KeyValue| {
        let found = contents.keys.find(read.key());
        found.is_some_and(|key| key.created.0 == read.create_revision())
    };
    let (revision, keys) = (contents.revision, contents.keys.len());
    let read = match sample(cluster, options.with_revision(revision.0)).await {
        Ok(read) => read,
        Err(_) if earlier.iter().any(is_contained) => return Ok(()),
        Err(failure) => {
            let why = format!(
                "cannot verify the snapshot against a range read: {}",
                failure.reason()
            );
            return Err(Interruption::Snapshot(why));
        }
    };
    let count = read.count();
    if usize::try_from(count) == Ok(keys) && read.kvs().iter().all(is_contained) {
        return Ok(());
    }
    Err(match read.kvs().iter().any(is_contained) {
        true => Interruption::Snapshot(format!(
            "the snapshot's {keys} keys at revision {revision} differ from the {count} that a \
             range read returns"
        )),
        false => {
            Interruption::Namespace("a snapshot and a range read return different keys".to_owned())
        }
    })
}

/// Verifies a saved snapshot with a serializable read, as its member may have no quorum.
pub async fn verify_saved(member: &Cluster, file: &File) -> Result<(), Interruption> {
    let contents = contents_of(file).await;
    let contents = contents.map_err(|why| Interruption::Snapshot(why.to_string()))?;
    verify(
        member,
        GetOptions::new().with_serializable(),
        &contents,
        &[],
    )
    .await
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
        if before.is_none_or(|keys| keys > keys_max) || before != self.count_at(revision).await? {
            return Ok(());
        }
        let mut rest = Some(self.range.clone());
        while let Some(range) = rest {
            let options = GetOptions::new().with_keys_only().with_limit(PAGE_KEYS);
            let Some(page) = self.read_at(&range, revision, options).await? else {
                return Ok(());
            };
            if page.kvs().iter().any(|kv| kv.mod_revision() == revision.0) {
                return Ok(());
            }
            let last = page.kvs().last().filter(|_| page.more());
            rest = last.and_then(|last| range.after(&Bytes::copy_from_slice(last.key())));
        }
        Err(Interruption::Namespace(format!(
            "revision {revision} changed no visible key"
        )))
    }
}
