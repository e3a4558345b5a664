//! Runs an installation: commits the updates from the reader thread as they arrive, and publishes
//! the progress.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use etcd_syncer_base::etcd::ids::{RaftIndex, Revision};
use etcd_syncer_base::text::message;
use etcd_syncer_model::ledger::checkpoint::{Basis, Numbering, Phase};
use etcd_syncer_model::pipeline::Alignment;
use etcd_syncer_model::pipeline::plan::{Batch, Update, UpdateOrigin};
use etcd_syncer_model::pipeline::resolve::{ResolverSettings, Rules};
use etcd_syncer_model::pipeline::scope::Scope;
use tokio::time::Instant;

use super::diff::{ANY_REVISION, InstallCounts, revision_of_locks};
use super::error::InstallError;
use super::progress::{InstallProgress, Stage};
use super::reader::{Baseline, FinalUpdate, ReaderEvent, SnapshotFile, start};
use super::standby_keys::state_from_keys;
use crate::align::chain::Chain;
use crate::align::merge_policy::Decision;
use crate::align::missing_revisions::{FIRST_GAP_MAX, seed_needed};
use crate::standby::{Auth, Leases, Standby};
use crate::{CommitError, Replica};

/// The most padding, about ten seconds, with which an installation gives locks the primary's create
/// revisions. Later locks keep only their order.
const PADDED_FOR_LOCKS_MAX: u64 = 100_000;

/// The most ledger rows that wait for the next write. A promoted primary can have 65,536 journals
/// of its former ledger. At about 20 bytes each, their rows fit into etcd's default request size.
const DEFERRED_ROWS_MAX: usize = 70_000;

/// Updates that have been read but not written.
#[derive(Default)]
struct Pending {
    /// The snapshot's revision.
    revision: Revision,
    /// Revisions of the snapshot's history, collected for the next chain.
    chain: Chain,
    /// Parts of the difference that need no padding, such as the rounds of a lock's candidates.
    parts: Chain,
    /// Revisions that the standby's own revision has already passed, and differences that only
    /// change the ledger. They are merged into the next update.
    merged: Vec<Update>,
    /// Cleared to stop the replay, so that the remaining history is written as a diff.
    replays: Arc<AtomicBool>,
}

impl Pending {
    /// The batches for the merged updates and `update`.
    fn with(&mut self, update: Update, scope: &Arc<Scope>) -> Vec<Batch> {
        Batch::in_lock_order(scope, self.merged.drain(..).chain([update]).collect())
    }

    fn difference_rows(&self) -> usize {
        self.merged
            .iter()
            .filter(|update| update.origin == UpdateOrigin::Difference)
            .map(|update| update.change.puts.len() + update.change.deletes.len())
            .sum()
    }
}

impl<S: Standby + Auth + Leases> Replica<S> {
    /// Installs a snapshot by writing its differences from the ledger, or from the standby's keys
    /// if the ledger is not valid.
    ///
    /// # Errors
    /// [`InstallError`]. The standby may then be partly updated, which its checkpoint records.
    ///
    /// # Cancel safety
    /// Not cancel safe: the replica is unusable if the future is dropped.
    pub async fn install(
        &mut self,
        target: SnapshotFile,
        rules: Rules,
    ) -> Result<(), InstallError> {
        self.status.install.send_replace(Some(initial_progress(&target)));
        let settings = ResolverSettings {
            rules,
            voters: target.voters.len().max(1),
            ..self.state().settings().clone()
        };
        let basis = match self.checkpoint.phase {
            Phase::Streaming => Basis::Ledger,
            Phase::Installing { basis, .. } => basis,
        };
        let known_auth = self.state().auth().clone();
        // The keys in the ledger describe nothing if the standby is compared by content.
        let replicated =
            if basis == Basis::Content { Revision(0) } else { self.checkpoint.revision };
        let baseline = self.load_baseline(basis, &settings).await?;
        let mut pending = Pending { replays: Arc::clone(&baseline.replays), ..Pending::default() };
        let bytes_max = self.options.batch_bytes_max;
        let (reader, mut events) = start(&target, baseline, settings, bytes_max);
        let mut is_complete = false;
        while let Some(event) = events.recv().await {
            match event {
                ReaderEvent::Contents { keys, revision, auth } => {
                    pending.revision = revision;
                    self.check_first_copy(revision)?;
                    self.protect_for_snapshot(&known_auth, &auth).await?;
                    self.begin_writing(&target, basis, revision, keys);
                }
                ReaderEvent::Update(update, tally) => {
                    self.install_update(*update, &mut pending).await?;
                    self.publish_install(|progress| progress.tally = tally);
                }
                ReaderEvent::End(end) => {
                    let FinalUpdate { update, state, tally } = *end;
                    self.replay_chain(&mut pending).await?;
                    self.commit_parts(&mut pending).await?;
                    self.publish_install(|progress| progress.tally = tally);
                    self.set_state(state);
                    // Auth must be applied before the final commit. The ledger stores no password
                    // hashes, so a later instance could not apply them.
                    if known_auth.is_used() || self.state().auth().is_used() {
                        self.reconcile_auth().await?;
                    }
                    self.commit(pending.with(update, &self.options.scope)).await?;
                    self.reset_compactor();
                    is_complete = true;
                }
            }
        }
        let panicked = || {
            InstallError::Other(message![
                "the snapshot reader panicked",
                hint = "see the log for details"
            ])
        };
        reader.await.map_err(|_| panicked())??;
        if !is_complete {
            return Err(panicked());
        }
        self.merge_policy.end();
        self.keys_behind.review(replicated);
        self.publish_installed();
        Ok(())
    }

