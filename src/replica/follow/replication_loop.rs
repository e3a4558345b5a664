//! The replication loop: receives committed entries from a source, writes them to the standby in
//! batches, and reports the durable index. Audits, repairs and padding run between batches.
//!
//! One write is in flight at a time. Entries that arrive meanwhile form the next batch, so batches
//! are small and prompt under low load and large under high load, and no key change waits for a
//! timer. An aligned standby gets one batch per revision, several of them in a chain.
//!
//! [`Replica::run_loop`] is the loop. Its writes are in `loop_writes`, and its changes of users in
//! `apply_auth_changes`.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use etcd_syncer_base::etcd::ids::RaftIndex;
use etcd_syncer_model::pipeline::plan::Batch;
use etcd_syncer_model::pipeline::resolve::UnknownVersion;
use etcd_syncer_model::pipeline::{
    self, Alignment, ApplyRules, CommittedEntry, Feed, Polled, Query,
};
use etcd_syncer_net::client::MemberClients;
use tokio::sync::{Notify, mpsc, watch};
use tokio::time::{Instant, sleep, sleep_until};
use tokio_util::sync::CancellationToken;

use super::loop_writes::shutdown_timeout;
use crate::align::merge_policy::Decision;
use crate::align::record_backlog::UNAPPLIED_CHECK_EVERY;
use crate::progress::backlog::Backlog;
use crate::query_primary::entry_lookup::look_up;
use crate::query_primary::revision_verifier::RevisionHistory;
use crate::standby::{Auth, Leases, Standby};
use crate::{FollowEnd, Replica};

/// The channels between a source and the replication loop.
#[derive(Debug)]
pub struct Input<T = CommittedEntry> {
    /// Unbounded, because entries count against the learner's byte limit until they are durable.
    pub entries: mpsc::UnboundedReceiver<Vec<T>>,
    /// The last index that is stored in the standby.
    pub durable: watch::Sender<RaftIndex>,
    /// The primary's client endpoints, if known. Used for lookups, and for the values to repair.
    pub primary: Option<MemberClients>,
    /// How the primary's members apply entries. An error halts the stream.
    pub apply_rules: watch::Receiver<Result<ApplyRules, UnknownVersion>>,
    /// Notified while a leader or a command waits for the standby to have all entries. If `None`, a
    /// deferred entry waits at most one second for the next revision.
    pub hurry: Option<Arc<Notify>>,
    /// Cancelled if `entries` was closed because the source has ended, and a later session receives
    /// the unwritten entries again. Deferred entries that change nothing then stay unwritten.
    pub interrupted: CancellationToken,
}

/// How often an idle replica verifies that no other process has written the checkpoint. After a
/// promotion, the guard must begin before the shortest lease expires.
const FENCE_PERIOD: Duration = Duration::from_millis(500);

/// How long a deferred entry waits for the next revision without [`Input::hurry`].
pub(crate) const DEFER_MAX: Duration = Duration::from_secs(1);

/// The deadlines that apply while no entry arrives.
struct Deadlines {
    /// When to verify the checkpoint next.
    fence: Instant,
    /// When to write the deferred updates, if there are any.
    flush: Option<Instant>,
}

impl Deadlines {
    fn after_write() -> Self {
        Self { fence: Instant::now() + FENCE_PERIOD, flush: None }
    }
}

/// What the loop handles next.
enum Event<T> {
    BatchReady(ReadyBatch),
    /// The next entry depends on the standby's values of these keys.
    ValuesNeeded(Vec<Bytes>),
    /// The next entry depends on the primary's response to this query.
    LookupNeeded(Query),
    PaddingOwed,
    EntriesReceived(Vec<T>),
    ApplyRulesChanged,
    /// The deferred updates cannot wait for a revision any longer.
    FlushDue,
    /// Changes of leases or users have been deferred for [`UNAPPLIED_CHECK_EVERY`].
    ChangesStillDeferred,
    /// Entries have been blocked for as long, for example by a member of unknown version.
    EntriesStillBlocked,
    CheckDue,
    StopRequested,
    /// The source has closed the input, and no update is deferred.
    InputClosed,
    /// The source has ended, and a failover would need no deferred change of leases or users.
    InputInterrupted,
}

