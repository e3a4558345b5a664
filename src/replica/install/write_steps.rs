//! Collects the steps of an installation into chains, and commits them.

use std::sync::Arc;
use std::time::Duration;

use etcd_syncer_base::etcd::ids::Revision;
use etcd_syncer_model::pipeline::plan::{Batch, Update, UpdateOrigin};
use etcd_syncer_model::pipeline::scope::Scope;
use tokio_util::sync::CancellationToken;

use super::make_room::Room;
use super::pace::Pace;
use super::progress::Stage;
use super::reader_event::Summary;
use super::steps::{ANY_REVISION, Step};
use crate::align::chain::Chain;
use crate::standby::{Auth, Leases, Standby};
use crate::{CommitError, Replica};

/// The most ledger rows that wait for the next write. A promoted primary can have 65,536 journals
/// of its former ledger. At about 20 bytes each, their rows fit into etcd's default request size.
const DEFERRED_ROWS_MAX: usize = 70_000;

/// Steps that have been read but not written.
pub(super) struct Pending {
    /// Steps that each get their own revision, collected for the next chain.
    chain: Chain,
    /// Parts of the difference, such as the rounds of a lock's candidates.
    parts: Chain,
    /// Revisions that the standby's own revision has already passed, and differences that only
    /// change the ledger. They are merged into the next update.
    merged: Vec<Update>,
    /// A step of a reconstruction was written without waiting for its revision.
    has_skipped: bool,
    pace: Pace,
    room: Room,
}

impl Pending {
    /// See [`Pace::new`] for `since_previous`.
    pub(super) fn new(since_previous: Option<Duration>) -> Self {
        Self {
            chain: Chain::default(),
            parts: Chain::default(),
            merged: Vec::new(),
            has_skipped: false,
            pace: Pace::new(since_previous),
            room: Room::default(),
        }
    }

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
    /// Returns the token that is cancelled unless, or once no longer, the standby gets each
    /// revision.
    pub(super) async fn begin_steps(
        &mut self,
        snapshot: &Summary,
        pending: &mut Pending,
    ) -> CancellationToken {
        self.begin_pace(snapshot.revision, &mut pending.pace);
        if pending.pace.is_exact() {
            pending.room = self.measure_room(snapshot.compacted).await;
        }
        pending.pace.given_up()
    }

    /// Writes a step, or keeps it for the next write.
    pub(super) async fn write_step(
        &mut self,
        Step { mut update, earlier_versions, stored_bytes }: Step,
        pending: &mut Pending,
    ) -> Result<(), CommitError> {
        if update.origin == UpdateOrigin::Reconstructed {
            self.fill_before(update.position.revision, pending).await?;
            if !pending.pace.is_exact() {
                pending.has_skipped = true;
                update.origin = UpdateOrigin::Difference;
                update.position.revision = ANY_REVISION;
            }
        }
        if update.origin == UpdateOrigin::Difference {
            return self.write_difference(update, pending).await;
        }
        let is_passed = update.position.revision.0 < self.next_revision(pending);
        // A merged update may put the same keys, which etcd refuses within one transaction.
        let is_alone = !is_passed && pending.merged.is_empty();
        update.is_merged |= !is_alone && !earlier_versions.is_empty();
        pending.room.note_stored(stored_bytes);
        if is_passed {
            pending.merged.push(update);
            return Ok(());
        }
        let mut batches = pending.with(update, &self.options.scope);
        if let Some(batch) = batches.first_mut().filter(|_| is_alone) {
            batch.repairs = earlier_versions;
        }
        for batch in batches {
            self.add_link(batch, pending).await?;
        }
        Ok(())
    }

    /// The standby's revision after the collected chain.
    fn next_revision(&self, pending: &Pending) -> i64 {
        let collected = i64::try_from(pending.chain.batches.len()).unwrap_or_default();
        self.aligner.standby_revision() + collected + 1
    }

    /// Uses up the revisions before `revision`. Padding is cheaper than links that have only a
    /// checkpoint, but it ends the chain and takes two round trips.
    async fn fill_before(
        &mut self,
        revision: Revision,
        pending: &mut Pending,
    ) -> Result<(), CommitError> {
        while pending.pace.is_exact() && self.next_revision(pending) < revision.0 {
            let missing = revision.0 - self.next_revision(pending);
            let links_max = self.writer.standby().chain_len_max().max(2);
            if usize::try_from(missing).is_ok_and(|missing| missing <= links_max) {
                self.add_link(self.batch(None), pending).await?;
            } else if pending.chain.batches.is_empty() {
                self.pad(revision.0 - 1).await?;
                pending.room.note_padding(missing);
                self.review(pending).await;
            } else {
                self.write_chain(pending).await?;
            }
        }
        Ok(())
    }

    async fn add_link(&mut self, batch: Batch, pending: &mut Pending) -> Result<(), CommitError> {
        pending.chain.push(batch);
        pending.room.note_link();
        if pending.chain.is_full(self.writer.standby()) || pending.room.is_used_up() {
            self.write_chain(pending).await?;
        }
        Ok(())
    }

    async fn write_chain(&mut self, pending: &mut Pending) -> Result<(), CommitError> {
        if !pending.chain.batches.is_empty() {
            self.commit(std::mem::take(&mut pending.chain).batches).await?;
            self.review(pending).await;
        }
        Ok(())
    }

    /// Decides after each write whether the standby continues to get each revision.
    async fn review(&mut self, pending: &mut Pending) {
        if pending.room.is_used_up() && !self.make_room(&mut pending.room).await {
            pending.pace.give_up("could fill the standby, which cannot be compacted now");
        }
        self.review_pace(&mut pending.pace).await;
    }

    pub(super) async fn end_reconstruction(
        &mut self,
        pending: &mut Pending,
    ) -> Result<(), CommitError> {
        self.write_chain(pending).await?;
        if !pending.has_skipped {
            self.hide_reconstruction(&mut pending.room).await;
        }
        Ok(())
    }

    async fn write_difference(
        &mut self,
        update: Update,
        pending: &mut Pending,
    ) -> Result<(), CommitError> {
        if update.change.is_empty() {
            return Ok(());
        }
        self.write_chain(pending).await?;
        // A promoted primary has records that its history does not explain. Written alone, they
        // would take the number of the snapshot's last revision.
        let can_wait = self.checkpoint.is_aligned()
            && !update.change.has_writes(&self.options.scope)
            && pending.difference_rows() < DEFERRED_ROWS_MAX;
        if can_wait {
            pending.merged.push(update);
            return Ok(());
        }
        self.publish_install(|progress| {
            progress.stage = Stage::Writing;
            progress.revisions_left = 0;
        });
        for batch in pending.with(update, &self.options.scope) {
            pending.parts.push(batch);
        }
        if pending.parts.is_full(self.writer.standby()) {
            self.write_collected(pending).await?;
        }
        Ok(())
    }

    pub(super) async fn write_collected(
        &mut self,
        pending: &mut Pending,
    ) -> Result<(), CommitError> {
        self.write_chain(pending).await?;
        self.commit(std::mem::take(&mut pending.parts).batches).await.map(drop)
    }

    /// Commits the update that ends the installation.
    pub(super) async fn write_last(
        &mut self,
        mut update: Update,
        pending: &mut Pending,
    ) -> Result<(), CommitError> {
        update.is_merged |= pending.has_skipped;
        self.commit(pending.with(update, &self.options.scope)).await?;
        self.finish_hiding(&pending.room).await;
        Ok(())
    }
}