    /// Refuses a first copy at `revision` whose padding would take too long. A command, and a
    /// stream with a scope, continue with their own revisions, because they cannot use a seed.
    fn check_first_copy(&mut self, revision: Revision) -> Result<(), InstallError> {
        let missing = revision.0 - self.aligner.standby_revision();
        let is_first = self.checkpoint.index == RaftIndex(0) && self.checkpoint.is_aligned();
        if !is_first || missing <= FIRST_GAP_MAX {
            return Ok(());
        }
        if self.checkpoint.holder.is_some() && self.options.scope.is_whole() {
            let source = self.checkpoint.source.traits().option_value;
            return Err(InstallError::Other(seed_needed(missing, source)));
        }
        self.checkpoint.numbering = Numbering::Own;
        Ok(())
    }

    /// Enters the writing stage, once the snapshot's revision and number of keys are known.
    fn begin_writing(
        &mut self,
        target: &SnapshotFile,
        basis: Basis,
        revision: Revision,
        keys: usize,
    ) {
        self.checkpoint.expect_snapshot(target.index, revision);
        // A primary that was rolled back reuses revisions that the standby already has.
        if revision < self.checkpoint.revision {
            self.checkpoint.numbering = Numbering::Own;
        }
        tracing::info!(
            event = "writing-differences",
            %revision, keys,
            "read the snapshot, writing the differences"
        );
        self.checkpoint.phase = Phase::Installing { index: target.index, term: target.term, basis };
        self.publish_install(|progress| {
            progress.stage = Stage::Writing;
            progress.keys = keys;
            progress.read = Some(Instant::now());
        });
    }

    /// Builds the standby's current state from the ledger or from its keys.
    async fn load_baseline(
        &mut self,
        basis: Basis,
        settings: &ResolverSettings,
    ) -> Result<Baseline, InstallError> {
        let by_ledger = self.take_state();
        let scope = Arc::clone(&self.options.scope);
        let source = self.checkpoint.source.traits();
        let ledger_scope =
            if source.has_scoped_ledger { Arc::clone(&scope) } else { Arc::default() };
        // A standby that used to be a primary has its checkpoint at the first entry, and has not
        // followed this log.
        let is_followed = self.checkpoint.index > RaftIndex(1);
        // A watch that has found no key may not have counted its second update yet.
        let is_empty_watch = !source.has_raft_index && by_ledger.keys().len() == 0;
        Ok(match basis {
            Basis::Ledger | Basis::Revisions => Baseline {
                before: by_ledger,
                replicated_revision: Some(self.checkpoint.revision),
                is_followed: is_followed || is_empty_watch,
                is_polled: is_followed && source.polls_users_and_leases,
                is_aligned: self.checkpoint.is_aligned(),
                // Do not replay history over a half-written diff, where it would overwrite later
                // states, or while much padding is owed, when it would get the wrong revisions.
                // A part of a first copy's history must not count as a state to fail over to.
                replays: Arc::new(AtomicBool::new(
                    self.checkpoint.is_consistent()
                        && self.checkpoint.index > RaftIndex(0)
                        && matches!(
                            self.aligner.alignment(&self.checkpoint),
                            Some(Alignment::Next(_) | Alignment::Behind)
                        ),
                )),
                scope,
                ledger_scope,
            },
            Basis::Content => Baseline {
                before: state_from_keys(&mut self.writer, &scope, settings.clone()).await?,
                replicated_revision: None,
                is_followed: false,
                is_polled: false,
                is_aligned: self.checkpoint.is_aligned(),
                replays: Arc::default(),
                scope,
                ledger_scope,
            },
        })
    }

