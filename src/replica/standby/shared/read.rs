//! Reads shared keys together with a stream's private copies of them, and determines who owns them.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use etcd_client::proto::PbTxnOpResponse;
use etcd_client::{GetOptions, Txn, TxnOp};
use etcd_syncer_base::etcd::ids::LeaseId;
use etcd_syncer_base::etcd::pager::{BoundedRange, Landmarks, PageSize, PageSummary, Pager};
use etcd_syncer_base::etcd::range::KeyRange;
use etcd_syncer_base::etcd::range_set::RangeSet;
use etcd_syncer_model::ledger::SharedMark;
use etcd_syncer_model::pipeline::reserved;
use etcd_syncer_net::client::{Cluster, Failure, over};
use futures_util::future::{BoxFuture, try_join_all};

use super::ownership::{Copies, KeyAndCopy, KeyState, Owner, Ownership};
use crate::standby::lock_lease_id;

/// Two reads per key fit etcd's default `--max-txn-ops` of 128. Nesting is avoided, because etcd
/// sends a nested transaction through raft even if it only reads.
const KEYS_AT_ONCE: usize = 64;
const REQUESTS_AT_ONCE: usize = 16;

pub type Pairs = BTreeMap<Bytes, KeyAndCopy>;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Detail {
    Revisions,
    Values,
}

impl Detail {
    fn page_keys(self) -> u16 {
        match self {
            Self::Revisions => 4_000,
            Self::Values => 250,
        }
    }
}

/// An existing key, the stream's copy of it, and its owner.
pub struct OwnedKey {
    pub pair: KeyAndCopy,
    pub owner: Owner,
}

type OwnedKeys = BTreeMap<Bytes, OwnedKey>;

/// The keys and copies that one transaction has read.
struct PairPage {
    pairs: Pairs,
    /// If the keys or the copies were truncated, the last key up to which both are complete.
    complete_until: Option<Bytes>,
}

impl Copies {
    /// Reads each key and its copy. Keys for which neither exists are omitted.
    pub fn pairs<'a>(
        &'a self,
        cluster: &'a Cluster,
        keys: &'a [Bytes],
        detail: Detail,
    ) -> BoxFuture<'a, Result<Pairs, Failure>> {
        Box::pin(async move {
            let ranges: Vec<_> = keys.iter().map(BoundedRange::single).collect();
            let mut pairs = Pairs::new();
            let mut rest = ranges.as_slice();
            let mut size = KEYS_AT_ONCE;
            while !rest.is_empty() {
                let (now, later) = rest.split_at(rest.len().min(size * REQUESTS_AT_ONCE));
                let reads: Vec<_> =
                    now.chunks(size).map(|chunk| self.read(cluster, chunk, detail)).collect();
                match try_join_all(reads).await {
                    Ok(found) => {
                        pairs.extend(found.into_iter().flat_map(|page| page.pairs));
                        rest = later;
                    }
                    Err(Failure::TooManyOps(_) | Failure::TooLarge(_)) if size > 1 => size /= 2,
                    Err(failure) => return Err(failure),
                }
            }
            Ok(pairs)
        })
    }

    /// Visits the pairs in `ranges` in key order, reading a page at a time.
    pub async fn scan(
        &self,
        cluster: &Cluster,
        ranges: &[KeyRange],
        landmarks: &Landmarks,
        detail: Detail,
        mut visit: impl FnMut(Bytes, KeyAndCopy),
    ) -> Result<(), Failure> {
        for range in ranges {
            let size = PageSize::Keys(detail.page_keys().into());
            let mut pager = Pager::new(range.clone(), size, landmarks.clone());
            while let Some(request) = pager.request() {
                let PairPage { mut pairs, complete_until } =
                    self.read(cluster, std::slice::from_ref(&request.range), detail).await?;
                pairs.retain(|key, _| complete_until.as_ref().is_none_or(|last| key <= last));
                let summary = PageSummary {
                    keys: pairs.len(),
                    bytes: 0,
                    continues_after: complete_until.as_deref(),
                };
                pager.advance(&request, summary);
                for (key, pair) in pairs {
                    visit(key, pair);
                }
            }
        }
        Ok(())
    }

    /// Reads keys and copies in one transaction.
    async fn read(
        &self,
        cluster: &Cluster,
        ranges: &[BoundedRange],
        detail: Detail,
    ) -> Result<PairPage, Failure> {
        let get = |range: &BoundedRange| {
            let options = over(range, GetOptions::new()).with_limit(detail.page_keys().into());
            let options = match detail {
                Detail::Revisions => options.with_keys_only(),
                Detail::Values => options,
            };
            TxnOp::get(range.start().as_ref(), Some(options))
        };
        let gets = ranges
            .iter()
            .flat_map(|range| [get(range), get(&range.renamed(|public| self.range(public)))]);
        let txn = Txn::new().and_then(gets.collect::<Vec<_>>());
        let mut responses = cluster.txn(&txn).await?.0.responses.into_iter();
        let mut pairs = Pairs::new();
        let mut ends = Vec::new();
        for (range, is_copy) in ranges.iter().flat_map(|range| [(range, false), (range, true)]) {
            let response = responses.next().and_then(|op| op.response);
            let Some(PbTxnOpResponse::ResponseRange(page)) = response else {
                return Err(Failure::Unknown("a response without its keys".into()));
            };
            let mut last = None;
            for kv in page.kvs {
                let key = last.insert(self.original(range, kv.key.into()));
                let pair = pairs.entry(key.clone()).or_default();
                let side = if is_copy { &mut pair.copy } else { &mut pair.public };
                *side = Some(KeyState {
                    modified: kv.mod_revision,
                    value: kv.value.into(),
                    lease: LeaseId(kv.lease),
                });
            }
            ends.extend(last.filter(|_| page.more));
        }
        Ok(PairPage { pairs, complete_until: ends.into_iter().min() })
    }

    /// Reads the value, copy and owner of each of `keys` that exists.
    pub fn owned<'a>(
        &'a self,
        cluster: &'a Cluster,
        keys: &'a [Bytes],
    ) -> BoxFuture<'a, Result<OwnedKeys, Failure>> {
        Box::pin(async move {
            let pairs = self.pairs(cluster, keys, Detail::Values).await?.into_iter();
            let owned = pairs.filter_map(|(key, pair)| {
                let owner = match pair.public.as_ref()?.lease {
                    LeaseId(0) => Owner::Unknown,
                    _ => Owner::Lease,
                };
                Some((key, OwnedKey { pair, owner }))
            });
            let mut owned: BTreeMap<_, _> = owned.collect();
            if owned.is_empty() {
                return Ok(owned);
            }
            for name in stream_names(cluster).await? {
                let is_running = cluster.has_lease(lock_lease_id(&name)).await?;
                let mark = read_mark(cluster, &name).await?;
                for (key, theirs) in Self::of(&name).pairs(cluster, keys, Detail::Revisions).await?
                {
                    if theirs.ownership() == Ownership::Owned
                        && let Some(OwnedKey { owner, .. }) = owned.get_mut(&key)
                    {
                        *owner = if is_running && !mark.former.contains(&key) {
                            Owner::RunningStream
                        } else {
                            Owner::StoppedStream(name.clone())
                        };
                    }
                }
            }
            Ok(owned)
        })
    }

    /// The subset of `keys` that no lease and no stream will ever delete.
    pub async fn unclaimed(
        &self,
        cluster: &Cluster,
        keys: &[Bytes],
    ) -> Result<Vec<Bytes>, Failure> {
        let mut owned = self.owned(cluster, keys).await?;
        owned.retain(|_, OwnedKey { owner, .. }| *owner == Owner::Unknown);
        Ok(owned.into_keys().collect())
    }
}