/// A batch, with the conditions under which the pipeline built it.
struct ReadyBatch {
    batch: Box<Batch>,
    alignment: Option<Alignment>,
    is_input_open: bool,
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
        self.backlog = None;
        if let Err(end) = self.begin_following(stop).await {
            return end;
        }
        let Err(end) = self.run_loop(&mut input, stop).await;
        self.is_halted = end.is_unapplied_entry();
        if self.is_halted {
            self.try_record_unapplied().await;
        }
        end
    }

    /// Handles one event at a time. A stop request and the due checks precede every event, so that
    /// a busy primary cannot starve them.
    ///
    /// # Cancel safety
    /// Not cancel safe: a handler may have a write in flight. No event interrupts a handler.
    async fn run_loop(
        &mut self,
        input: &mut Input<impl Feed>,
        stop: &CancellationToken,
    ) -> Result<Infallible, FollowEnd> {
        let mut due = Deadlines::after_write();
        loop {
            while let Ok(entries) = input.entries.try_recv() {
                self.pipeline.push(entries);
            }
            if stop.is_cancelled() {
                self.write_deferred(stop).await?;
                return Err(FollowEnd::Stopped);
            }
            self.run_due_checks(input, &mut due, stop).await?;

            let event = self.next_event(input, &mut due, stop).await?;
            let primary = input.primary.as_ref();
            match event {
                Event::BatchReady(ready) => self.handle_batch(ready, input, &mut due, stop).await?,
                Event::ValuesNeeded(keys) => self.provide_values(keys, stop).await?,
                Event::LookupNeeded(query) => self.provide_response(primary, query, stop).await?,
                Event::PaddingOwed => self.pad_or_stop(stop).await?,
                Event::EntriesReceived(entries) => self.pipeline.push(entries),
                Event::FlushDue => self.pipeline.request_flush(),
                Event::ChangesStillDeferred => self.flush_if_hurried().await,
                Event::EntriesStillBlocked => self.record_blocked_if_hurried(stop).await?,
                Event::InputClosed => return Err(FollowEnd::Closed),
                Event::InputInterrupted => {
                    self.write_deferred(stop).await?;
                    return Err(FollowEnd::Stopped);
                }
                // The top of the loop handles the remaining events.
                Event::ApplyRulesChanged => input.apply_rules.mark_changed(),
                Event::CheckDue | Event::StopRequested => {}
            }
        }
    }

    /// Returns the most urgent event: a request of the pipeline, then idle-time work. Waits only if
    /// there is neither.
    async fn next_event<T>(
        &mut self,
        input: &mut Input<T>,
        due: &mut Deadlines,
        stop: &CancellationToken,
    ) -> Result<Event<T>, FollowEnd> {
        let alignment = self.next_alignment().await;
        let polled = self.poll(alignment)?;
        let is_input_open = !input.entries.is_closed();
        let needs_padding = self.aligner.needs_padding(&self.checkpoint);
        Ok(match polled {
            Polled::Batch(batch) => {
                Event::BatchReady(ReadyBatch { batch, alignment, is_input_open })
            }
            Polled::Read(keys) => Event::ValuesNeeded(keys),
            Polled::LookUp(query) => Event::LookupNeeded(query),
            // Padding stops once the input is closed: the source may be waiting with a snapshot.
            Polled::Idle | Polled::Hold(_) if is_input_open && needs_padding => Event::PaddingOwed,
            Polled::Idle => self.wait_for_event(input, due, stop).await,
            Polled::Hold(delay) => {
                self.defer_open_batch(delay, input, due, stop).await?;
                self.wait_for_event(input, due, stop).await
            }
        })
    }

    /// Waits for the source, a timer or a stop request.
    ///
    /// # Cancel safety
    /// Cancel safe. Every branch must stay so, because the first one to complete drops the others.
    async fn wait_for_event<T>(
        &mut self,
        input: &mut Input<T>,
        due: &Deadlines,
        stop: &CancellationToken,
    ) -> Event<T> {
        let has_deferred = !self.pipeline.open_updates().is_empty();
        let checks_ttls = input.primary.is_some() && self.can_correct_ttls();
        let has_deferred_changes = self.has_deferred_changes();
        let has_blocked_entries = self.pipeline.queued() > 0;
        tokio::select! {
            () = stop.cancelled() => Event::StopRequested,
            entries = input.entries.recv() => match entries {
                Some(entries) => Event::EntriesReceived(entries),
                None if input.interrupted.is_cancelled() && !has_deferred_changes => {
                    Event::InputInterrupted
                }
                None if has_deferred => Event::FlushDue,
                None => Event::InputClosed,
            },
            () = hurried(input.hurry.as_deref()), if has_deferred => Event::FlushDue,
            () = at(due.flush) => Event::FlushDue,
            () = at(self.auth.recheck_at()) => Event::CheckDue,
            () = at(self.auditor.due()) => Event::CheckDue,
            () = self.stray_repair.ready() => Event::CheckDue,
            () = at(self.ttl_checks.due()), if checks_ttls => Event::CheckDue,
            Ok(()) = input.apply_rules.changed() => Event::ApplyRulesChanged,
            () = sleep_until(due.fence) => Event::CheckDue,
            () = sleep(UNAPPLIED_CHECK_EVERY), if has_deferred_changes => {
                Event::ChangesStillDeferred
            }
            () = sleep(UNAPPLIED_CHECK_EVERY), if has_blocked_entries => Event::EntriesStillBlocked,
        }
    }

    /// Publishes the starting position, and picks up the work that an earlier instance has left.
    async fn begin_following(&mut self, stop: &CancellationToken) -> Result<(), FollowEnd> {
        self.publish_progress();
        let history = RevisionHistory::beginning(self.checkpoint.index, self.checkpoint.revision);
        self.status.history.send_replace(history);
        self.begin_auth(stop).await?;
        let state = self.pipeline.state();
        self.ttl_checks.add(state.leases().map(|(id, lease)| (id, lease.ttl())));
        Ok(())
    }

    /// Runs the periodic checks. Each returns immediately unless it is due.
    async fn run_due_checks(
        &mut self,
        input: &mut Input<impl Feed>,
        due: &mut Deadlines,
        stop: &CancellationToken,
    ) -> Result<(), FollowEnd> {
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
        Ok(())
    }

    /// Writes a batch, and only then reports its entries to the source as durable.
    async fn handle_batch<T>(
        &mut self,
        ready: ReadyBatch,
        input: &Input<T>,
        due: &mut Deadlines,
        stop: &CancellationToken,
    ) -> Result<(), FollowEnd> {
        self.write_next(*ready.batch, ready.alignment, stop).await?;
        *due = Deadlines::after_write();
        input.durable.send_replace(self.checkpoint.index);
        // A slice of padding follows the batch, because a busy primary leaves no idle time.
        let has_caught_up = ready.is_input_open && self.pipeline.queued() == 0;
        let owed = self.owed_revisions();
        let is_postponed = self.backlog.is_some_and(|backlog| backlog.postpones_padding(owed));
        if has_caught_up && owed > 0 && !is_postponed {
            self.pad_or_stop(stop).await?;
        }
        Ok(())
    }

    /// Lets the open batch wait for more entries, and sets the deadline for writing it. `delay` is
    /// the pipeline's own limit. Without one, the batch's auth changes are applied immediately.
    async fn defer_open_batch<T>(
        &mut self,
        mut delay: Option<Duration>,
        input: &Input<T>,
        due: &mut Deadlines,
        stop: &CancellationToken,
    ) -> Result<(), FollowEnd> {
        if delay.is_none() {
            delay = self.apply_deferred_auth(stop).await?;
        }
        if delay.is_none() && !self.auth.is_postponed() {
            self.publish_covered().await;
        }
        // A stream counts as started only once the standby has an entry.
        let is_first = self.checkpoint.index == RaftIndex(0);
        let delay_max = (is_first || input.hurry.is_none()).then_some(DEFER_MAX);
        if let Some(delay) = delay.into_iter().chain(delay_max).min() {
            due.flush.get_or_insert_with(|| Instant::now() + delay);
        }
        Ok(())
    }

    /// Ends the deferral if a promotion is waiting, which needs every lease and user in the ledger.
    async fn flush_if_hurried(&mut self) {
        if self.is_hurried().await {
            self.pipeline.request_flush();
        }
    }

    /// Reads from the standby the values that the resolver needs for an entry, and for later ones.
    async fn provide_values(
        &mut self,
        keys: Vec<Bytes>,
        stop: &CancellationToken,
    ) -> Result<(), FollowEnd> {
        let mut values = BTreeMap::from_iter(keys.iter().map(|key| (key.clone(), None)));
        let keys = [keys, self.pipeline.keys_compared_later()].concat();
        let reading = self.writer.read_each(&keys, |found, _| {
            self.pipeline.cache_value(&found.key, &found.value);
            values.entry(found.key).and_modify(|value| *value = Some(found.value));
        });
        // This waits while the standby is down. Cancelling it loses nothing.
        stop.run_until_cancelled(reading).await.ok_or(FollowEnd::Stopped)??;
        self.pipeline.provide_values(values);
        Ok(())
    }

    /// Queries the primary, and passes the result to the resolver.
    async fn provide_response(
        &mut self,
        primary: Option<&MemberClients>,
        query: Query,
        stop: &CancellationToken,
    ) -> Result<(), FollowEnd> {
        let lookup = look_up(primary, self.checkpoint.primary, self.pipeline.state(), query);
        let response = stop.run_until_cancelled(Box::pin(lookup)).await;
        self.pipeline.provide_response(response.ok_or(FollowEnd::Stopped)?);
        Ok(())
    }

    /// The alignment for the next batch. Switches to merging if exact replay is too slow.
    async fn next_alignment(&mut self) -> Option<Alignment> {
        let alignment = self.aligner.alignment(&self.checkpoint)?;
        // Also consult the policy while padding is owed, so that it sees the backlog end.
        let decision = self.decide_merge(self.pipeline.backlog()).await;
        Some(match (decision, alignment) {
            _ if self.backlog.is_some_and(|backlog| backlog.is_merged_fully) => Alignment::MergeAll,
            (Decision::MergedFully, _) => Alignment::MergeAll,
            (Decision::Merged, Alignment::Next(_)) => Alignment::Behind,
            _ => alignment,
        })
    }

    /// Polls the pipeline for the next step, and reports disagreements and members of unknown
    /// version.
    fn poll(&mut self, alignment: Option<Alignment>) -> Result<Polled, pipeline::PipelineError> {
        self.pipeline.align(alignment);
        self.pipeline.set_delayed(self.backlog.is_some_and(Backlog::is_delayed));
        let polled = self.pipeline.poll();
        self.report_disagreements();
        self.report_v2_writes();
        self.publish_unknown_versions();
        let is_busy = matches!(polled, Ok(Polled::Batch(_) | Polled::Read(_)));
        self.status.is_busy.send_replace(is_busy);
        polled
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

    /// Fails if another process wrote the checkpoint while this one had nothing to write.
    async fn check_fence_or_stop(&mut self, stop: &CancellationToken) -> Result<(), FollowEnd> {
        tokio::select! {
            checked = self.check_fence() => Ok(checked?),
            () = stop.cancelled() => Err(FollowEnd::Stopped),
        }
    }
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
        Some(time) => sleep_until(time).await,
        None => std::future::pending().await,
    }
}