    /// Writes an update, or buffers it for the next write.
    async fn install_update(
        &mut self,
        update: Update,
        pending: &mut Pending,
    ) -> Result<(), InstallError> {
        if update.origin == UpdateOrigin::Difference {
            self.replay_chain(pending).await?;
            if update.change.is_empty() {
                return Ok(());
            }
            // A promoted primary has records that its history does not explain. Written alone,
            // they would take the number of the snapshot's last revision.
            let can_wait = self.checkpoint.is_aligned()
                && !update.change.has_writes(&self.options.scope)
                && pending.difference_rows() < DEFERRED_ROWS_MAX;
            if can_wait {
                pending.merged.push(update);
            } else {
                self.write_difference(update, pending).await?;
            }
        } else if update.position.revision.0 <= self.aligner.standby_revision() {
            pending.merged.push(update);
        } else {
            for batch in pending.with(update, &self.options.scope) {
                pending.chain.push(batch);
            }
            if pending.chain.is_full(self.writer.standby()) {
                self.replay_chain(pending).await?;
            }
        }
        Ok(())
    }

    async fn write_difference(
        &mut self,
        update: Update,
        pending: &mut Pending,
    ) -> Result<(), CommitError> {
        self.publish_install(|progress| progress.stage = Stage::Writing);
        let can_chain = update.position.revision == ANY_REVISION;
        if !can_chain {
            self.commit_parts(pending).await?;
            self.pad_for_locks(&update).await?;
        }
        for batch in pending.with(update, &self.options.scope) {
            pending.parts.push(batch);
        }
        if !can_chain || pending.parts.is_full(self.writer.standby()) {
            self.commit_parts(pending).await?;
        }
        Ok(())
    }

    async fn commit_parts(&mut self, pending: &mut Pending) -> Result<(), CommitError> {
        let parts = std::mem::take(&mut pending.parts);
        self.commit(parts.batches).await.map(drop)
    }

    async fn pad_for_locks(&mut self, update: &Update) -> Result<(), CommitError> {
        if self.checkpoint.is_aligned()
            && let Some(created) = revision_of_locks(&update.change)
            && self.checkpoint.distance_to(created) <= PADDED_FOR_LOCKS_MAX
        {
            self.pad(created.0 - 1).await?;
        }
        Ok(())
    }

    /// Writes the collected revisions, and stops the replay if the rest would take too long.
    async fn replay_chain(&mut self, pending: &mut Pending) -> Result<(), InstallError> {
        let count = pending.chain.batches.len();
        let started = Instant::now();
        if count == 0 {
            return Ok(());
        }
        self.commit(std::mem::take(&mut pending.chain).batches).await?;
        self.publish_install(|progress| progress.stage = Stage::Replaying);
        let left = usize::try_from(pending.revision.0 - self.checkpoint.revision.0).unwrap_or(0);
        self.merge_policy.note_exact(Instant::now(), count, started.elapsed());
        if self.decide_merge(left).await != Decision::Exact {
            pending.replays.store(false, Ordering::Relaxed);
        }
        Ok(())
    }

    fn publish_installed(&self) {
        self.publish_install(|progress| {
            progress.stage = Stage::Done;
            progress.finished = Some(Instant::now());
        });
        if let Some(progress) = self.status.install.borrow().as_ref() {
            report(progress);
        }
    }

    fn publish_install(&self, change: impl FnOnce(&mut InstallProgress)) {
        self.status.install.send_modify(|progress| {
            if let Some(progress) = progress {
                change(progress);
            }
        });
    }
}

fn initial_progress(target: &SnapshotFile) -> InstallProgress {
    InstallProgress {
        index: target.index,
        bytes: std::fs::metadata(&target.path).map_or(0, |metadata| metadata.len()),
        stage: Stage::Reading,
        began: Instant::now(),
        read: None,
        finished: None,
        keys: 0,
        tally: InstallCounts::default(),
    }
}

fn report(progress: &InstallProgress) {
    let InstallProgress { tally, .. } = progress;
    let read = progress.read.unwrap_or(progress.began);
    tracing::info!(
        event = "snapshot-installed",
        index = %progress.index,
        bytes = progress.bytes,
        keys = tally.compared,
        revisions = tally.revisions,
        puts = tally.puts,
        deletes = tally.deletes,
        same_value = tally.same_value,
        value_bytes = tally.value_bytes,
        seconds_reading = (read - progress.began).as_secs_f64(),
        seconds_writing = read.elapsed().as_secs_f64(),
        "installed the snapshot"
    );
}
