//! Writes an undo's pending keys to a running cluster. IO.
//!
//! Each put is conditional on the key's mod revision at the preview, so a retry or a late copy
//! overwrites nothing. No two Kubernetes objects may share a revision: an informer whose watch is
//! closed between them resumes after that revision, and never sees the second one.

use std::cell::Cell;
use std::collections::HashSet;
use std::future::ready;

use etcd_client::{Compare, CompareOp, KeyValue, PutOptions, Txn, TxnOp};
use etcd_syncer_base::etcd::ids::Revision;
use etcd_syncer_base::etcd::revision_range::RevisionRange;
use etcd_syncer_base::exit::Fatal;
use etcd_syncer_net::client::{Cluster, Failure};
use futures_util::{StreamExt as _, stream};
use itertools::Itertools as _;

use super::live_keys::{batching, describe, halves, look_up, may_concern_one_key, reason};
use super::read_archive::Undo;
use super::restore_or_skip::UndoState;
use super::write_order::{Dependencies, rounds};

/// etcd syncs concurrent proposals together. It rejects them only beyond 5,000.
const CONCURRENT_WRITES: usize = 64;

enum Outcome {
    Written(Revision),
    Conflict,
    LeaseExpired,
    Refused(String),
    /// The batch has several keys, of which some may succeed alone.
    Divisible,
}

impl Undo {
    /// Writes the pending keys. After an error, the items still show what was written.
    pub async fn apply(&mut self, cluster: &Cluster) -> Result<(), Fatal> {
        let pending = self.items.iter().positions(|item| item.state.is_pending());
        let (objects, others): (Vec<_>, Vec<_>) =
            pending.partition(|index| self.items[*index].wanted.is_kubernetes);
        let rounds = self.rounds_of(&objects)?;
        self.write_in_order(cluster, &others).await?;
        for mut round in rounds {
            self.skip_dependents_of_failures(&round);
            round.retain(|index| self.items[*index].state.is_pending());
            self.write_concurrently(cluster, &round).await?;
        }
        Ok(())
    }

    fn rounds_of(&self, objects: &[usize]) -> Result<Vec<Vec<usize>>, Fatal> {
        let mut dependencies = Vec::new();
        for item in objects.iter().map(|index| &self.items[*index]) {
            dependencies.push(Dependencies::of(&item.key, &self.value_to_write(item)?));
        }
        let indexes = |round: Vec<usize>| round.into_iter().map(|place| objects[place]).collect();
        Ok(rounds(&dependencies).into_iter().map(indexes).collect())
    }

    /// A client may have created a workload or a claim meanwhile. The old ReplicaSets would then
    /// start pods beside the new ones, and the old volume would be released.
    fn skip_dependents_of_failures(&mut self, round: &[usize]) {
        if round.iter().all(|index| self.items[*index].returns_with.is_none()) {
            return;
        }
        let failures = self.items.iter().filter(|item| item.state.is_failure());
        let failed: HashSet<_> = failures.map(|item| item.key.clone()).collect();
        for index in round {
            let item = &mut self.items[*index];
            if item.returns_with.as_ref().is_some_and(|owner| failed.contains(owner)) {
                item.state = UndoState::Conflict;
            }
        }
    }

    async fn write_in_order(&mut self, cluster: &Cluster, indexes: &[usize]) -> Result<(), Fatal> {
        let mut fits = batching();
        let mut batches = indexes
            .chunk_by(|previous, next| fits(&self.items[*previous], &self.items[*next]))
            .collect_vec();
        batches.reverse();
        while let Some(batch) = batches.pop() {
            let outcome = self.write_batch(cluster, batch).await?;
            if matches!(outcome, Outcome::Divisible) {
                batches.extend(halves(batch));
            } else {
                self.note(batch, &outcome);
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
            let outcome = self.write_batch(cluster, batch).await;
            has_failed.set(has_failed.get() || outcome.is_err());
            outcome.map(|outcome| (batch, outcome))
        };
        let batches = stream::iter(indexes.chunks(1)).take_while(|_| ready(!has_failed.get()));
        let writes = batches.map(&write).buffer_unordered(CONCURRENT_WRITES);
        let results: Vec<_> = writes.collect().await;
        for (batch, outcome) in results.iter().flatten() {
            self.note(batch, outcome);
        }
        results.into_iter().try_for_each(|result| result.map(drop))
    }

    async fn write_batch(&self, cluster: &Cluster, batch: &[usize]) -> Result<Outcome, Fatal> {
        Ok(match cluster.txn(&self.transaction(batch)?).await {
            Ok(response) if response.succeeded() => {
                Outcome::Written(Revision(response.header().map_or(0, |header| header.revision())))
            }
            Err(failure) if !may_concern_one_key(&failure) => {
                let hint = "fix the cause, and run the command again";
                return Err(cluster.fatal("write to", &failure).with_hint(hint));
            }
            _ if batch.len() > 1 => Outcome::Divisible,
            Ok(_) => self.settle(cluster, batch[0]).await?,
            Err(Failure::LeaseNotFound(_)) => Outcome::LeaseExpired,
            Err(failure) => Outcome::Refused(reason(&failure)),
        })
    }

    fn transaction(&self, batch: &[usize]) -> Result<Txn, Fatal> {
        let mut comparisons = Vec::new();
        let mut puts = Vec::new();
        for item in batch.iter().map(|index| &self.items[*index]) {
            let lease = PutOptions::new().with_lease(item.wanted.lease.0);
            let seen = item.live.map_or(0, |live| live.modified.0);
            comparisons.push(Compare::mod_revision(&*item.key, CompareOp::Equal, seen));
            puts.push(TxnOp::put(&*item.key, self.value_to_write(item)?, Some(lease)));
        }
        Ok(Txn::new().when(comparisons).and_then(puts))
    }

    /// A comparison also fails if an earlier attempt, whose response was lost, has written the key.
    async fn settle(&self, cluster: &Cluster, index: usize) -> Result<Outcome, Fatal> {
        let item = &self.items[index];
        let is_written = |live: &KeyValue| {
            item.is_wanted(describe(&self.past, live))
                || item.merged.as_deref() == Some(live.value())
        };
        Ok(match look_up(cluster, &[&item.key]).await?.pop() {
            Some(Ok(Some(live))) if is_written(&live) => {
                Outcome::Written(Revision(live.mod_revision()))
            }
            Some(_) | None => Outcome::Conflict,
        })
    }

    fn note(&mut self, batch: &[usize], outcome: &Outcome) {
        for index in batch {
            let item = &mut self.items[*index];
            item.state = match outcome {
                Outcome::Written(revision) => {
                    let written = self.written.unwrap_or(RevisionRange::single(*revision));
                    self.written = Some(written.including(*revision));
                    UndoState::Restored
                }
                Outcome::Conflict | Outcome::Divisible => UndoState::Conflict,
                Outcome::LeaseExpired => UndoState::LeaseExpired,
                Outcome::Refused(reason) => {
                    self.errors.insert(item.key.clone(), reason.clone());
                    UndoState::Failed
                }
            };
        }
    }
}
