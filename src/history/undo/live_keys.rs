//! Compares an undo's keys with a running cluster, and writes them. IO.
//!
//! Each put is conditional on the key's mod revision at the preview, so a retry or a late copy
//! overwrites nothing. Requests name their keys, because a range would block the cluster's writes.
//! A batch that the cluster refuses is halved until the key that causes the refusal is alone.

use std::collections::BTreeSet;

use bytes::Bytes;
use etcd_client::{Compare, CompareOp, KeyValue, PutOptions, Txn, TxnOp, TxnOpResponse};
use etcd_syncer_archive::read::PastState;
use etcd_syncer_base::etcd::ids::{LeaseId, Revision};
use etcd_syncer_base::etcd::revision_range::RevisionRange;
use etcd_syncer_base::exit::Fatal;
use etcd_syncer_kubernetes::DeletionMark;
use etcd_syncer_net::client::{Cluster, Failure};
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use itertools::Itertools as _;

use super::read_archive::Undo;
use super::restore_or_skip::{LiveKey, Overwrite, UndoItem, UndoState};

/// etcd's default for `--max-txn-ops`, and a third of that for `--max-request-bytes`.
const BATCH_KEYS_MAX: usize = 128;
const BATCH_BYTES_MAX: usize = 512 << 10;
const CONCURRENT_READS: usize = 4;

/// A key, its absence, or the cluster's reason for refusing to read it.
pub(super) type Lookup = Result<Option<KeyValue>, String>;

fn may_concern_one_key(failure: &Failure) -> bool {
    failure.is_permission_denied()
        || matches!(
            failure,
            Failure::TooLarge(_) | Failure::TooManyOps(_) | Failure::LeaseNotFound(_)
        )
}

/// The client's own advice after a denial is for replication, which needs all keys.
fn reason(failure: &Failure) -> String {
    if failure.is_permission_denied() {
        "the user has no permission for this key".to_owned()
    } else {
        failure.reason().to_owned()
    }
}

/// Returns one result for each key.
pub(super) async fn look_up(cluster: &Cluster, keys: &[&[u8]]) -> Result<Vec<Lookup>, Fatal> {
    let mut found = Vec::with_capacity(keys.len());
    let mut batches = vec![keys];
    while let Some(batch) = batches.pop() {
        let reads = batch.iter().map(|key| TxnOp::get(*key, None)).collect_vec();
        match cluster.txn(&Txn::new().and_then(reads)).await {
            Ok(response) => found.extend(response.op_responses().into_iter().map(|response| {
                let TxnOpResponse::Get(mut read) = response else {
                    return Err("the response is not that of a read".to_owned());
                };
                Ok(read.take_kvs().pop())
            })),
            Err(failure) if !may_concern_one_key(&failure) => {
                return Err(cluster.fatal("read", &failure));
            }
            Err(_) if batch.len() > 1 => batches.extend(halves(batch)),
            Err(failure) => found.push(Err(reason(&failure))),
        }
    }
    Ok(found)
}

/// Splits a batch. The first half comes last, so that a stack yields it first.
fn halves<T>(batch: &[T]) -> [&[T]; 2] {
    let (first, second) = batch.split_at(batch.len() / 2);
    [second, first]
}

fn describe(past: &PastState, live: &KeyValue) -> LiveKey {
    LiveKey {
        created: Revision(live.create_revision()),
        modified: Revision(live.mod_revision()),
        lease: LeaseId(live.lease()),
        digest: past.state.digest_key().digest(live.value()),
        is_marked: DeletionMark::of(live.value()) == DeletionMark::Present,
    }
}

/// Says for each item after the first whether it fits into the batch of the previous one.
fn batching() -> impl FnMut(&UndoItem, &UndoItem) -> bool {
    let size = |item: &UndoItem| 2 * item.key.len() + item.wanted.value_bytes;
    let mut keys = 0;
    let mut bytes = 0;
    move |previous, next| {
        keys += 1;
        bytes += size(previous);
        // Two waiters with one create revision would both hold their lock.
        let fits = keys < BATCH_KEYS_MAX
            && bytes + size(next) <= BATCH_BYTES_MAX
            && !next.is_named_after_lease();
        if !fits {
            keys = 0;
            bytes = 0;
        }
        fits
    }
}

impl Undo {
    /// Sets each item's state from the cluster's current keys, without writing any.
    /// `visit` receives each existing key with its current value.
    pub async fn preview(
        &mut self,
        cluster: &Cluster,
        overwrite: Overwrite,
        mut visit: impl FnMut(&UndoItem, &[u8]),
    ) -> Result<(), Fatal> {
        let reads = self.items.chunk_by_mut(batching()).map(|batch| async {
            let keys = batch.iter().map(|item| &item.key[..]).collect_vec();
            let found = look_up(cluster, &keys).await?;
            Ok::<_, Fatal>(batch.iter_mut().zip(found))
        });
        let mut reads = stream::iter(reads).buffer_unordered(CONCURRENT_READS);
        while let Some(batch) = reads.try_next().await? {
            for (item, found) in batch {
                match found {
                    Ok(None) => item.state = item.decide(None, overwrite),
                    Ok(Some(live)) => {
                        item.state = item.decide(Some(describe(&self.past, &live)), overwrite);
                        item.seen = live.mod_revision();
                        if item.state == UndoState::Differs && item.wanted.is_kubernetes {
                            let past = self.past.value_of(&item.wanted)?;
                            item.spare_live_object(&past, live.value(), overwrite);
                        }
                        visit(item, live.value());
                    }
                    Err(reason) => {
                        item.state = UndoState::Failed;
                        self.errors.insert(item.key.clone(), reason);
                    }
                }
            }
        }
        drop(reads);
        self.skip_expired_leases(cluster).await
    }

