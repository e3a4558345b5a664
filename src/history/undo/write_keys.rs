//! Writes an undo's pending keys to a running cluster. IO.
//!
//! Each put is conditional on the key's mod revision at the preview, so a retry or a late copy
//! overwrites nothing. No two Kubernetes objects may share a revision: an informer whose watch is
//! closed between them resumes after that revision, and never sees the second one.

use std::cell::Cell;
use std::collections::HashSet;
use std::future::ready;

use etcd_client::{Compare, CompareOp, PutOptions, Txn, TxnOp};
use etcd_syncer_base::etcd::ids::Revision;
use etcd_syncer_base::etcd::revision_range::RevisionRange;
use etcd_syncer_base::exit::Fatal;
use etcd_syncer_net::client::{Cluster, Failure};
use futures_util::{StreamExt as _, stream};
use itertools::Itertools as _;

use super::decision::{Obstacle, Outcome, Reason};
use super::evidence::Evidence;
use super::live_keys::{batching, halves, look_up, may_concern_one_key, reason};
use super::plan::{Item, Plan};

/// etcd syncs concurrent proposals together. It rejects them only beyond 5,000.
const CONCURRENT_WRITES: usize = 64;

enum Attempt {
    Written(Revision),
    NotWritten(Outcome),
    /// The batch has several keys, of which some may succeed alone.
    Divisible,
}

const CONFLICT: Outcome = Outcome::Failed(Obstacle::Conflict);

impl Plan {
    /// Writes the pending keys. After an error, the items still show what was written.
    pub async fn apply(&mut self, cluster: &Cluster) -> Result<(), Fatal> {
        let round = |index: &usize| self.items[*index].turn.as_ref().map(|turn| turn.round);
        let rounds = self.items.iter().positions(Item::is_pending).into_group_map_by(round);
        let failures = self.items.iter().filter(|item| item.obstacle().is_some());
        let mut failed: HashSet<_> = failures.map(|item| item.evidence.key.clone()).collect();
        for (round, indexes) in rounds.into_iter().sorted() {
            if round.is_none() {
                self.write_in_order(cluster, &indexes).await?;
                continue;
            }
            // A client may have created a workload or a claim meanwhile. The old ReplicaSets would
            // then start pods beside the new ones, and the old volume would be released.
            let lacks_needed = |index: &&usize| {
                let turn = self.items[**index].turn.as_ref();
                turn.and_then(|turn| turn.needs.as_ref()).is_some_and(|key| failed.contains(key))
            };
            let (dependents, others): (Vec<_>, Vec<_>) = indexes.iter().partition(lacks_needed);
            self.note(&dependents, &Attempt::NotWritten(CONFLICT));
            self.write_concurrently(cluster, &others).await?;
            let failures =
                indexes.iter().map(|it| &self.items[*it]).filter(|it| it.obstacle().is_some());
            failed.extend(failures.map(|item| item.evidence.key.clone()));
        }
        Ok(())
    }

    async fn write_in_order(&mut self, cluster: &Cluster, indexes: &[usize]) -> Result<(), Fatal> {
        let mut fits = batching();
        let batches = indexes.chunk_by(|previous, next| {
            let [previous, next] = [previous, next].map(|index| &self.items[*index].evidence);
            // Two waiters with one create revision would both hold their lock.
            fits(previous, next) && !next.is_named_after_lease()
        });
        let mut batches = batches.collect_vec();
        batches.reverse();
        while let Some(batch) = batches.pop() {
            let attempt = self.write_batch(cluster, batch).await?;
            if matches!(attempt, Attempt::Divisible) {
                batches.extend(halves(batch));
            } else {
                self.note(batch, &attempt);
            }
        }
        Ok(())
    }

    /// After an error, no further write starts, and those in flight still report their outcome.
    async fn write_concurrently(
        &mut self,
        cluster: &Cluster,
        indexes: &[usize],
    ) -> Result<(), Fatal> {
        let has_failed = Cell::new(false);
        let write = async |batch| {
            let attempt = self.write_batch(cluster, batch).await;
            has_failed.set(has_failed.get() || attempt.is_err());
            attempt.map(|attempt| (batch, attempt))
        };
        let batches = stream::iter(indexes.chunks(1)).take_while(|_| ready(!has_failed.get()));
        let writes = batches.map(&write).buffer_unordered(CONCURRENT_WRITES);
        let results: Vec<_> = writes.collect().await;
        for (batch, attempt) in results.iter().flatten() {
            self.note(batch, attempt);
        }
        results.into_iter().try_for_each(|result| result.map(drop))
    }

    async fn write_batch(&self, cluster: &Cluster, batch: &[usize]) -> Result<Attempt, Fatal> {
        Ok(match cluster.txn(&self.transaction(batch)?).await {
            Ok(response) if response.succeeded() => {
                Attempt::Written(Revision(response.header().map_or(0, |header| header.revision())))
            }
            Err(failure) if !may_concern_one_key(&failure) => {
                let hint = "fix the cause, and run the command again";
                return Err(cluster.fatal("write to", &failure).with_hint(hint));
            }
            _ if batch.len() > 1 => Attempt::Divisible,
            Ok(_) => self.settle(cluster, batch[0]).await?,
            Err(Failure::LeaseNotFound(_)) => {
                Attempt::NotWritten(Outcome::Skipped(Reason::LeaseExpired))
            }
            Err(failure) => {
                Attempt::NotWritten(Outcome::Failed(Obstacle::Refused(reason(&failure))))
            }
        })
    }

    fn transaction(&self, batch: &[usize]) -> Result<Txn, Fatal> {
        let mut comparisons = Vec::new();
        let mut puts = Vec::new();
        for item in batch.iter().map(|index| &self.items[*index]) {
            let lease = PutOptions::new().with_lease(item.evidence.wanted.lease.0);
            let seen = item.live.map_or(0, |live| live.modified.0);
            comparisons.push(Compare::mod_revision(&*item.evidence.key, CompareOp::Equal, seen));
            puts.push(TxnOp::put(&*item.evidence.key, self.value_to_write(item)?, Some(lease)));
        }
        Ok(Txn::new().when(comparisons).and_then(puts))
    }

    /// A comparison also fails if an earlier attempt, whose response was lost, has written the key.
    async fn settle(&self, cluster: &Cluster, index: usize) -> Result<Attempt, Fatal> {
        let item = &self.items[index];
        let Evidence { key, wanted, .. } = &item.evidence;
        let value = self.value_to_write(item)?;
        Ok(match look_up(cluster, &[key]).await?.pop() {
            Some(Ok(Some(live))) if live.value() == value && live.lease() == wanted.lease.0 => {
                Attempt::Written(Revision(live.mod_revision()))
            }
            Some(_) | None => Attempt::NotWritten(CONFLICT),
        })
    }

    fn note(&mut self, batch: &[usize], attempt: &Attempt) {
        let outcome = match attempt {
            Attempt::Written(revision) => {
                let written = self.written.unwrap_or(RevisionRange::single(*revision));
                self.written = Some(written.including(*revision));
                Outcome::Restored
            }
            Attempt::NotWritten(outcome) => outcome.clone(),
            Attempt::Divisible => CONFLICT,
        };
        for index in batch {
            self.items[*index].outcome = Some(outcome.clone());
        }
    }
}
