//! Handles the monitor's findings between the batches of a running stream. IO.

use std::time::{Duration, Instant};

use bytes::Bytes;
use tokio_util::sync::CancellationToken;

use super::history::History;
use super::monitor::{Finding, Monitor};
use super::repair::{KEYS_PER_REPAIR, Strays};
use super::watermark::Watermark;
use crate::client::{Cluster, Members};
use crate::exit::Fatal;
use crate::pipeline::scope::Prefixes;
use crate::replica::claim::{Patience, failed};
use crate::replica::standby::{Leases, Standby};
use crate::replica::{CommitError, Replica, ReplicaOptions, Shown};

/// Between attempts to save, and between rounds over the keys that could not be repaired.
const RETRY_EVERY: Duration = Duration::from_secs(2);
/// Batches wait during a step, so the next one waits this many times as long. The second factor is
/// for a step that repairs nothing, as when the primary does not respond.
const REST: [u32; 2] = [2, 10];
/// A promotion needs a checkpoint that stands still until it has loaded the ledger, and then makes
/// the repairs itself.
const PAUSE_FOR_PROMOTION: Duration = Duration::from_secs(30);
/// The least time between two comparisons that make up for missing history.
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

/// The progress and the schedule of a running stream's work on stray writes.
#[derive(Debug)]
pub(in crate::replica) struct Tending {
    strays: Strays,
    monitor: Option<Monitor>,
    arrived: Option<Finding>,
    /// The stray writes up to here are found.
    examined: Watermark,
    /// Those up to here are also saved and repaired; none where they are not tracked.
    verified: Option<Watermark>,
    stored: Option<Watermark>,
    /// The watermark is worth a transaction of its own, once it has advanced.
    must_store: bool,
    comparison: Comparison,
    next_comparison: Instant,
    next_step: Instant,
    paused_until: Instant,
    /// The repair of some keys was not tried yet, and may need their earlier values.
    needs_history: bool,
    defers_compaction: bool,
}

/// The point from which a new writer of the stream looks for stray writes. Waits for the standby.
pub(in crate::replica) async fn baseline<S: Standby>(
    standby: &mut S,
    options: &ReplicaOptions,
) -> Result<Option<Watermark>, Fatal> {
    let mut patience = Patience::default();
    loop {
        let Some(history) = History::of(standby.client(), &options.stream, &options.scope) else {
            return Ok(None);
        };
        let wait = match history.reading().await {
            Ok(reading) => return Ok(Some(reading.verified())),
            Err(failure) => patience.after(failed(failure), standby, |_| {})?,
        };
        tokio::time::sleep(wait).await;
    }
}

