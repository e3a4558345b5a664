//! Lets a stream share a key range with other writers. The directory contains the ownership rule,
//! reads of keys with their copies, and the monitoring of the other writers.
//!
//! Such a stream keeps a private copy of each key under the reserved prefix. Higher layers read and
//! write only the copies, so they see an exclusive standby. This layer adds a conditional write of
//! the public key to each transaction:
//!
//! ```text
//! put copy/K;  if K is unchanged since it was read as absent or owned: put K
//! del copy/K;  if K is unchanged since it was read as owned:           del K
//! ```
//!
//! The stream owns a key that has the same mod revision as its copy, which only the stream's own
//! transactions can cause. The copy also contains the value. So a key that another writer deletes
//! is restored without the source, and entries that depend on a value never see another writer's.

mod other_writers;
mod ownership;
mod read;

use bytes::Bytes;
use futures_util::future::BoxFuture;

pub use other_writers::{KeySample, OtherWriters, OwnerlessSample, Survey, SurveyCounts};
pub use ownership::{Adoption, Copies, KeyAndCopy, KeyState, Owner, Ownership};
pub(crate) use read::read_mark;
pub use read::{Detail, OwnedKey, Pairs, first_key, more_stream_names, stream_names};

use etcd_syncer_base::etcd::pager::Landmarks;
use etcd_syncer_base::etcd::range::KeyRange;
use etcd_syncer_base::etcd::range_set::RangeSet;
use etcd_syncer_model::pipeline::plan::{Nested, Put, Write};
use etcd_syncer_model::pipeline::reserved::is_reserved;
use etcd_syncer_model::pipeline::resolve::Value;
use etcd_syncer_net::client::{Cluster, Failure};

use super::request::Conditional;

impl Copies {
    /// Reads the keys that `writes` affect, and returns the operations that the ownership rule
    /// allows.
    pub(super) fn operations<'a>(
        &'a self,
        cluster: &'a Cluster,
        writes: &'a [Nested<Write>],
        adoption: Adoption,
    ) -> BoxFuture<'a, Result<Vec<Conditional>, Failure>> {
        Box::pin(async move {
            let mut ops = vec![];
            let mut puts = vec![];
            let mut deletes = vec![];
            let mut ranges = vec![];
            for write in flattened(writes) {
                ops.push(self.write(write));
                match write {
                    Write::Put(put) if !is_reserved(&put.key) => puts.push(put),
                    Write::Delete(range) if !is_reserved(range.start()) => {
                        match range.as_single() {
                            Some(key) => deletes.push(key.clone()),
                            None => ranges.push(range.clone()),
                        }
                    }
                    Write::Put(_) | Write::Delete(_) => {}
                }
            }
            let keys: Vec<Bytes> =
                puts.iter().map(|put| &put.key).chain(&deletes).cloned().collect();
            let mut pairs = self.pairs(cluster, &keys, Detail::Revisions).await?;
            ops.extend(deletes.iter().filter_map(|key| pairs.get(key)?.delete(key)));
            let delete = |key: Bytes, pair: KeyAndCopy| ops.extend(pair.delete(&key));
            let landmarks = Landmarks::unavailable();
            self.scan(cluster, &ranges, &landmarks, Detail::Revisions, delete).await?;

            let restored = select(&puts, &pairs, |put, ownership| {
                put.value == Value::Kept && ownership == Ownership::Deleted
            });
            let contested = select(&puts, &pairs, |_, ownership| {
                adoption != Adoption::Never
                    && matches!(ownership, Ownership::Foreign | Ownership::Shadowed)
            });
            pairs.extend(self.pairs(cluster, &restored, Detail::Values).await?);
            let owned = self.owned(cluster, &contested).await?;
            for put in puts {
                let adopted = owned
                    .get(&put.key)
                    .filter(|key| adoption.allows(put, &key.pair, &key.owner))
                    .map(|key| &key.pair);
                let pair = adopted.or(pairs.get(&put.key)).cloned().unwrap_or_default();
                ops.extend(pair.put(put, adopted.is_some()));
            }
            Ok(ops)
        })
    }
}

/// The first transactions of a chain, up to one that writes a public key of an earlier one. The
/// conditions of these can all be read beforehand.
pub(super) fn independent<'a>(
    chain: impl Iterator<Item = &'a Vec<Nested<Write>>>,
) -> Vec<&'a Vec<Nested<Write>>> {
    let mut written = RangeSet::default();
    let is_independent = |writes: &&Vec<Nested<Write>>| {
        let public = flattened(writes).into_iter().filter(|write| !is_reserved(write.first_key()));
        let ranges = Vec::from_iter(public.map(|write| match write {
            Write::Put(put) => KeyRange::single(&put.key),
            Write::Delete(range) => range.clone(),
        }));
        let overlaps = ranges.iter().any(|range| written.overlaps(range));
        ranges.into_iter().for_each(|range| written.insert(range));
        !overlaps
    };
    chain.take_while(is_independent).collect()
}

fn select(puts: &[&Put], pairs: &Pairs, is_wanted: impl Fn(&Put, Ownership) -> bool) -> Vec<Bytes> {
    let wanted = puts.iter().filter(|put| {
        let pair = pairs.get(&put.key);
        pair.is_some_and(|pair| is_wanted(put, pair.ownership()))
    });
    wanted.map(|put| put.key.clone()).collect()
}

fn flattened(writes: &[Nested<Write>]) -> Vec<&Write> {
    let inner = writes.iter().flat_map(|write| match write {
        Nested::Op(write) => vec![write],
        Nested::Txn(writes) => flattened(writes),
    });
    inner.collect()
}
