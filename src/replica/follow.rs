//! The replication loop: receives committed entries from a source, writes them to the standby in
//! batches, and reports the durable index. Audits, repairs and padding run between batches.
//!
//! One write is in flight at a time. Entries that arrive meanwhile form the next batch, so batches
//! are small and prompt under low load and large under high load, and no key change waits for a
//! timer. An aligned standby gets one batch per revision, several of them in a chain.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::{Notify, mpsc, watch};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::align::chain::Chain;
use super::align::merge_policy::Decision;
use super::align::record_backlog::UNAPPLIED_CHECK_EVERY;
use super::query_primary::ambiguous_write::look_up_write;
use super::revision_verifier::RevisionHistory;
use super::status::BatchStats;
use super::{CommitError, FollowEnd, Replica, exactly_once_writer};
use crate::client::MemberClients;
use crate::etcd::ids::{RaftIndex, Revision};
use crate::pipeline::plan::{Batch, Update};
use crate::pipeline::resolve::{Change, UnknownVersion};
use crate::pipeline::{self, Alignment, ApplyRules, CommittedEntry, Feed, Polled};
use crate::standby::{Auth, Leases, Standby};

#[derive(Debug)]
pub struct Input<T = CommittedEntry> {
    /// Unbounded, because entries count against the learner's byte limit until they are durable.
    pub entries: mpsc::UnboundedReceiver<Vec<T>>,
    /// The last index that is stored in the standby.
    pub durable: watch::Sender<RaftIndex>,
    /// The primary's client endpoints, if known. Used for lookups, and for the values to repair.
    pub primary: Option<MemberClients>,
    pub apply_rules: watch::Receiver<Result<ApplyRules, UnknownVersion>>,
    /// Notified while a leader or a command waits for the standby to have all entries. If `None`, a
    /// deferred entry waits at most one second for the next revision.
    pub hurry: Option<Arc<Notify>>,
}

/// How long shutdown waits for the batch in flight.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(10);

/// How often an idle replica verifies that no other process has written the checkpoint. After a
/// promotion, the guard must begin before the shortest lease expires.
const FENCE_PERIOD: Duration = Duration::from_millis(500);

/// How long a deferred entry waits for the next revision without [`Input::hurry`].
pub(super) const DEFER_MAX: Duration = Duration::from_secs(1);

/// The deadlines that apply while no entry arrives.
struct Deadlines {
    /// When to verify the checkpoint next.
    fence: Instant,
    /// When to write the deferred updates, if there are any.
    flush: Option<Instant>,
}

impl Deadlines {
    fn after_write() -> Self {
        Self {
            fence: Instant::now() + FENCE_PERIOD,
            flush: None,
        }
    }
}

impl<S: Standby + Auth + Leases> Replica<S> {
    /// Replicates entries until the input is closed, `stop` is cancelled, or an error occurs.
    ///
    /// # Cancel safety
    /// Not cancel safe. Use `stop`, which lets the batch in flight finish.
    pub async fn follow(
        &mut self,
        mut input: Input<impl Feed>,
        stop: &CancellationToken,
    ) -> FollowEnd {
        input.apply_rules.mark_changed();
        self.publish_progress();
        let index = self.checkpoint.index;
        let revision = self.checkpoint.revision;
        let history = RevisionHistory::beginning(index, revision);
        self.status.history.send_replace(history);
        if let Err(end) = self.begin_auth(stop).await {
            return end;
        }
        let leases = self.pipeline.state().leases();
        self.ttl_checks
            .add(leases.map(|(id, lease)| (id, lease.ttl())));
        let standby = self.writer.standby();
        let scope = &self.options.scope;
        let finding = self
            .legacy_leases
            .find(standby, scope, self.pipeline.state());
        stop.run_until_cancelled(finding).await;
        let mut due = Deadlines::after_write();
        loop {
            if let Err(end) = self.follow_once(&mut input, &mut due, stop).await {
                self.is_halted = end.is_unapplied_entry();
                if self.is_halted {
                    self.try_record_unapplied().await;
                }
                return end;
            }
        }
    }