/// The mark of a stream that has none is empty.
pub(crate) async fn read_mark(cluster: &Cluster, stream: &str) -> Result<SharedMark, Failure> {
    let stored = cluster.read(&reserved::shared_mark_key(stream)).await?;
    Ok(stored.map(|stored| SharedMark::decode(stored.value)).unwrap_or_default())
}

/// Lists the streams that have records in a standby.
pub async fn stream_names(standby: &Cluster) -> Result<Vec<String>, Failure> {
    more_stream_names(standby, &BTreeSet::new()).await
}

/// Lists the streams that are not `known`. The records of the known ones are not walked.
pub async fn more_stream_names(
    standby: &Cluster,
    known: &BTreeSet<String>,
) -> Result<Vec<String>, Failure> {
    let records = |name: &str| KeyRange::prefix(&reserved::stream_prefix(name).into());
    let mut names = Vec::new();
    let mut rest = RangeSet::from_iter([reserved::range()]);
    known.iter().for_each(|name| rest.remove(&records(name)));
    while let Some(found) = first_key(standby, &mut rest).await? {
        let name = reserved::stream_of(&found);
        rest.remove(&name.map_or_else(|| KeyRange::single(&found), records));
        names.extend(name.map(str::to_owned));
    }
    Ok(names)
}

/// The first key in `ranges`. Removes the empty ranges before it.
pub async fn first_key(standby: &Cluster, ranges: &mut RangeSet) -> Result<Option<Bytes>, Failure> {
    loop {
        let Some(range) = ranges.iter().next().cloned().map(BoundedRange::unchecked) else {
            return Ok(None);
        };
        let first = over(&range, GetOptions::new().with_keys_only().with_limit(1));
        match standby.get(range.start(), first).await?.take_kvs().pop() {
            Some(found) => return Ok(Some(Bytes::copy_from_slice(found.key()))),
            None => ranges.remove(&range),
        }
    }
}
