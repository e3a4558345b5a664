//! The operations that the replica and the commands perform on the standby. Each call is one
//! attempt with a deadline.
//!
//! [`Standby`] is the trait for keys and [`Auth`] the trait for users and roles. [`EtcdStandby`]
//! implements them for a real cluster; tests use fakes that can lose any response. The directory
//! also contains the trait for leases, request encoding, reads of pages and of the checkpoint,
//! ordered writes through the peer port, and support for keys that are shared with other writers.

mod auth;
mod compaction;
mod etcd;
mod lease_ids;
mod leases;
mod member_metric;
mod ordered;
mod pages;
pub(crate) mod request;
pub mod shared;
mod space;

pub(crate) use auth::read_roles;
pub use auth::{Auth, read_store, read_users, read_users_of};
use bytes::Bytes;
pub use compaction::compact_within_quota;
pub use etcd::EtcdStandby;
pub use etcd::chosen_site::ChosenSite;
use futures_util::future::BoxFuture;
pub use lease_ids::{claim_lease_id, lock_lease_id, unfreeze_lease_id};
pub use leases::Leases;
pub use member_metric::{auth_revision, member_metrics};
pub use ordered::{
    GROUP_BYTES_MAX, GROUP_LEN_MAX, OVERSIZED_BYTES_MAX, OrderedStatus, OversizedProposal,
    PeerPort, PortChoice,
};
pub use pages::{Pages, read_all_revisions, summarize_page};
pub use space::Space;

use etcd_syncer_base::etcd::ids::{LeaseId, Revision};
use etcd_syncer_base::etcd::pager::{BoundedRange, Landmarks, PageRequest};
use etcd_syncer_model::pipeline::plan::{Nested, Write};
use etcd_syncer_model::pipeline::scope::Scope;
use etcd_syncer_net::client::Cluster;
pub use etcd_syncer_net::client::{ClusterHeader, Failure, GrantedLease, StoredValue};

/// A guarded transaction: writes the checkpoint and all `writes` if the guard holds, and nothing
/// otherwise.
#[derive(Clone, Debug, PartialEq)]
pub struct Transaction {
    pub guard: Guard,
    /// The value that the record must have too, if it is known. A seed or a backup can have
    /// another record at the same revision.
    pub replaces: Option<Bytes>,
    /// True if the transaction continues a chain. Only the value is compared then, so that a link
    /// is the same request, against the same limits, whether it is proposed or sent on its own.
    pub is_link: bool,
    /// The key of the stream's record, which the guard compares.
    pub checkpoint_key: Bytes,
    /// The record's new value.
    pub checkpoint: Bytes,
    /// The writes, nested to fit the standby's `--max-txn-ops` with room for the checkpoint.
    pub writes: Vec<Nested<Write>>,
    /// Further transactions, each for its own revision. Together they form a chain: see
    /// [`Standby::write`].
    pub links: Vec<Link>,
}

/// A later transaction of a chain. Its guard is that the checkpoint has the value that the previous
/// transaction wrote.
#[derive(Clone, Debug, PartialEq)]
pub struct Link {
    pub checkpoint: Bytes,
    pub writes: Vec<Nested<Write>>,
}

