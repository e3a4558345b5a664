//! Reads the keys of a running cluster for an undo. IO.
//!
//! Requests name their keys, or one directory of Kubernetes objects, because a larger range would
//! block the cluster's writes. A batch that the cluster refuses is halved until the key that causes
//! the refusal is alone.

use std::ops::ControlFlow;

use bytes::Bytes;
use etcd_client::{GetOptions, KeyValue, Txn, TxnOp, TxnOpResponse};
use etcd_syncer_archive::read::PastState;
use etcd_syncer_base::etcd::ids::{LeaseId, Revision};
use etcd_syncer_base::etcd::pager::{Landmarks, PageSize, PageSummary, Pager};
use etcd_syncer_base::etcd::range::KeyRange;
use etcd_syncer_base::exit::Fatal;
use etcd_syncer_base::text::Escape as _;
use etcd_syncer_kubernetes::DeletionMark;
use etcd_syncer_net::client::{Cluster, Failure, over};
use itertools::Itertools as _;

use super::evidence::{Evidence, LiveKey};

/// etcd's default for `--max-txn-ops`, and a third of that for `--max-request-bytes`.
const BATCH_KEYS_MAX: usize = 128;
const BATCH_BYTES_MAX: usize = 512 << 10;
/// An object can have a megabyte.
const OBJECTS_PER_READ: usize = 16;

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

/// Returns the value of each object. One that the user may not read counts as missing.
pub(super) async fn read_values(
    cluster: &Cluster,
    keys: &[&[u8]],
) -> Result<Vec<Option<Bytes>>, Fatal> {
    let mut values = Vec::new();
    for batch in keys.chunks(OBJECTS_PER_READ) {
        let found = look_up(cluster, batch).await?.into_iter();
        values.extend(found.map(|live| Some(live.ok()??.into_key_value().1.into())));
    }
    Ok(values)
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

/// Says for each key after the first whether it fits into the batch of the previous one.
pub(super) fn batching() -> impl FnMut(&Evidence, &Evidence) -> bool {
    let size = |evidence: &Evidence| 2 * evidence.key.len() + evidence.wanted.value_bytes;
    let mut keys = 0;
    let mut bytes = 0;
    move |previous, next| {
        keys += 1;
        bytes += size(previous);
        let fits = keys < BATCH_KEYS_MAX && bytes + size(next) <= BATCH_BYTES_MAX;
        if !fits {
            keys = 0;
            bytes = 0;
        }
        fits
    }
}
