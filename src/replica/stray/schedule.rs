//! Schedules the saving and repair of the monitor's findings between the batches of a running
//! stream, and defers compactions that would destroy the history needed for it.

use std::time::{Duration, Instant};

use bytes::Bytes;
use tokio_util::sync::CancellationToken;

use super::history::History;
use super::monitor::{Finding, Monitor};
use super::repair::{KEYS_PER_REPAIR, Strays};
use super::watermark::Watermark;
use crate::client::{Cluster, MemberClients};
use crate::exit::Fatal;
use crate::pipeline::scope::Prefixes;
use crate::replica::claim::{StandbyRetry, contact_error};
use crate::replica::{CommitError, Replica, ReplicaOptions, ReplicaStatus};
use crate::standby::{Leases, Standby};

/// The interval between attempts to save, and between rounds over keys that could not be repaired.
const RETRY_EVERY: Duration = Duration::from_secs(2);
/// A step blocks batches, so it is followed by a pause of this multiple of its duration. The second
/// factor applies if the step repaired nothing, as when the primary does not respond.
const PAUSE_FACTORS: [u32; 2] = [2, 10];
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
pub(in crate::replica) struct StrayRepair {
    strays: Strays,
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
pub(in crate::replica) async fn initial_watermark<S: Standby>(
    standby: &mut S,
    options: &ReplicaOptions,
) -> Result<Option<Watermark>, Fatal> {
    let mut patience = StandbyRetry::default();
    loop {
        let Some(history) = History::of(standby.client(), &options.stream, &options.scope) else {
            return Ok(None);
        };
        let wait = match history.reading().await {
            Ok(reading) => return Ok(Some(reading.verified())),
            Err(failure) => patience.after(contact_error(failure), standby, |_| {})?,
        };
        tokio::time::sleep(wait).await;
    }
}

impl StrayRepair {
    pub(in crate::replica) fn new(
        standby: Option<&Cluster>,
        options: &ReplicaOptions,
        verified: Option<Watermark>,
        shown: &ReplicaStatus,
    ) -> Self {
        let monitored = standby.filter(|_| options.stray_file.is_some());
        let monitor = monitored
            .zip(verified)
            .map(|(standby, since)| Monitor::start(standby.another_connection(), options, since));
        let now = Instant::now();
        Self {
            strays: Strays::new(options.stray_file.clone(), shown.strays.clone()),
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
    pub(in crate::replica) fn to_store(&self) -> Option<Watermark> {
        self.verified.filter(|_| self.verified != self.stored)
    }

    pub(in crate::replica) fn note_stored(&mut self) {
        self.stored = self.verified;
    }

    /// Records that a comparison of all keys has completed.
    pub(in crate::replica) fn note_compared(&mut self) {
        if self.comparison == Comparison::Running {
            self.comparison = Comparison::NotNeeded;
            let view = &self.strays.view;
            view.send_modify(|view| view.is_comparing = false);
        }
    }

    /// Waits until [`Replica::tend_strays`] has work. Cancel safe.
    pub(in crate::replica) async fn ready(&mut self) {
        let (due, can_receive) = (self.due(), self.can_receive());
        let receiving = async {
            let monitor = self.monitor.as_mut().filter(|_| can_receive)?;
            monitor.findings.recv().await
        };
        let sleeping = async {
            tokio::time::sleep_until(due?.into()).await;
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
    pub(in crate::replica) fn is_settled(&self) -> bool {
        self.strays.keys().len() == 0 && self.comparison == Comparison::NotNeeded
    }

    fn due(&self) -> Option<Instant> {
        let has_work = self.strays.keys().len() > 0 || (self.must_store && self.is_settled());
        let due = match self.comparison {
            _ if has_work => self.next_step,
            Comparison::Needed => self.next_step.max(self.next_comparison),
            Comparison::NotNeeded | Comparison::Running => return None,
        };
        Some(due.max(self.paused_until))
    }
}

impl<S: Standby + Leases> Replica<S> {
    /// Takes the monitor's next finding, and runs one repair step if it is due.
    pub(in crate::replica) async fn handle_strays(
        &mut self,
        primary: Option<&MemberClients>,
        stop: &CancellationToken,
    ) -> Result<(), CommitError> {
        let tending = &mut self.stray_repair;
        if tending.can_receive()
            && let Some(monitor) = &mut tending.monitor
        {
            tending.arrived = monitor.findings.try_recv().ok();
        }
        let has_finding = tending.arrived.is_some();
        if let Some(finding) = tending.arrived.take() {
            Box::pin(self.take_finding(finding)).await;
        }
        let is_due = self
            .stray_repair
            .due()
            .is_some_and(|due| due <= Instant::now());
        if is_due && !stop.is_cancelled() {
            Box::pin(self.step(primary)).await?;
            self.publish_progress();
        }
        if (has_finding || is_due) && std::mem::take(&mut self.stray_repair.defers_compaction) {
            Box::pin(self.compact()).await;
        }
        Ok(())
    }

    async fn take_finding(&mut self, Finding { mut found, until }: Finding) {
        let (tending, scope) = (&mut self.stray_repair, &self.options.scope);
        if found.is_partial || !found.writes.is_empty() {
            tending.must_store = true;
            tending.next_step = Instant::now();
        }
        let unstored = tending.stored.or(tending.verified);
        tending.must_store |= unstored.is_some_and(|it| until.foreign_since(it) > UNSTORED_MAX);
        if found.is_partial {
            tending.comparison = Comparison::Needed;
            // With a partial scope, the other client most likely wrote keys outside the scope.
            let is_stray = *scope.prefixes() == Prefixes::default();
            let view = &tending.strays.view;
            view.send_modify(|view| view.is_comparing = is_stray);
        }
        let state = self.pipeline.state();
        found.writes.retain(|write| write.matters(scope, state));
        tending.needs_history |= !found.writes.is_empty();
        let adding = tending.strays.add_history(found.writes, until.revision);
        adding.await;
        tending.examined = until;
        if tending.is_settled() {
            tending.verified = Some(until);
        }
    }

    async fn step(&mut self, primary: Option<&MemberClients>) -> Result<(), CommitError> {
        let began = Instant::now();
        self.stray_repair.next_step = began + RETRY_EVERY;
        self.stray_repair.strays.save().await;
        // `switch` also needs an unchanging checkpoint to take over the stream.
        let is_frozen = self.checkpoint.frozen.is_some();
        if self.stray_repair.strays.is_blocked() || is_frozen || !self.is_streaming() {
            return Ok(());
        }
        if self.is_hurried().await {
            self.stray_repair.paused_until = began + PAUSE_FOR_PROMOTION;
            return Ok(());
        }
        if self.stray_repair.comparison == Comparison::Needed
            && self.stray_repair.next_comparison <= began
        {
            tracing::warn!(
                "another client wrote to the standby, and its history does not show all of the \
                 keys: comparing all keys with the ledger"
            );
            self.stray_repair.comparison = Comparison::Running;
            self.stray_repair.next_comparison = began + COMPARE_EVERY;
            self.request_audit();
        }
        let mut keys = self.stray_repair.strays.suspects.next_keys(KEYS_PER_REPAIR);
        self.stray_repair.needs_history &= !keys.is_empty();
        if !keys.is_empty() {
            let count = keys.len();
            // Skip keys with unwritten changes: for them, the primary state is ahead of the
            // standby.
            let scope = &self.options.scope;
            keys.retain(|key| {
                let key = scope.to_primary(key);
                key.is_none_or(|key| !self.pipeline.has_unbatched_write_to(&key))
            });
            let left = self.repair_strays(&keys, primary).await?;
            let factor = PAUSE_FACTORS[usize::from(left >= count)];
            self.stray_repair.next_step = Instant::now() + began.elapsed() * factor;
        }
        if self.stray_repair.is_settled() {
            self.stray_repair.verified = Some(self.stray_repair.examined);
            self.stray_repair.needs_history = false;
            self.status
                .follow
                .send_modify(|view| view.last_audit.left = 0);
            // Otherwise the next writer would report the same writes again.
            if std::mem::take(&mut self.stray_repair.must_store) {
                self.stray_repair.stored = None;
                self.repair(Vec::new()).await?;
            }
        }
        Ok(())
    }

    /// True if the stream's keys are exclusive, so that any difference is a stray write.
    pub(in crate::replica) fn tracks_strays(&self) -> bool {
        self.stray_repair.verified.is_some()
    }

    /// Saves and repairs those of `keys` that differ from the ledger. Returns the number left
    /// unrepaired.
    pub(in crate::replica) async fn repair_strays(
        &mut self,
        keys: &[Bytes],
        primary: Option<&MemberClients>,
    ) -> Result<usize, CommitError> {
        let (options, tending) = (&self.options, &mut self.stray_repair);
        let standby = self.writer.standby().client();
        let Some(history) = History::of(standby, &options.stream, &options.scope) else {
            return Ok(keys.len());
        };
        let (strays, state) = (&mut tending.strays, self.pipeline.state());
        let planned = match strays.is_blocked() {
            true => None,
            false => Box::pin(strays.plan_repair(history, state, primary, keys))
                .await
                .inspect_err(|failure| tracing::warn!(%failure, "cannot read keys to repair them"))
                .ok(),
        };
        let Some(writes) = planned else {
            // Keys that only the audit has found must not be forgotten.
            if !keys.iter().all(|key| strays.is_suspect(key)) {
                tending.comparison = Comparison::Needed;
            }
            return Ok(keys.len());
        };
        let repaired: Vec<Bytes> = writes.iter().map(|it| it.first_key().clone()).collect();
        if !writes.is_empty() {
            self.repair(writes).await?;
        }
        let strays = &mut self.stray_repair.strays;
        strays.note_repaired(&repaired);
        let left = keys.iter().filter(|key| strays.is_suspect(key));
        Ok(left.count())
    }

    /// False while compacting at `revision` could discard stray writes that are not found yet, or
    /// the values that they replaced. [`Self::handle_strays`] then retries the compaction.
    pub(in crate::replica) async fn may_compact(&mut self, revision: i64) -> bool {
        let (options, tending) = (&self.options, &mut self.stray_repair);
        // An unwritable file must not block compaction, or the standby would keep growing.
        let is_monitoring = tending.monitor.is_some() && !tending.strays.is_blocked();
        let standby = self.writer.standby().client().filter(|_| is_monitoring);
        let Some(history) = History::of(standby, &options.stream, &options.scope) else {
            return true;
        };
        tending.defers_compaction |= tending.needs_history;
        if !tending.defers_compaction && revision > tending.examined.revision {
            tending.defers_compaction = match history.reading().await {
                Ok(reading) => !reading.now.is_clean_since(tending.examined),
                Err(failure) => {
                    tracing::debug!(%failure, "compaction of the standby is postponed");
                    true
                }
            };
        }
        !tending.defers_compaction
    }
}