    async fn follow_once(
        &mut self,
        input: &mut Input<impl Feed>,
        due: &mut Deadlines,
        stop: &CancellationToken,
    ) -> Result<(), FollowEnd> {
        while let Ok(entries) = input.entries.try_recv() {
            self.pipeline.push(entries);
        }
        if stop.is_cancelled() {
            self.write_deferred(stop).await?;
            return Err(FollowEnd::Stopped);
        }
        // Entries can arrive without causing a write, for example from a frozen primary.
        if due.fence <= Instant::now() {
            self.check_fence_or_stop(stop).await?;
            due.fence = Instant::now() + FENCE_PERIOD;
        }
        tokio::select! {
            checked = self.audit_step(input.primary.as_ref(), stop) => checked?,
            () = shutdown_timeout(stop) => return Err(FollowEnd::StoppedInFlight),
        }
        self.check_ttls(input.primary.as_ref(), stop).await?;
        self.recheck_auth(stop).await?;
        self.update_apply_rules(input)?;
        let alignment = self.next_alignment().await;
        let polled = self.poll(alignment);
        let is_open = !input.entries.is_closed();
        let needs_padding = self.aligner.needs_padding(&self.checkpoint);
        match polled? {
            Polled::Batch(batch) => {
                self.write_next(*batch, alignment, stop).await?;
                *due = Deadlines::after_write();
                input.durable.send_replace(self.checkpoint.index);
                if is_open && self.pipeline.queued() == 0 {
                    self.between_batches(stop).await?;
                }
                Ok(())
            }
            Polled::Read(keys) => self.provide_values(keys, stop).await,
            Polled::LookUp(write) => {
                self.provide_evidence(input.primary.as_ref(), *write, stop)
                    .await
            }
            // No padding once the input is closed: the source may be waiting with a snapshot.
            Polled::Idle | Polled::Hold(_) if is_open && needs_padding => {
                self.pad_or_stop(stop).await
            }
            Polled::Idle if is_open && !self.legacy_leases.is_empty() => {
                self.revoke_legacy_lease_or_stop(stop).await
            }
            Polled::Idle => self.wait(input, due, stop).await,
            Polled::Hold(mut time) => {
                if time.is_none() {
                    time = self.apply_deferred_auth(stop).await?;
                }
                if time.is_none() && !self.auth.is_postponed() {
                    self.publish_covered().await;
                }
                // A stream counts as started only once the standby has an entry.
                let is_first = self.checkpoint.index == RaftIndex(0);
                let longest = (is_first || input.hurry.is_none()).then_some(DEFER_MAX);
                if let Some(time) = time.into_iter().chain(longest).min() {
                    due.flush.get_or_insert_with(|| Instant::now() + time);
                }
                self.wait(input, due, stop).await
            }
        }
    }

    /// Polls the pipeline for the next step, and reports disagreements and members of unknown
    /// version.
    fn poll(&mut self, alignment: Option<Alignment>) -> Result<Polled, pipeline::PipelineError> {
        self.pipeline.align(alignment);
        let polled = self.pipeline.poll();
        self.report_disagreements();
        self.publish_unknown_versions();
        let is_busy = matches!(polled, Ok(Polled::Batch(_) | Polled::Read(_)));
        self.status.is_busy.send_replace(is_busy);
        polled
    }

    /// Does a slice of the idle-time work, because a busy primary leaves no idle time.
    async fn between_batches(&mut self, stop: &CancellationToken) -> Result<(), FollowEnd> {
        if self.aligner.needs_padding(&self.checkpoint) {
            self.pad_or_stop(stop).await?;
        }
        self.revoke_legacy_lease_or_stop(stop).await
    }

    async fn revoke_legacy_lease_or_stop(
        &mut self,
        stop: &CancellationToken,
    ) -> Result<(), FollowEnd> {
        let writer = &mut self.writer;
        let state = self.pipeline.state();
        tokio::select! {
            revoked = self.legacy_leases.revoke_next(writer, state) => Ok(revoked?),
            () = shutdown_timeout(stop) => Err(FollowEnd::StoppedInFlight),
        }
    }

