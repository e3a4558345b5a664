//! Writes the updates of a snapshot as they are read. IO.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Instant;

use super::content::content_of;
use super::diff::Tally;
use super::error::InstallError;
use super::progress::{Progress, Stage};
use super::read::{Baseline, Message, Target, start};
use crate::etcd::ids::{RaftIndex, Revision};
use crate::ledger::checkpoint::{Basis, Numbering, Phase};
use crate::pipeline::Alignment;
use crate::pipeline::plan::{Update, UpdateOrigin};
use crate::pipeline::resolve::{ResolverSettings, Rules};
use crate::replica::Replica;
use crate::replica::chain::Chain;
use crate::replica::merging::Decision;
use crate::replica::standby::{Auth, Leases, Standby};

/// Updates that are read and not written yet.
#[derive(Default)]
struct Pending {
    /// The snapshot's revision.
    revision: Revision,
    /// Revisions of its history, for the next chain.
    chain: Chain,
    /// Revisions that the standby is past already: they go with the next update.
    merged: Vec<Update>,
    /// Cleared to have the rest of the history written as a difference.
    replays: Arc<AtomicBool>,
}

impl Pending {
    fn with(&mut self, update: Update) -> Vec<Update> {
        self.merged.drain(..).chain([update]).collect()
    }
}

impl<S: Standby + Auth + Leases> Replica<S> {
    /// Brings the standby to a snapshot, by writing its differences from the ledger, or from the
    /// standby's own keys if the ledger does not count.
    ///
    /// # Errors
    /// [`InstallError`]; the standby is then between two states, as its checkpoint says.
    ///
    /// # Cancel safety
    /// Not cancel safe: dropped half-way, the replica cannot be used any more.
    pub async fn install(&mut self, target: Target, rules: Rules) -> Result<(), InstallError> {
        self.shown.install.send_replace(Some(beginning(&target)));
        let settings = ResolverSettings {
            rules,
            voters: target.voters.len().max(1),
            ..self.state().settings().clone()
        };
        let basis = match self.checkpoint.phase {
            Phase::Streaming => Basis::Ledger,
            Phase::Installing { basis, .. } => basis,
        };
        let had_auth = self.state().auth().is_used();
        // Its keys would all have other revisions.
        if self.checkpoint.index == RaftIndex(0) {
            self.checkpoint.numbering = Numbering::Own;
        }
        let known = self.known(basis, &settings).await?;
        let mut pending = Pending {
            replays: Arc::clone(&known.replays),
            ..Pending::default()
        };
        let bytes_max = self.options.batch_bytes_max;
        let (reading, mut messages) = start(&target, known, settings, bytes_max);
        let mut is_whole = false;
        while let Some(message) = messages.recv().await {
            match message {
                Message::Contents { keys, revision } => {
                    pending.revision = revision;
                    self.begin_writing(&target, basis, revision, keys);
                }
                Message::Update(update, tally) => {
                    self.install_update(*update, &mut pending).await?;
                    self.show_install(|progress| progress.tally = tally);
                }
                Message::End(end) => {
                    let (end, state, tally) = *end;
                    self.replay_chain(&mut pending).await?;
                    self.show_install(|progress| progress.tally = tally);
                    self.set_state(state);
                    // Before the ledger says so: it keeps no hash, so no later process could do it.
                    if had_auth || self.state().auth().is_used() {
                        self.reconcile().await?;
                    }
                    self.commit(vec![self.batch(pending.with(end))]).await?;
                    self.begin_milestones();
                    is_whole = true;
                }
            }
        }
        reading.await.map_err(|_| InstallError::Panicked)??;
        if !is_whole {
            return Err(InstallError::Panicked);
        }
        self.backlog.merging.end();
        self.show_installed();
        Ok(())
    }

    /// The snapshot is read: it has so many keys at this revision.
    fn begin_writing(&mut self, target: &Target, basis: Basis, revision: Revision, keys: usize) {
        self.checkpoint.expect_snapshot(target.index, revision);
        // A primary that went back does other things in revisions that the standby has.
        if revision < self.checkpoint.revision {
            self.checkpoint.numbering = Numbering::Own;
        }
        tracing::info!(%revision, keys, "read the snapshot, writing what differs");
        self.checkpoint.phase = Phase::Installing {
            index: target.index,
            term: target.term,
            basis,
        };
        self.show_install(|progress| {
            progress.stage = Stage::Writing;
            progress.keys = keys;
            progress.read = Some(Instant::now());
        });
    }

