//! `StrayRepair` schedules the saving and repair of the monitor's findings, and defers compactions
//! that would destroy the history needed for it.

use std::time::Duration;

use bytes::Bytes;
use etcd_syncer_base::exit::Fatal;
use etcd_syncer_model::pipeline::plan::Write;
use etcd_syncer_model::pipeline::resolve::PrimaryState;
use etcd_syncer_model::pipeline::scope::Scope;
use etcd_syncer_net::client::{Cluster, MemberClients};
use tokio::sync::watch;
use tokio::time::Instant;

use super::history::History;
use super::monitor::{Finding, Monitor};
use super::repair::{KEYS_PER_REPAIR, StrayStatus, Strays};
use super::watermark::Watermark;
use crate::ReplicaOptions;
use crate::inspect::{StandbyRetry, contact_error};
use crate::standby::Standby;

/// The interval between attempts to save, and between rounds over keys that could not be repaired.
const RETRY_EVERY: Duration = Duration::from_secs(2);
/// A step blocks batches, so it is followed by a pause of this multiple of its duration.
const PAUSE_FACTOR: u32 = 2;
/// The pause is longer if the step repaired nothing, as when the primary does not respond.
const PAUSE_FACTOR_WITHOUT_PROGRESS: u32 = 10;
/// A promotion needs an unchanging checkpoint until it has loaded the ledger, and then makes the
/// repairs itself.
const PAUSE_FOR_PROMOTION: Duration = Duration::from_secs(30);
/// The minimum interval between full comparisons that substitute for missing history.
const COMPARE_EVERY: Duration = Duration::from_secs(60);
/// An idle stream stores its watermark after this many revisions outside its scope, so that a
/// promotion has little history to read.
const UNSTORED_MAX: i64 = 10_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Comparison {
    NotNeeded,
    Needed,
    Running,
}

/// The progress and schedule of a running stream's handling of stray writes.
#[derive(Debug)]
pub(crate) struct StrayRepair {
    pub(super) strays: Strays,
    monitor: Option<Monitor>,
    arrived: Option<Finding>,
    /// All stray writes up to this point have been found.
    examined: Watermark,
    /// All stray writes up to this point have also been saved and repaired. `None` if stray writes
    /// are not tracked.
    verified: Option<Watermark>,
    stored: Option<Watermark>,
    /// Store the watermark in a separate transaction once it has advanced.
    must_store: bool,
    comparison: Comparison,
    next_comparison: Instant,
    next_step: Instant,
    paused_until: Instant,
    /// The repair of some keys has not been attempted yet, and may need their earlier values.
    needs_history: bool,
    defers_compaction: bool,
}

/// The watermark from which a new writer of the stream searches for stray writes. Retries while the
/// standby is unavailable.
pub(crate) async fn initial_watermark<S: Standby>(
    standby: &mut S,
    options: &ReplicaOptions,
) -> Result<Option<Watermark>, Fatal> {
    let mut retry = StandbyRetry::default();
    loop {
        let Some(history) = History::of(standby.client(), &options.stream, &options.scope) else {
            return Ok(None);
        };
        let wait = match history.reading().await {
            Ok(reading) => return Ok(Some(reading.verified())),
            Err(failure) => retry.after(contact_error(failure), standby, |_| {})?,
        };
        tokio::time::sleep(wait).await;
    }
}

impl StrayRepair {
    pub(crate) fn new(
        standby: Option<&Cluster>,
        options: &ReplicaOptions,
        verified: Option<Watermark>,
        status: watch::Sender<StrayStatus>,
    ) -> Self {
        let monitored = standby.filter(|_| options.stray_file.is_some());
        let monitor = monitored
            .zip(verified)
            .map(|(standby, since)| Monitor::start(standby.another_connection(), options, since));
        let now = Instant::now();
        Self {
            strays: Strays::new(options.stray_file.clone(), status),
            monitor,
            arrived: None,
            examined: verified.unwrap_or_default(),
            verified,
            stored: None,
            must_store: false,
            comparison: Comparison::NotNeeded,
            next_comparison: now,
            next_step: now,
            paused_until: now,
            needs_history: false,
            defers_compaction: false,
        }
    }