impl Transaction {
    /// The successive values of the checkpoint.
    pub fn records(&self) -> impl Iterator<Item = &Bytes> {
        let later = self.links.iter().map(|link| &link.checkpoint);
        std::iter::once(&self.checkpoint).chain(later)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Guard {
    /// The checkpoint key has this mod revision.
    WrittenAt(i64),
    /// The separate promotion key of format 4 or 5 has this mod revision. The transaction deletes
    /// that key.
    SeparatePromotion(i64),
    /// No checkpoint or promotion record exists, and no key in the stream's scope.
    EmptyScope,
    /// No key exists at all, not even the record of another stream.
    NoKey,
    /// No checkpoint or promotion record exists. Other keys may exist.
    NoRecord,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TxnOutcome {
    /// Applied at this revision.
    Applied(i64),
    /// The guard failed, and nothing was written.
    GuardFailed,
    /// The first `count` transactions of a chain were applied, the last of them at `revision`.
    Partial { count: usize, revision: i64 },
    /// The guard of a link failed. Any number of the preceding transactions may have been applied,
    /// or may still be.
    Unconfirmed,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyValue {
    pub key: Bytes,
    pub value: Bytes,
    /// The attached lease, or 0.
    pub lease: LeaseId,
    pub created: Revision,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeyRevisions {
    pub created: Revision,
    pub modified: Revision,
    pub version: i64,
}

/// The part of etcd's client API that replication needs. Each call is one attempt with a deadline;
/// the caller handles failures.
pub trait Standby: Send {
    /// Sets which keys belong to the stream, and whether they are shared. By default, all keys
    /// belong to it exclusively.
    fn set_scope(&mut self, _stream: &str, _scope: &Scope) {}

    /// The client of a real cluster, for reading its history. `None` for a fake.
    fn client(&self) -> Option<&Cluster> {
        None
    }

    /// The maximum useful length of a chain at present; 1 if transactions are sent one at a time.
    fn chain_len_max(&self) -> usize {
        1
    }

    /// Makes one attempt to apply a transaction, or a prefix of a chain. A refusal applies to the
    /// first transaction. After any other failure, any number of them may have been applied.
    fn write(
        &mut self,
        transaction: &Transaction,
    ) -> impl Future<Output = Result<TxnOutcome, Failure>> + Send;

    /// Makes one attempt to get a transaction past the request limit that [`Standby::write`] has
    /// just reported.
    fn propose_oversized(
        &mut self,
        _refused: &Transaction,
    ) -> impl Future<Output = Result<OversizedProposal, Failure>> + Send {
        async { Ok(OversizedProposal::Impossible) }
    }

    /// A `--max-request-bytes` that would admit the transaction just refused as too large.
    fn required_request_bytes(&self, refused: &Transaction) -> usize {
        request::enough_bytes(&request::txn(refused, &[]))
    }

    /// Lists the stream's shared keys that are absent or owned by another stream, and lets later
    /// puts take them over.
    fn reclaim(
        &mut self,
        _known: &Landmarks,
    ) -> impl Future<Output = Result<Vec<Bytes>, Failure>> + Send {
        async { Ok(Vec::new()) }
    }

    /// Reads one key, linearizably.
    fn read(
        &mut self,
        key: &Bytes,
    ) -> impl Future<Output = Result<Option<StoredValue>, Failure>> + Send;

    /// Reads up to `limit` keys of a range with their values, in ascending order, linearizably.
    fn read_range(
        &mut self,
        range: &BoundedRange,
        limit: usize,
    ) -> impl Future<Output = Result<Vec<KeyValue>, Failure>> + Send;

    /// Like [`Standby::read_range`], for a read that runs beside the other calls.
    fn read_in_background(
        &self,
        request: PageRequest,
    ) -> BoxFuture<'static, Result<Vec<KeyValue>, Failure>>;

    /// Reads up to `limit` keys of a range with their revisions and versions, in ascending order,
    /// linearizably.
    fn read_revisions(
        &mut self,
        range: &BoundedRange,
        limit: usize,
    ) -> impl Future<Output = Result<Vec<(Bytes, KeyRevisions)>, Failure>> + Send;

    /// Like [`Standby::read_revisions`], for all keys of the range as clients see them. In a shared
    /// scope, the other reads return the stream's private copies.
    fn read_public_revisions(
        &mut self,
        range: &BoundedRange,
    ) -> impl Future<Output = Result<Vec<(Bytes, KeyRevisions)>, Failure>> + Send {
        self.read_revisions(range, usize::MAX)
    }

    /// Visits those of `keys` that exist, in any order.
    fn read_each(
        &mut self,
        keys: Vec<Bytes>,
        mut visit: impl FnMut(KeyValue, KeyRevisions) + Send,
    ) -> impl Future<Output = Result<(), Failure>> + Send {
        async move {
            for key in keys.iter().map(BoundedRange::single) {
                let found = self.read_range(&key, 1).await?.pop();
                let revisions = self.read_revisions(&key, 1).await?.pop();
                if let Some((found, (_, revisions))) = found.zip(revisions) {
                    visit(found, revisions);
                }
            }
            Ok(())
        }
    }

    /// Reads the cluster id and revision. The read is linearizable, so success also shows that the
    /// cluster has a quorum.
    fn about(&mut self) -> impl Future<Output = Result<ClusterHeader, Failure>> + Send;

    /// Lists up to `limit` keys in the stream's scope, to report a standby that should be empty.
    fn foreign_keys(
        &mut self,
        limit: usize,
    ) -> impl Future<Output = Result<Vec<Bytes>, Failure>> + Send;

    /// Raises the revision to at least `to` with concurrent puts of the `padding` key. Each put is
    /// guarded by `record`, a key and its expected mod revision. Returns the revision reached,
    /// which is below `to` if the guard failed.
    fn raise_revision(
        &mut self,
        padding: &Bytes,
        record: Option<&(Bytes, i64)>,
        to: i64,
    ) -> impl Future<Output = Result<i64, Failure>> + Send;

    /// Compacts the history before `revision`. Succeeds if it is already compacted.
    fn compact(&mut self, revision: i64) -> impl Future<Output = Result<(), Failure>> + Send;

    /// Probes the cluster's `--max-txn-ops`, which no API reports.
    fn txn_ops_max(&mut self) -> impl Future<Output = Result<usize, Failure>> + Send;

    /// Switches to another endpoint after a failure that may be specific to this one.
    fn try_another_endpoint(&mut self);
}