    /// The standby's current state, from the ledger or from its own keys.
    async fn known(
        &mut self,
        basis: Basis,
        settings: &ResolverSettings,
    ) -> Result<Baseline, InstallError> {
        let by_ledger = self.take_state();
        let scope = Arc::clone(&self.options.scope);
        let ledger_scope = match self.checkpoint.is_watched() {
            true => Arc::clone(&scope),
            false => Arc::default(),
        };
        // Of a standby that was a primary before, no entry is known but the first.
        let is_followed = self.checkpoint.index > RaftIndex(1);
        // A watch that has found no key may not have counted a second update yet.
        let is_empty_watch = self.checkpoint.is_watched() && by_ledger.keys().len() == 0;
        Ok(match basis {
            Basis::Ledger | Basis::Revisions => Baseline {
                before: by_ledger,
                held: Some(self.checkpoint.revision),
                is_followed: is_followed || is_empty_watch,
                is_polled: is_followed && self.checkpoint.is_watched(),
                // Where a difference was half written, history would go over later states. Where
                // many revisions are owed, it would come in others than its own.
                replays: Arc::new(AtomicBool::new(
                    self.checkpoint.is_whole()
                        && matches!(
                            self.alignment(),
                            Some(Alignment::Next(_) | Alignment::Owing)
                        ),
                )),
                scope,
                ledger_scope,
            },
            Basis::Content => Baseline {
                before: content_of(&mut self.writer, &scope, settings.clone()).await?,
                held: None,
                is_followed: false,
                is_polled: false,
                replays: Arc::default(),
                scope,
                ledger_scope,
            },
        })
    }

    /// Writes an update, or keeps it for the next one.
    async fn install_update(
        &mut self,
        update: Update,
        pending: &mut Pending,
    ) -> Result<(), InstallError> {
        if update.origin == UpdateOrigin::Difference {
            self.replay_chain(pending).await?;
            if !update.change.is_empty() {
                self.show_install(|progress| progress.stage = Stage::Writing);
                self.commit(vec![self.batch(pending.with(update))]).await?;
            }
        } else if update.position.revision.0 <= self.at {
            pending.merged.push(update);
        } else {
            let batch = self.batch(pending.with(update));
            pending.chain.push(batch);
            if pending.chain.is_full(self.writer.standby()) {
                self.replay_chain(pending).await?;
            }
        }
        Ok(())
    }

    /// Writes the revisions that were collected, and ends the replay if the rest takes too long.
    async fn replay_chain(&mut self, pending: &mut Pending) -> Result<(), InstallError> {
        let (count, started) = (pending.chain.batches.len(), tokio::time::Instant::now());
        if count == 0 {
            return Ok(());
        }
        self.commit(std::mem::take(&mut pending.chain).batches)
            .await?;
        self.show_install(|progress| progress.stage = Stage::Replaying);
        let left = usize::try_from(pending.revision.0 - self.checkpoint.revision.0).unwrap_or(0);
        let (now, took) = (tokio::time::Instant::now().into_std(), started.elapsed());
        self.backlog.merging.note_exact(now, count, took);
        if self.decide_merge(left).await != Decision::Exact {
            pending.replays.store(false, Ordering::Relaxed);
        }
        Ok(())
    }

    fn show_installed(&self) {
        self.show_install(|progress| {
            progress.stage = Stage::Done;
            progress.finished = Some(Instant::now());
        });
        if let Some(progress) = self.shown.install.borrow().as_ref() {
            report(progress);
        }
    }

    fn show_install(&self, change: impl FnOnce(&mut Progress)) {
        self.shown.install.send_modify(|progress| {
            if let Some(progress) = progress {
                change(progress);
            }
        });
    }
}

fn beginning(target: &Target) -> Progress {
    Progress {
        index: target.index,
        bytes: std::fs::metadata(&target.path).map_or(0, |metadata| metadata.len()),
        stage: Stage::Reading,
        began: Instant::now(),
        read: None,
        finished: None,
        keys: 0,
        tally: Tally::default(),
    }
}

fn report(progress: &Progress) {
    let Progress { tally, .. } = progress;
    let read = progress.read.unwrap_or(progress.began);
    tracing::info!(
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