    /// The watermark to store with the next transaction, unless it is already stored.
    pub(crate) fn to_store(&self) -> Option<Watermark> {
        self.verified.filter(|_| self.verified != self.stored)
    }

    pub(crate) fn note_stored(&mut self) {
        self.stored = self.verified;
    }

    /// Records that a comparison of all keys has completed.
    pub(crate) fn note_compared(&mut self) {
        if self.comparison == Comparison::Running {
            self.comparison = Comparison::NotNeeded;
            let view = &self.strays.view;
            view.send_modify(|view| view.is_comparing = false);
        }
    }

    /// Waits until `Replica::handle_strays` has work. Cancel safe.
    pub(crate) async fn ready(&mut self) {
        let due = self.due();
        let can_receive = self.can_receive();
        let receiving = async {
            let monitor = self.monitor.as_mut().filter(|_| can_receive)?;
            monitor.findings.recv().await
        };
        let sleeping = async {
            tokio::time::sleep_until(due?).await;
            Some(())
        };
        tokio::select! {
            Some(finding) = receiving => self.arrived = Some(finding),
            Some(()) = sleeping => {}
            else => std::future::pending().await,
        }
    }

    /// False while writes cannot be saved. Further writes then stay in the standby's history, which
    /// bounds memory use.
    fn can_receive(&self) -> bool {
        self.arrived.is_none() && !self.strays.is_blocked()
    }

    /// True if every stray write found so far is repaired.
    pub(crate) fn is_settled(&self) -> bool {
        self.strays.suspects.keys().len() == 0 && self.comparison == Comparison::NotNeeded
    }

    fn due(&self) -> Option<Instant> {
        let has_work = self.strays.suspects.keys().len() > 0
            || !self.strays.leases.is_empty()
            || (self.must_store && self.is_settled());
        let due = match self.comparison {
            _ if has_work => self.next_step,
            Comparison::Needed => self.next_step.max(self.next_comparison),
            Comparison::NotNeeded | Comparison::Running => return None,
        };
        Some(due.max(self.paused_until))
    }

    pub(super) fn is_due(&self) -> bool {
        self.due().is_some_and(|due| due <= Instant::now())
    }

    /// True if the stream's keys are exclusive, so that any difference is a stray write.
    pub(crate) fn is_tracking(&self) -> bool {
        self.verified.is_some()
    }

    /// Takes the monitor's next finding, if there is one.
    pub(super) fn take_finding(&mut self) -> Option<Finding> {
        if self.can_receive()
            && let Some(monitor) = &mut self.monitor
        {
            self.arrived = monitor.findings.try_recv().ok();
        }
        self.arrived.take()
    }

    pub(super) async fn add_finding(
        &mut self,
        finding: Finding,
        scope: &Scope,
        state: &PrimaryState,
    ) {
        let Finding { mut found, until } = finding;
        if found.is_partial || !found.writes.is_empty() {
            self.must_store = true;
            self.next_step = Instant::now();
        }
        let unstored = self.stored.or(self.verified);
        self.must_store |= unstored.is_some_and(|since| until.foreign_since(since) > UNSTORED_MAX);
        if found.is_partial {
            self.comparison = Comparison::Needed;
            // With a partial scope, the other client most likely wrote keys outside the scope.
            let is_stray = scope.is_whole();
            let view = &self.strays.view;
            view.send_modify(|view| view.is_comparing = is_stray);
        }
        found.writes.retain(|write| write.matters(scope, state));
        self.needs_history |= !found.writes.is_empty();
        self.strays.add_history(found.writes, until.revision).await;
        self.examined = until;
        if self.is_settled() {
            self.verified = Some(until);
        }
    }

    /// Schedules a retry, and saves the unsaved writes. False if that fails, which blocks repairs.
    pub(super) async fn begin_step(&mut self, now: Instant) -> bool {
        self.next_step = now + RETRY_EVERY;
        self.strays.save().await;
        !self.strays.is_blocked()
    }

