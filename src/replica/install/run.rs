//! Runs an installation: commits the updates from the reader thread as they arrive, and publishes
//! the progress.

use bytes::Bytes;
use etcd_syncer_base::etcd::ids::{RaftIndex, Revision};
use etcd_syncer_base::text::message;
use etcd_syncer_model::ledger::checkpoint::{Basis, Numbering, Phase};
use etcd_syncer_model::pipeline::plan::UpdateOrigin;
use etcd_syncer_model::pipeline::resolve::{AuthState, Change, ResolverSettings, Rules};
use tokio::time::Instant;

use super::diff::InstallCounts;
use super::error::InstallError;
use super::plan::{StoredKey, StoredKeys};
use super::progress::{InstallProgress, Stage};
use super::reader::{SnapshotFile, start};
use super::reader_event::{FinalUpdate, ReaderEvent, Summary};
use super::steps::{ANY_REVISION, Step};
use super::write_steps::Pending;
use crate::align::missing_revisions::{FIRST_GAP_MAX, seed_needed};
use crate::standby::{Auth, KeyValue, Leases, Standby};
use crate::{CommitError, Replica, WriteError};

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
        let previous = self.status.install.send_replace(Some(initial_progress(&target)));
        let previous = previous.filter(|progress| progress.finished.is_some());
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
        let (baseline, before) = self.load_baseline(basis, &settings).await?;
        let mut pending = Pending::new(previous.map(|progress| progress.began.elapsed()));
        let bytes_max = self.options.batch_bytes_max;
        let (reader, mut events) = start(&target, baseline, before, settings, bytes_max);
        let mut is_complete = false;
        // A reader that no longer waits for a reply has failed, which its task reports.
        while let Some(event) = events.recv().await {
            match event {
                ReaderEvent::Contents(summary, reply) => {
                    self.check_first_copy(summary.revision)?;
                    self.protect_for_snapshot(&known_auth, &summary.auth).await?;
                    self.begin_writing(&target, basis, &summary);
                    drop(reply.send(self.begin_steps(&summary, &mut pending).await));
                }
                ReaderEvent::LookUp(keys, reply) => drop(reply.send(self.look_up(&keys).await?)),
                ReaderEvent::Step(step, tally) => {
                    self.write_step(*step, &mut pending).await?;
                    self.publish_install(|progress| progress.tally = tally);
                }
                ReaderEvent::Merged(merged) => self.checkpoint.add_merged(merged),
                ReaderEvent::Reconstructed => self.end_reconstruction(&mut pending).await?,
                ReaderEvent::End(end) => {
                    self.complete(*end, &known_auth, &mut pending).await?;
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
        self.publish_installed();
        Ok(())
    }

    /// Deletes the keys to which an unfinished first copy has not given their values yet.
    pub async fn delete_placeholders(&mut self) -> Result<(), CommitError> {
        if self.checkpoint.index > RaftIndex(0) {
            return Ok(());
        }
        let state = self.state();
        let keys = state.keys().filter(|(_, meta)| meta.is_unfinished()).map(|(key, _)| key);
        let change = Change { deletes: state.ranges_of(keys), ..Change::default() };
        if change.is_empty() {
            return Ok(());
        }
        self.apply(Step::new(UpdateOrigin::Difference, ANY_REVISION, change).update).await
    }

    /// Refuses a first copy at `revision` that would take too long. A command, and a stream with a
    /// scope, continue with their own revisions, because they cannot use a seed.
    fn check_first_copy(&mut self, revision: Revision) -> Result<(), InstallError> {
        if self.checkpoint.index > RaftIndex(0) || !self.checkpoint.is_aligned() {
            return Ok(());
        }
        let missing = revision.0 - self.aligner.standby_revision();
        if missing > FIRST_GAP_MAX
            && self.checkpoint.holder.is_some()
            && self.options.scope.is_whole()
        {
            let source = self.checkpoint.source.traits().option_value;
            return Err(InstallError::Other(seed_needed(missing, source)));
        }
        if missing > FIRST_GAP_MAX || self.options.keeps_others_history() {
            self.checkpoint.numbering = Numbering::Own;
        }
        Ok(())
    }

    /// Enters the writing stage, once the snapshot's revision and number of keys are known.
    fn begin_writing(&mut self, target: &SnapshotFile, basis: Basis, snapshot: &Summary) {
        let Summary { revision, keys, .. } = *snapshot;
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

    /// Reads keys by their names on the primary. Retries while the standby is unavailable.
    async fn look_up(&mut self, keys: &[Bytes]) -> Result<StoredKeys, WriteError> {
        let scope = &self.options.scope;
        let names = Vec::from_iter(keys.iter().filter_map(|key| scope.to_standby(key)));
        let mut stored = StoredKeys::new();
        let note = |found: KeyValue, revisions| {
            let key = StoredKey { revisions, value_bytes: found.value.len() as u64 };
            stored.extend(scope.to_primary(&found.key).map(|name| (name, key)));
        };
        self.writer.read_each(&names, note).await?;
        Ok(stored)
    }

    async fn complete(
        &mut self,
        FinalUpdate { update, state, tally }: FinalUpdate,
        known_auth: &AuthState,
        pending: &mut Pending,
    ) -> Result<(), InstallError> {
        self.write_collected(pending).await?;
        self.publish_install(|progress| progress.tally = tally);
        self.set_state(state);
        // Auth must be applied before the final commit. The ledger stores no password hashes, so a
        // later instance could not apply them.
        if known_auth.is_used() || self.state().auth().is_used() {
            self.reconcile_auth().await?;
        }
        self.write_last(update, pending).await?;
        self.reset_compactor();
        Ok(())
    }

    fn publish_installed(&self) {
        self.publish_install(|progress| {
            progress.stage = Stage::Done;
            progress.revisions_left = 0;
            progress.finished = Some(Instant::now());
        });
        if let Some(progress) = self.status.install.borrow().as_ref() {
            report(progress);
        }
    }

    pub(super) fn publish_install(&self, change: impl FnOnce(&mut InstallProgress)) {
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
        revisions_left: 0,
        revisions_time: None,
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
