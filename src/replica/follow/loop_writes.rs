//! The writes of the replication loop: batches, chains and the recorded backlog. After a
//! stop request, a write in flight gets [`SHUTDOWN_TIMEOUT`] to finish.

use std::time::Duration;

use etcd_syncer_base::etcd::ids::Revision;
use etcd_syncer_model::pipeline::plan::{Batch, Update};
use etcd_syncer_model::pipeline::{Alignment, Polled};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::align::chain::Chain;
use crate::progress::backlog::Backlog;
use crate::progress::status_channels::BatchStats;
use crate::standby::{Auth, Leases, Standby};
use crate::{CommitError, FollowEnd, Replica, Written};

/// How long shutdown waits for the batch in flight.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(10);

impl<S: Standby + Auth + Leases> Replica<S> {
    /// Writes a batch. Queued entries that need transactions of their own are chained to it.
    pub(crate) async fn write_next(
        &mut self,
        batch: Batch,
        alignment: Option<Alignment>,
        stop: &CancellationToken,
    ) -> Result<(), FollowEnd> {
        self.auth.note_advanced();
        if batch.change().has_auth_changes() {
            self.reconcile_auth_or_stop(stop).await?;
        }
        let started = Instant::now();
        let is_exact =
            batch.revision().is_some_and(|revision| alignment == Some(Alignment::Next(revision)));
        let mut chain = Chain::default();
        chain.push(batch);
        while !chain.is_full(self.writer.standby())
            && let Some(next) = self.poll_link(&chain, is_exact)
        {
            chain.push(next);
        }
        let is_for_lock = |last: &Batch| self.pipeline.has_ended_for_a_lock(last);
        let is_for_order = is_exact || chain.batches.last().is_some_and(is_for_lock);
        let can_chain = self.writer.standby().chain_len_max() > 1;
        self.backlog = (self.pipeline.backlog() > 0).then(|| {
            let mut backlog = self.backlog.unwrap_or(Backlog::begin(started));
            backlog.is_merged_fully |= alignment == Some(Alignment::MergeAll);
            backlog.is_serial = !can_chain && (backlog.is_serial || is_for_order);
            backlog
        });
        let entries = chain.batches.iter().map(|batch| batch.updates().len()).sum();
        self.write(chain.batches, stop).await?;
        if let Some(backlog) = &mut self.backlog {
            backlog.note_write(Instant::now());
        }
        // Measure only with a backlog: a write that emptied the queue was not full, and seems slow.
        if self.pipeline.backlog() > 0 {
            let now = Instant::now();
            let took = now - started;
            match alignment {
                Some(Alignment::Next(_)) => self.merge_policy.note_exact(now, entries, took),
                Some(Alignment::Behind | Alignment::FarBehind) => {
                    self.merge_policy.note_merged(now, entries, took);
                }
                Some(Alignment::MergeAll) | None => {}
            }
        }
        Ok(())
    }

    fn poll_link(&mut self, chain: &Chain, is_exact: bool) -> Option<Batch> {
        let last = chain.batches.last()?;
        if is_exact {
            let next = Revision(last.revision()?.0 + 1);
            self.pipeline.poll_revision(next)
        } else {
            self.pipeline.poll_after(last)
        }
    }

    /// Writes the deferred updates before stopping, unless that would cost the standby a revision.
    pub(crate) async fn write_deferred(
        &mut self,
        stop: &CancellationToken,
    ) -> Result<(), FollowEnd> {
        // The next instance receives unwritten entries again. If the primary is lost, the loop
        // flushes them instead.
        let costs_no_revision = |update: &Update| {
            !self.checkpoint.is_aligned() || update.position.revision > self.checkpoint.revision
        };
        if !self.pipeline.open_updates().iter().any(costs_no_revision) {
            return Ok(());
        }
        self.pipeline.request_flush();
        // Leave a batch with auth changes to the next instance: they would have to be applied
        // first.
        if let Polled::Batch(batch) = self.pipeline.poll()?
            && !batch.change().has_auth_changes()
        {
            self.write(vec![*batch], stop).await?;
        }
        Ok(())
    }

    async fn write(
        &mut self,
        batches: Vec<Batch>,
        stop: &CancellationToken,
    ) -> Result<(), FollowEnd> {
        let mut stats: Vec<_> = batches
            .iter()
            .map(|batch| BatchStats {
                entries: batch.updates().len(),
                ops: batch.size().ops,
                bytes: batch.size().bytes,
                took: Duration::ZERO,
            })
            .collect();
        let updates = || batches.iter().flat_map(Batch::updates);
        let positions: Vec<_> = updates().map(|update| update.position).collect();
        let granted = updates().flat_map(|update| update.change.granted());
        self.ttl_checks.add(granted);
        let started = Instant::now();
        let written = self.commit_or_stop(batches, stop).await?;
        let took = started.elapsed();
        stats.iter_mut().for_each(|batch| batch.took = took);
        self.status.history.send_modify(|history| {
            for position in positions {
                history.push(position.index, position.revision);
            }
        });
        self.publish_written(&stats, written);
        self.compact().await;
        Ok(())
    }

    /// Commits batches, but gives up `SHUTDOWN_TIMEOUT` after `stop` is cancelled.
    pub(crate) async fn commit_or_stop(
        &mut self,
        batches: Vec<Batch>,
        stop: &CancellationToken,
    ) -> Result<Written, FollowEnd> {
        let written = tokio::select! {
            written = self.commit(batches) => written,
            () = shutdown_timeout(stop) => return Err(FollowEnd::StoppedInFlight),
        };
        if let Err(CommitError::TooLarge(failure)) = written {
            let index = self.checkpoint.index.next();
            return Err(FollowEnd::TooLarge { index, failure });
        }
        Ok(written?)
    }

    /// Records the blocked entries in the checkpoint if a promotion is waiting, because it must
    /// report them as lost.
    pub(crate) async fn record_blocked_if_hurried(
        &mut self,
        stop: &CancellationToken,
    ) -> Result<(), FollowEnd> {
        if !self.is_hurried().await {
            return Ok(());
        }
        tokio::select! {
            recorded = self.record_unapplied() => Ok(recorded?),
            () = shutdown_timeout(stop) => Err(FollowEnd::StoppedInFlight),
        }
    }
}

/// Completes `SHUTDOWN_TIMEOUT` after `stop` is cancelled.
pub(crate) async fn shutdown_timeout(stop: &CancellationToken) {
    stop.cancelled().await;
    tokio::time::sleep(SHUTDOWN_TIMEOUT).await;
}