impl Tending {
    pub(in crate::replica) fn new(
        standby: Option<&Cluster>,
        options: &ReplicaOptions,
        verified: Option<Watermark>,
        shown: &Shown,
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

    /// The watermark for the next transaction, unless the standby has it.
    pub(in crate::replica) fn to_store(&self) -> Option<Watermark> {
        self.verified.filter(|_| self.verified != self.stored)
    }

    pub(in crate::replica) fn note_stored(&mut self) {
        self.stored = self.verified;
    }

    /// A comparison of all keys has ended.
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

    /// Memory is bounded by leaving further writes in the history while some cannot be saved.
    fn can_receive(&self) -> bool {
        self.arrived.is_none() && !self.strays.is_blocked()
    }

    /// True if every stray write that was found is repaired.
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
    /// Takes the monitor's next finding, and makes one step of the repair if that is due.
    pub(in crate::replica) async fn tend_strays(
        &mut self,
        primary: Option<&Members>,
        stop: &CancellationToken,
    ) -> Result<(), CommitError> {
        let tending = &mut self.tending;
        if tending.can_receive()
            && let Some(monitor) = &mut tending.monitor
        {
            tending.arrived = monitor.findings.try_recv().ok();
        }
        let has_finding = tending.arrived.is_some();
        if let Some(finding) = tending.arrived.take() {
            Box::pin(self.take_finding(finding)).await;
        }
        let is_due = self.tending.due().is_some_and(|due| due <= Instant::now());
        if is_due && !stop.is_cancelled() {
            Box::pin(self.step(primary)).await?;
            self.show();
        }
        if (has_finding || is_due) && std::mem::take(&mut self.tending.defers_compaction) {
            Box::pin(self.compact()).await;
        }
        Ok(())
    }

    async fn take_finding(&mut self, Finding { mut found, until }: Finding) {
        let (tending, scope) = (&mut self.tending, &self.options.scope);
        if found.is_partial || !found.writes.is_empty() {
            tending.must_store = true;
            tending.next_step = Instant::now();
        }
        let unstored = tending.stored.or(tending.verified);
        tending.must_store |= unstored.is_some_and(|it| until.foreign_since(it) > UNSTORED_MAX);
        if found.is_partial {
            tending.comparison = Comparison::Needed;
            // Beside a part of the keys, the other client has most likely written its own.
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

    async fn step(&mut self, primary: Option<&Members>) -> Result<(), CommitError> {
        let began = Instant::now();
        self.tending.next_step = began + RETRY_EVERY;
        self.tending.strays.save().await;
        // `switch` takes the stream from a checkpoint that stands still, too.
        let is_frozen = self.checkpoint.frozen.is_some();
        if self.tending.strays.is_blocked() || is_frozen || !self.is_streaming() {
            return Ok(());
        }
        if self.is_hurried().await {
            self.tending.paused_until = began + PAUSE_FOR_PROMOTION;
            return Ok(());
        }
        if self.tending.comparison == Comparison::Needed && self.tending.next_comparison <= began {
            tracing::warn!(
                "another client wrote to the standby, and its history does not show all of the \
                 keys: comparing all keys with the ledger"
            );
            self.tending.comparison = Comparison::Running;
            self.tending.next_comparison = began + COMPARE_EVERY;
            self.check_now();
        }
        let mut keys = self.tending.strays.suspects.next_keys(KEYS_PER_REPAIR);
        self.tending.needs_history &= !keys.is_empty();
        if !keys.is_empty() {
            let count = keys.len();
            // The ledger does not describe the standby's copy of a key that a batch is to write.
            let scope = &self.options.scope;
            keys.retain(|key| {
                let key = scope.to_primary(key);
                key.is_none_or(|key| !self.pipeline.is_ahead_for(&key))
            });
            let left = self.repair_strays(&keys, primary).await?;
            let factor = REST[usize::from(left >= count)];
            self.tending.next_step = Instant::now() + began.elapsed() * factor;
        }
        if self.tending.is_settled() {
            self.tending.verified = Some(self.tending.examined);
            self.tending.needs_history = false;
            self.shown.follow.send_modify(|view| view.checked.left = 0);
            // Or the next writer would report the same writes again.
            if std::mem::take(&mut self.tending.must_store) {
                self.tending.stored = None;
                self.repair(Vec::new()).await?;
            }
        }
        Ok(())
    }

    /// True if the stream's keys are its own, so that a difference is a stray write.
    pub(in crate::replica) fn tracks_strays(&self) -> bool {
        self.tending.verified.is_some()
    }

    /// Saves and repairs those of the keys that differ from the ledger. Returns how many are left.
    pub(in crate::replica) async fn repair_strays(
        &mut self,
        keys: &[Bytes],
        primary: Option<&Members>,
    ) -> Result<usize, CommitError> {
        let (options, tending) = (&self.options, &mut self.tending);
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
            // Keys that only a comparison has found must not be forgotten.
            if !keys.iter().all(|key| strays.is_suspect(key)) {
                tending.comparison = Comparison::Needed;
            }
            return Ok(keys.len());
        };
        let repaired: Vec<Bytes> = writes.iter().map(|it| it.first_key().clone()).collect();
        if !writes.is_empty() {
            self.repair(writes).await?;
        }
        let strays = &mut self.tending.strays;
        strays.note_repaired(&repaired);
        let left = keys.iter().filter(|key| strays.is_suspect(key));
        Ok(left.count())
    }

    /// False while a compaction at this revision could drop stray writes that are not found yet, or
    /// the values that they replaced. [`Self::tend_strays`] then tries it again.
    pub(in crate::replica) async fn may_compact(&mut self, revision: i64) -> bool {
        let (options, tending) = (&self.options, &mut self.tending);
        // A file that cannot be written must not let the standby grow.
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