    /// A registration must not outlive its owner.
    async fn skip_expired_leases(&mut self, cluster: &Cluster) -> Result<(), Fatal> {
        let is_open = |state: UndoState| state.is_pending() || state == UndoState::Lock;
        let leases: BTreeSet<_> = self
            .items
            .iter()
            .filter(|item| is_open(item.state))
            .map(|item| item.wanted.lease)
            .filter(|lease| lease.0 != 0)
            .collect();
        let ttls = cluster
            .granted_ttls(leases.into_iter().collect())
            .await
            .map_err(|failure| cluster.fatal("read the leases of", &failure))?;
        for item in &mut self.items {
            if is_open(item.state) && ttls.get(&item.wanted.lease) == Some(&None) {
                item.state = UndoState::LeaseExpired;
            }
        }
        Ok(())
    }

    /// Writes the pending keys. After an error, the items still show what was written.
    pub async fn apply(&mut self, cluster: &Cluster) -> Result<(), Fatal> {
        let pending = self.items.iter().positions(|item| item.state.is_pending()).collect_vec();
        let mut batches = self.write_batches(&pending)?;
        batches.reverse();
        while let Some(batch) = batches.pop() {
            match cluster.txn(&self.transaction(batch)?).await {
                Ok(response) if response.succeeded() => {
                    self.note_restored(
                        batch,
                        response.header().map_or(0, |header| header.revision()),
                    );
                }
                Err(failure) if !may_concern_one_key(&failure) => {
                    let hint = "fix the cause, and run the command again";
                    return Err(cluster.fatal("write to", &failure).with_hint(hint));
                }
                _ if batch.len() > 1 => batches.extend(halves(batch)),
                Ok(_) => self.settle(cluster, batch[0]).await?,
                Err(Failure::LeaseNotFound(_)) => {
                    self.items[batch[0]].state = UndoState::LeaseExpired
                }
                Err(failure) => {
                    let item = &mut self.items[batch[0]];
                    item.state = UndoState::Failed;
                    self.errors.insert(item.key.clone(), reason(&failure));
                }
            }
        }
        Ok(())
    }

    /// No two Kubernetes objects may share a revision: an informer whose watch is closed between
    /// them resumes after that revision, and never sees the second one.
    fn write_batches<'a>(&self, pending: &'a [usize]) -> Result<Vec<&'a [usize]>, Fatal> {
        let mut objects = BTreeSet::new();
        for index in pending {
            if self.items[*index].wanted.is_kubernetes {
                objects.insert(*index);
            }
        }
        let mut fits = batching();
        Ok(pending
            .chunk_by(|previous, next| fits(&self.items[*previous], &self.items[*next]))
            .flat_map(|batch| batch.chunk_by(|_, next| !objects.contains(next)))
            .collect())
    }

    fn transaction(&self, batch: &[usize]) -> Result<Txn, Fatal> {
        let mut comparisons = Vec::new();
        let mut puts = Vec::new();
        for item in batch.iter().map(|index| &self.items[*index]) {
            let lease = PutOptions::new().with_lease(item.wanted.lease.0);
            comparisons.push(Compare::mod_revision(&*item.key, CompareOp::Equal, item.seen));
            puts.push(TxnOp::put(&*item.key, self.value_to_write(item)?, Some(lease)));
        }
        Ok(Txn::new().when(comparisons).and_then(puts))
    }

    /// A comparison also fails if an earlier attempt, whose response was lost, has written the key.
    async fn settle(&mut self, cluster: &Cluster, index: usize) -> Result<(), Fatal> {
        let key: Bytes = self.items[index].key.clone();
        let item = &self.items[index];
        let is_written = |live: &KeyValue| {
            item.is_wanted(describe(&self.past, live))
                || item.merged.as_deref() == Some(live.value())
        };
        match look_up(cluster, &[&key]).await?.pop() {
            Some(Ok(Some(live))) if is_written(&live) => {
                self.note_restored(&[index], live.mod_revision());
            }
            Some(_) | None => self.items[index].state = UndoState::Conflict,
        }
        Ok(())
    }

    fn note_restored(&mut self, batch: &[usize], revision: i64) {
        for index in batch {
            self.items[*index].state = UndoState::Restored;
        }
        let revision = Revision(revision);
        self.written =
            Some(self.written.unwrap_or(RevisionRange::single(revision)).including(revision));
    }
}
