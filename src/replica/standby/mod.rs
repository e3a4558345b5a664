//! The client API of the standby: one attempt with a deadline for each call.
//!
//! [`Standby`] is the seam, [`Auth`] another one for users and roles: [`Etcd`] is the real one,
//! tests have fakes that can lose any answer.

mod auth;
mod etcd;
mod leases;
mod ordered;
mod pages;
pub(super) mod request;
pub mod shared;

use std::future::Future;

use bytes::Bytes;

pub use auth::{Auth, read_store, read_users};
pub use etcd::Etcd;
pub use leases::Leases;
pub use ordered::{GROUP_BYTES_MAX, OrderedStatus, PeerPort};
pub use pages::{Pages, read_all_revisions};

use crate::client::Cluster;
pub use crate::client::{About, Failure, Granted, Stored};
use crate::etcd::ids::{LeaseId, Revision};
use crate::etcd::range::KeyRange;
use crate::pipeline::plan::{Nested, Write};
use crate::pipeline::scope::Scope;

/// One transaction: if the guard holds, the record and all writes, else nothing.
#[derive(Clone, Debug, PartialEq)]
pub struct Transaction {
    pub guard: Guard,
    /// The key of the record, which the guard looks at.
    pub checkpoint_key: Bytes,
    /// The record's new value.
    pub checkpoint: Bytes,
    /// The writes, arranged for the standby's limit with one place left for the checkpoint.
    pub writes: Vec<Nested<Write>>,
    /// Transactions that follow it, each in a revision of its own. With them it is a chain: see
    /// [`Standby::write`].
    pub links: Vec<Link>,
}

/// A transaction whose guard is that the record has the value that the one before it wrote.
#[derive(Clone, Debug, PartialEq)]
pub struct Link {
    pub checkpoint: Bytes,
    pub writes: Vec<Nested<Write>>,
}

impl Transaction {
    /// The values that the record takes, in order.
    pub fn records(&self) -> impl Iterator<Item = &Bytes> {
        let later = self.links.iter().map(|link| &link.checkpoint);
        std::iter::once(&self.checkpoint).chain(later)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Guard {
    /// The checkpoint was last written in this revision of the standby.
    WrittenAt(i64),
    /// The same for the record of a promotion of format 4 or 5, which the transaction deletes.
    SeparatePromotion(i64),
    /// There is no checkpoint, and no key in the stream's scope.
    NothingThere,
    /// There is neither a checkpoint nor a promotion; there may be any key.
    NoRecord,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TxnAnswer {
    /// Applied, in this revision.
    Applied(i64),
    /// The guard did not hold; nothing was written.
    GuardFailed,
    /// The first `count` transactions of a chain were applied, the last of them in this revision.
    Partial { count: usize, revision: i64 },
    /// The guard of a link did not hold. Any number of the transactions before it may be applied,
    /// now or later.
    Unconfirmed,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyValue {
    pub key: Bytes,
    pub value: Bytes,
    /// The lease that it is attached to, 0 for none.
    pub lease: LeaseId,
    pub created: Revision,
}

/// The public client API of one etcd cluster, as far as replication needs it. Each call is one
/// attempt with a deadline; the caller handles failures.
pub trait Standby: Send {
    /// Says which keys are the stream's, and whether it shares them. Until then all are its own.
    fn set_scope(&mut self, _stream: &str, _scope: &Scope) {}

    /// The client of a real cluster, for reads of its history. A fake has none.
    fn client(&self) -> Option<&Cluster> {
        None
    }

    /// The longest chain that is worth building now; 1 if transactions go one at a time anyway.
    fn chain_len_max(&self) -> usize {
        1
    }

    /// Tries to apply a transaction, or the beginning of a chain, once. A refusal is about the
    /// first transaction. After any other failure, any number of them may be applied.
    fn write(
        &mut self,
        transaction: &Transaction,
    ) -> impl Future<Output = Result<TxnAnswer, Failure>> + Send;

    /// A `--max-request-bytes` for the transaction that was just refused as too large.
    fn enough_bytes(&self, refused: &Transaction) -> usize {
        request::enough_bytes(&request::txn(refused, &[]))
    }

    /// The stream's shared keys that are absent or another stream's. Later puts take them over.
    fn reclaim(&mut self) -> impl Future<Output = Result<Vec<Bytes>, Failure>> + Send {
        async { Ok(Vec::new()) }
    }

    /// Reads one key, linearizably.
    fn read(&mut self, key: &Bytes)
    -> impl Future<Output = Result<Option<Stored>, Failure>> + Send;

    /// Reads up to `limit` keys of a range with their values, ascending, linearizably.
    fn read_range(
        &mut self,
        range: &KeyRange,
        limit: usize,
    ) -> impl Future<Output = Result<Vec<KeyValue>, Failure>> + Send;

    /// Reads up to `limit` keys of a range with the revisions that created them and wrote them
    /// last, ascending, linearizably.
    fn read_revisions(
        &mut self,
        range: &KeyRange,
        limit: usize,
    ) -> impl Future<Output = Result<Vec<(Bytes, [Revision; 2])>, Failure>> + Send;

    /// Asks who it is, linearizably, so an answer also shows that it has a quorum.
    fn about(&mut self) -> impl Future<Output = Result<About, Failure>> + Send;

    /// Up to `limit` keys in the stream's scope, as examples from a standby that should hold none
    /// of them.
    fn foreign_keys(
        &mut self,
        limit: usize,
    ) -> impl Future<Output = Result<Vec<Bytes>, Failure>> + Send;

    /// Raises its revision to at least this one by puts of `padding`, many at once, each of them
    /// only while the record at that key is as that revision wrote it. The revision then: lower if
    /// the record is another one.
    fn raise_revision(
        &mut self,
        padding: &Bytes,
        record: Option<&(Bytes, i64)>,
        to: i64,
    ) -> impl Future<Output = Result<i64, Failure>> + Send;

    /// Compacts the history before `revision`. Success if that was done already.
    fn compact(&mut self, revision: i64) -> impl Future<Output = Result<(), Failure>> + Send;

    /// Finds the longest operation list that it takes, its `--max-txn-ops`.
    fn txn_ops_max(&mut self) -> impl Future<Output = Result<usize, Failure>> + Send;

    /// An attempt failed in a way that another endpoint may not.
    fn try_another_endpoint(&mut self);
}
