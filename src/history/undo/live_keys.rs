//! Compares an undo's keys with a running cluster. IO.
//!
//! Requests name their keys, or one directory of Kubernetes objects, because a larger range would
//! block the cluster's writes. A batch that the cluster refuses is halved until the key that causes
//! the refusal is alone.

use std::collections::BTreeSet;
use std::ops::ControlFlow;

use bytes::Bytes;
use etcd_client::{GetOptions, KeyValue, Txn, TxnOp, TxnOpResponse};
use etcd_syncer_archive::read::PastState;
use etcd_syncer_base::etcd::ids::{LeaseId, Revision};
use etcd_syncer_base::etcd::pager::{Landmarks, PageSize, PageSummary, Pager};
use etcd_syncer_base::etcd::range::KeyRange;
use etcd_syncer_base::exit::Fatal;
use etcd_syncer_base::text::Escape as _;
use etcd_syncer_kubernetes::{Category, DeletionMark, Object};
use etcd_syncer_net::client::{Cluster, Failure, over};
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use itertools::Itertools as _;

use super::live_object::{ReturningOwners, Values};
use super::read_archive::Undo;
use super::restore_or_skip::{LiveKey, Overwrite, Replaces, UndoItem, UndoState};

/// etcd's default for `--max-txn-ops`, and a third of that for `--max-request-bytes`.
const BATCH_KEYS_MAX: usize = 128;
const BATCH_BYTES_MAX: usize = 512 << 10;
const CONCURRENT_READS: usize = 4;
/// An object can have a megabyte.
pub(super) const OBJECTS_PER_READ: usize = 16;

/// A key, its absence, or the cluster's reason for refusing to read it.
pub(super) type Lookup = Result<Option<KeyValue>, String>;

pub(super) fn may_concern_one_key(failure: &Failure) -> bool {
    failure.is_permission_denied()
        || matches!(
            failure,
            Failure::TooLarge(_) | Failure::TooManyOps(_) | Failure::LeaseNotFound(_)
        )
}

/// The client's own advice after a denial is for replication, which needs all keys.
pub(super) fn reason(failure: &Failure) -> String {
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

/// Visits the live keys with a prefix, in pages that end at keys of `past`. Only warns if the user
/// may not read them.
pub(super) async fn visit_directory(
    cluster: &Cluster,
    past: &PastState,
    prefix: &[u8],
    mut visit: impl FnMut(&KeyValue) -> ControlFlow<()>,
) -> Result<(), Fatal> {
    let range = KeyRange::prefix(&Bytes::copy_from_slice(prefix));
    let landmarks = Landmarks::of(past.state.keys_in(&range).map(|(key, _)| key));
    let mut pager = Pager::new(range, PageSize::adaptive(OBJECTS_PER_READ), landmarks);
    while let Some(request) = pager.request() {
        let options = over(&request.range, GetOptions::new()).with_limit(request.api_limit());
        let page = match cluster.get_large(request.range.start(), options).await {
            Ok(page) => page,
            Err(Failure::TooLarge(_)) if pager.shrink() => continue,
            Err(failure) if failure.is_permission_denied() => {
                let directory = prefix.in_quotes();
                tracing::warn!("WARNING: cannot check {directory}: {}", reason(&failure));
                break;
            }
            Err(failure) => return Err(cluster.fatal("read", &failure)),
        };
        if page.kvs().iter().try_for_each(&mut visit).is_break() {
            break;
        }
        let summary = PageSummary {
            keys: page.kvs().len(),
            bytes: page.kvs().iter().map(|live| live.key().len() + live.value().len()).sum(),
            continues_after: page.kvs().last().filter(|_| page.more()).map(KeyValue::key),
        };
        pager.advance(&request, summary);
    }
    Ok(())
}

/// Splits a batch. The first half comes last, so that a stack yields it first.
pub(super) fn halves<T>(batch: &[T]) -> [&[T]; 2] {
    let (first, second) = batch.split_at(batch.len() / 2);
    [second, first]
}

pub(super) fn describe(past: &PastState, live: &KeyValue) -> LiveKey {
    LiveKey {
        created: Revision(live.create_revision()),
        modified: Revision(live.mod_revision()),
        lease: LeaseId(live.lease()),
        digest: past.state.digest_key().digest(live.value()),
        is_marked: DeletionMark::of(live.value()) == DeletionMark::Present,
    }
}

/// The value that a range has left, unless the key was repaired since.
fn bad_value(past: &PastState, item: &UndoItem) -> Result<Option<Bytes>, Fatal> {
    let bad = item.bad_write.filter(|_| matches!(item.replaces, Replaces::Value(_)));
    bad.map(|bad| past.value_of(&bad)).transpose()
}

/// Says for each item after the first whether it fits into the batch of the previous one.
pub(super) fn batching() -> impl FnMut(&UndoItem, &UndoItem) -> bool {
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
                        item.live = Some(describe(&self.past, &live));
                        item.state = item.decide(item.live, overwrite);
                        if item.depends_on_content() {
                            let past = self.past.value_of(&item.wanted)?;
                            let bad = bad_value(&self.past, item)?;
                            let values =
                                Values { past: &past, bad: bad.as_ref(), live: live.value() };
                            if let Some(obstacle) = item.decide_for_object(&values, overwrite) {
                                self.errors.insert(item.key.clone(), obstacle.to_string());
                            }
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
        self.decide_for_history(overwrite)?;
        self.skip_expired_leases(cluster).await
    }

    fn decide_for_history(&mut self, overwrite: Overwrite) -> Result<(), Fatal> {
        let is_open = |item: &UndoItem| {
            item.wanted.category == Category::History && item.state == UndoState::Rebuilt
        };
        let records = self.items.iter().positions(is_open).collect_vec();
        let mut owners = Vec::new();
        if !records.is_empty() {
            for item in self.items.iter().filter(|item| item.is_returning()) {
                owners.extend(Object::parse(&item.key, &self.value_to_write(item)?));
            }
        }
        let owners = ReturningOwners::of(owners);
        for index in records {
            let value = self.value_to_write(&self.items[index])?;
            let item = &mut self.items[index];
            if let Some(record) = Object::parse(&item.key, &value) {
                owners.decide(item, &record, overwrite);
            }
        }
        self.items.retain(|item| item.state.is_pending() || !item.is_outside_of_range());
        Ok(())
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
}