    pub(super) fn pause_for_promotion(&mut self, now: Instant) {
        self.paused_until = now + PAUSE_FOR_PROMOTION;
    }

    /// True if a comparison of all keys is due, which the caller must then start.
    pub(super) fn begin_comparison(&mut self, now: Instant) -> bool {
        let is_due = self.comparison == Comparison::Needed && self.next_comparison <= now;
        if is_due {
            tracing::warn!(
                event = "comparing-all-keys",
                "another client wrote to the standby, and the standby's history does not show all \
                 affected keys: comparing all keys with the ledger"
            );
            self.comparison = Comparison::Running;
            self.next_comparison = now + COMPARE_EVERY;
        }
        is_due
    }

    /// The keys to repair in this step. Empty at the end of a round.
    pub(super) fn next_keys(&mut self) -> Vec<Bytes> {
        let keys = self.strays.suspects.next_keys(KEYS_PER_REPAIR);
        self.needs_history &= !keys.is_empty();
        keys
    }

    /// Schedules the next step, after one that took `count` keys and `left` some unrepaired.
    pub(super) fn pause_after_step(&mut self, began: Instant, count: usize, left: usize) {
        let factor = if left < count { PAUSE_FACTOR } else { PAUSE_FACTOR_WITHOUT_PROGRESS };
        self.next_step = Instant::now() + began.elapsed() * factor;
    }

    /// Advances the watermark, once [`Self::is_settled`]. True if it must be stored now, because
    /// the next writer would otherwise report the same writes again.
    pub(super) fn advance_watermark(&mut self) -> bool {
        self.verified = Some(self.examined);
        self.needs_history = false;
        let must_store = std::mem::take(&mut self.must_store);
        if must_store {
            self.stored = None;
        }
        must_store
    }

    /// Saves those of `keys` that differ from the ledger, and returns the writes that repair them.
    /// `None` if the keys cannot be read, or earlier writes cannot be saved.
    pub(super) async fn plan_repair(
        &mut self,
        history: History<'_>,
        state: &PrimaryState,
        primary: Option<&MemberClients>,
        keys: &[Bytes],
    ) -> Option<Vec<Write>> {
        let planned = if self.strays.is_blocked() {
            None
        } else {
            self.strays
                .plan_repair(history, state, primary, keys)
                .await
                .inspect_err(|failure| tracing::warn!(%failure, "cannot read keys to repair them"))
                .ok()
        };
        // Keys that only the audit has found must not be forgotten.
        if planned.is_none() && !keys.iter().all(|key| self.strays.suspects.contains(key)) {
            self.comparison = Comparison::Needed;
        }
        planned
    }

    /// Records which of `keys` were `repaired`, and returns the number that are still suspect.
    pub(super) fn note_repaired(&mut self, keys: &[Bytes], repaired: &[Bytes]) -> usize {
        self.strays.note_repaired(repaired);
        keys.iter().filter(|key| self.strays.suspects.contains(key)).count()
    }

    /// False while compacting at `revision` could discard stray writes that are not found yet, or
    /// the values that they replaced. `Replica::handle_strays` then retries the compaction.
    pub(crate) async fn may_compact(
        &mut self,
        standby: Option<&Cluster>,
        options: &ReplicaOptions,
        revision: i64,
    ) -> bool {
        // An unwritable file must not block compaction, or the standby would keep growing.
        let is_monitoring = self.monitor.is_some() && !self.strays.is_blocked();
        let standby = standby.filter(|_| is_monitoring);
        let Some(history) = History::of(standby, &options.stream, &options.scope) else {
            return true;
        };
        self.defers_compaction |= self.needs_history;
        if !self.defers_compaction && revision > self.examined.revision {
            self.defers_compaction = match history.reading().await {
                Ok(reading) => !reading.now.is_clean_since(self.examined),
                Err(failure) => {
                    tracing::debug!(%failure, "compaction of the standby is postponed");
                    true
                }
            };
        }
        !self.defers_compaction
    }

    /// True if a compaction was deferred since the last call.
    pub(super) fn take_deferred_compaction(&mut self) -> bool {
        std::mem::take(&mut self.defers_compaction)
    }
}