    /// Passes changes of the primary's apply rules to the pipeline.
    fn update_apply_rules(&mut self, input: &mut Input<impl Feed>) -> Result<(), UnknownVersion> {
        if input.apply_rules.has_changed().unwrap_or(false) {
            let rules = input.apply_rules.borrow_and_update().clone()?;
            let before = self.checkpoint.etcd_versions;
            let voters = &self.checkpoint.voters;
            self.pipeline.set_apply_rules(rules, before, voters);
        }
        Ok(())
    }

    async fn wait(
        &mut self,
        input: &mut Input<impl Feed>,
        due: &Deadlines,
        stop: &CancellationToken,
    ) -> Result<(), FollowEnd> {
        let has_deferred = !self.pipeline.open_updates().is_empty();
        let checks_ttls = input.primary.is_some() && self.can_correct_ttls();
        tokio::select! {
            // The next iteration writes the deferred updates before it stops.
            () = stop.cancelled() => {}
            entries = input.entries.recv() => match entries {
                Some(entries) => self.pipeline.push(entries),
                None if has_deferred => self.pipeline.request_flush(),
                None => return Err(FollowEnd::Closed),
            },
            () = hurried(input.hurry.as_deref()), if has_deferred => self.pipeline.request_flush(),
            () = at(due.flush) => self.pipeline.request_flush(),
            () = at(self.auth.recheck_at()) => {}
            () = at(self.auditor.due()) => {}
            () = self.stray_repair.ready() => {}
            () = at(self.ttl_checks.due()), if checks_ttls => {}
            Ok(()) = input.apply_rules.changed() => input.apply_rules.mark_changed(),
            () = tokio::time::sleep_until(due.fence) => {}
            // A promotion needs every lease and user in the ledger.
            () = tokio::time::sleep(UNAPPLIED_CHECK_EVERY), if self.has_deferred_changes() => {
                if self.is_hurried().await {
                    self.pipeline.request_flush();
                }
            }
            // Entries are blocked, for example by a member of unknown version. A promotion must
            // report them as lost.
            () = tokio::time::sleep(UNAPPLIED_CHECK_EVERY), if self.pipeline.queued() > 0 => {
                if self.is_hurried().await {
                    tokio::select! {
                        recorded = self.record_unapplied() => recorded?,
                        () = shutdown_timeout(stop) => return Err(FollowEnd::StoppedInFlight),
                    }
                }
            }
        }
        Ok(())
    }

