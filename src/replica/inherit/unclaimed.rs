//! Reads a shared stream's ownership record and the keys without an owner, and stores an operator's
//! decision about them. IO.

use bytes::Bytes;
use etcd_client::{Compare, CompareOp, Txn, TxnOp};
use etcd_syncer_base::etcd::pager::Landmarks;
use etcd_syncer_base::text::message;
use etcd_syncer_model::ledger::OwnershipRecord;
use etcd_syncer_model::pipeline::reserved;
use etcd_syncer_model::pipeline::scope::Scope;
use etcd_syncer_net::client::{Cluster, Failure};

use crate::standby::shared::{Copies, Detail, KeyAndCopy, OwnedKey, Owner, Ownership};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StoredOwnership {
    pub record: OwnershipRecord,
    written_at: i64,
}

/// A key that no lease and no stream will ever delete.
pub struct UnclaimedKey {
    pub key: Bytes,
    /// The stream has received a key of this name from its source.
    pub is_in_source: bool,
    pub(super) modified: i64,
    pub(super) value: Bytes,
}

impl StoredOwnership {
    /// `None` if no move preceded the stream's first start in this cluster.
    pub async fn read(cluster: &Cluster, stream: &str) -> Result<Option<Self>, Failure> {
        let Some(stored) = cluster.read(&reserved::ownership_key(stream)).await? else {
            return Ok(None);
        };
        let record = OwnershipRecord::decode(&stored.value).ok_or_else(|| {
            Failure::Refused(message![
                "cannot read the ownership record of stream {stream:?}",
                hint = "use the etcd-syncer version that wrote it"
            ])
        })?;
        Ok(Some(Self { record, written_at: stored.mod_revision }))
    }
}

/// Replaces the record. False if it has changed since it was read as `stored`.
pub async fn decide_ownership(
    cluster: &Cluster,
    stream: &str,
    stored: StoredOwnership,
    decision: OwnershipRecord,
) -> Result<bool, Failure> {
    let key = reserved::ownership_key(stream);
    let is_unchanged = Compare::mod_revision(key.clone(), CompareOp::Equal, stored.written_at);
    let put = TxnOp::put(key, decision.encode(), None);
    let txn = Txn::new().when([is_unchanged]).and_then([put]);
    Ok(cluster.txn(&txn).await?.succeeded())
}

/// The unclaimed keys in `scope` that were last written at revision `until` or earlier.
pub async fn unclaimed_keys(
    cluster: &Cluster,
    stream: &str,
    scope: &Scope,
    until: i64,
) -> Result<Vec<UnclaimedKey>, Failure> {
    let copies = Copies::of(stream);
    let mut candidates = Vec::new();
    let collect = |key: Bytes, pair: KeyAndCopy| {
        if pair.public.is_some_and(|public| public.modified <= until) {
            candidates.push(key);
        }
    };
    let ranges = scope.standby_ranges();
    let landmarks = Landmarks::unavailable();
    copies.scan(cluster, ranges, &landmarks, Detail::Revisions, collect).await?;
    let existing = copies.owned(cluster, &candidates).await?.into_iter();
    let unclaimed = existing.filter_map(|(key, OwnedKey { pair, owner })| {
        let is_in_source = pair.ownership() == Ownership::Shadowed;
        let public = pair.public?;
        (owner == Owner::Unknown && public.modified <= until).then_some(UnclaimedKey {
            key,
            is_in_source,
            modified: public.modified,
            value: public.value,
        })
    });
    Ok(unclaimed.collect())
}