    /// On shutdown, writes the deferred updates, unless that would cost the standby a revision.
    async fn write_deferred(&mut self, stop: &CancellationToken) -> Result<(), FollowEnd> {
        // The next instance receives the others again. If the primary is lost, `wait` writes them.
        let is_worth = |update: &Update| {
            !self.checkpoint.is_aligned() || update.position.revision > self.checkpoint.revision
        };
        if !self.pipeline.open_updates().iter().any(is_worth) {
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

    /// Reads from the standby the values that the resolver needs for an entry.
    async fn provide_values(
        &mut self,
        keys: Vec<Bytes>,
        stop: &CancellationToken,
    ) -> Result<(), FollowEnd> {
        let mut values = Vec::new();
        for key in keys {
            // This waits while the standby is down. Cancelling it loses nothing.
            let value = tokio::select! {
                value = self.writer.value(&key) => value?,
                () = stop.cancelled() => return Err(FollowEnd::Stopped),
            };
            values.push((key, value));
        }
        self.pipeline.provide_values(values);
        Ok(())
    }

    /// Looks up on the primary whether it contains a write, and passes the result to the resolver.
    async fn provide_evidence(
        &mut self,
        primary: Option<&MemberClients>,
        write: Change,
        stop: &CancellationToken,
    ) -> Result<(), FollowEnd> {
        let lookup = look_up_write(
            primary,
            self.checkpoint.primary,
            self.pipeline.state(),
            write,
        );
        let evidence = stop.run_until_cancelled(Box::pin(lookup)).await;
        self.pipeline
            .provide_evidence(evidence.ok_or(FollowEnd::Stopped)?);
        Ok(())
    }

    /// The alignment for the next batch. Switches to merging if exact replay is too slow.
    async fn next_alignment(&mut self) -> Option<Alignment> {
        let alignment = self.aligner.alignment(&self.checkpoint)?;
        // Also consult the policy while padding is owed, so that it sees the backlog end.
        Some(
            match (self.decide_merge(self.pipeline.queued()).await, alignment) {
                (Decision::MergedFully, _) => Alignment::MergeAll,
                (Decision::Merged, Alignment::Next(_)) => Alignment::Behind,
                _ => alignment,
            },
        )
    }

    /// Writes a batch. If it is the standby's next revision, queued revisions are chained to it.
    async fn write_next(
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
        let made = batch.revision();
        let exact = made.filter(|made| alignment == Some(Alignment::Next(*made)));
        let mut chain = Chain::default();
        chain.push(batch);
        for revision in exact.into_iter().flat_map(|made| made.0 + 1..) {
            if chain.is_full(self.writer.standby()) {
                break;
            }
            match self.pipeline.poll_revision(Revision(revision)) {
                Some(batch) => chain.push(batch),
                None => break,
            }
        }
        let entries = chain.batches.iter().map(|it| it.updates().len()).sum();
        self.write(chain.batches, stop).await?;
        // Measure only with a backlog: a write that emptied the queue was not full, and seems slow.
        if self.pipeline.queued() > 0 {
            match alignment {
                Some(Alignment::Next(_)) => self.aligner.note_exact_write(entries, started),
                Some(Alignment::Behind | Alignment::FarBehind) => {
                    self.aligner.note_merged_write(entries, started);
                }
                Some(Alignment::MergeAll) | None => {}
            }
        }
        Ok(())
    }

    /// Writes one round of padding. Safe to cancel: each write is guarded by the checkpoint.
    async fn pad_or_stop(&mut self, stop: &CancellationToken) -> Result<(), FollowEnd> {
        let writer = &mut self.writer;
        let stream = &self.options.stream;
        let padding = self.aligner.pad_owed(writer, stream, &self.checkpoint);
        let padded = stop.run_until_cancelled(padding).await;
        self.publish_progress();
        Ok(padded.transpose().map(drop)?)
    }

    async fn write(
        &mut self,
        batches: Vec<Batch>,
        stop: &CancellationToken,
    ) -> Result<(), FollowEnd> {
        let stats = batches.iter().map(|batch| BatchStats {
            entries: batch.updates().len(),
            ops: batch.size().ops,
            bytes: batch.size().bytes,
            took: Duration::ZERO,
        });
        let mut stats: Vec<_> = stats.collect();
        let updates = || batches.iter().flat_map(Batch::updates);
        let made: Vec<_> = updates().map(|update| update.position).collect();
        let granted = updates().flat_map(|update| update.change.granted());
        self.ttl_checks.add(granted);
        let started = Instant::now();
        let written = self.commit_or_stop(batches, stop).await?;
        let took = started.elapsed();
        stats.iter_mut().for_each(|batch| batch.took = took);
        self.status.history.send_modify(|history| {
            for position in made {
                history.push(position.index, position.revision);
            }
        });
        self.publish_written(&stats, written);
        self.compact().await;
        Ok(())
    }

    /// Commits batches, but gives up `SHUTDOWN_TIMEOUT` after `stop` is cancelled.
    pub(super) async fn commit_or_stop(
        &mut self,
        batches: Vec<Batch>,
        stop: &CancellationToken,
    ) -> Result<exactly_once_writer::Written, FollowEnd> {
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

    /// Fails if another process wrote the checkpoint while this one had nothing to write.
    async fn check_fence_or_stop(&mut self, stop: &CancellationToken) -> Result<(), FollowEnd> {
        tokio::select! {
            checked = self.check_fence() => Ok(checked?),
            () = stop.cancelled() => Err(FollowEnd::Stopped),
        }
    }
}

/// Completes `SHUTDOWN_TIMEOUT` after `stop` is cancelled.
async fn shutdown_timeout(stop: &CancellationToken) {
    stop.cancelled().await;
    tokio::time::sleep(SHUTDOWN_TIMEOUT).await;
}

async fn hurried(hurry: Option<&Notify>) {
    match hurry {
        Some(hurry) => hurry.notified().await,
        None => std::future::pending().await,
    }
}

/// Sleeps until `time`, or forever if it is `None`.
async fn at(time: Option<Instant>) {
    match time {
        Some(time) => tokio::time::sleep_until(time).await,
        None => std::future::pending().await,
    }
}
