//! The second phase of `switch --back`: unfreezes the old primary, makes it a standby, and installs
//! a snapshot of the new primary in it.

use std::path::PathBuf;
use std::time::Duration;

use etcd_client::{Txn, TxnOp};
use tempfile::NamedTempFile;

use super::inspect::{OldPrimary, OldPrimaryState, RejoinTask};
use super::lost_writes::LostWrites;
use super::options::RejoinOptions;
use crate::client::Role;
use crate::command::switchover::step_timings::{FinishedStep, Steps};
use crate::config::ClusterConfig;
use crate::etcd::ids::{ClusterId, RaftIndex, Revision, as_text};
use crate::etcd::plural::pluralize;
use crate::etcd::range::KeyRange;
use crate::exit::Fatal;
use crate::ledger::checkpoint::{Checkpoint, StreamRecord};
use crate::pipeline::reserved;
use crate::pipeline::resolve::{Change, Rules};
use crate::replica::install::SnapshotFile;
use crate::replica::{
    Rejoining, ReplicaStatus, StoredOptions, StoredOwners, read_record, restore_stream_user,
    update_owners,
};
use crate::source::raft::fetch_snapshot;
use crate::standby::shared::stream_names;
use crate::standby::{EtcdStandby, Standby as _};

#[derive(Clone, Debug, Default, serde::Serialize)]
pub struct RejoinReport {
    pub stream: String,
    /// The old primary.
    #[serde(serialize_with = "as_text")]
    pub standby: ClusterId,
    #[serde(serialize_with = "as_text")]
    pub primary: ClusterId,
    /// The index in the primary's log up to which the standby is complete.
    pub index: RaftIndex,
    pub revision: Revision,
    /// The data that only the old primary had.
    pub lost: LostWrites,
    /// The path of the saved database that contains the `lost` data.
    pub saved: Option<PathBuf>,
    /// The number of the primary's revisions that were replayed one by one.
    pub revisions: usize,
    pub keys_written: usize,
    pub keys_deleted: usize,
    /// The standby keeps the primary's revisions.
    pub is_aligned: bool,
    pub users_without_password: Vec<String>,
    /// True if another client still writes to the standby.
    pub has_other_writers: bool,
    pub steps: Vec<FinishedStep>,
}

/// How long to watch for writes of other clients. Clients that were not moved retry continuously,
/// so a short time is enough.
const OTHER_WRITERS_WINDOW: Duration = Duration::from_secs(1);

impl RejoinOptions {
    /// Makes the old primary the standby of the new one. Data that only the old primary has is
    /// lost.
    ///
    /// # Errors
    /// [`Fatal`]; running the same command again resumes the rejoin.
    pub async fn rejoin(
        &self,
        found: OldPrimary,
        mut steps: Steps<'_>,
    ) -> Result<RejoinReport, Fatal> {
        let mut report = RejoinReport {
            stream: self.stream.clone(),
            standby: found.old,
            primary: found.new,
            lost: found.lost_writes,
            saved: found.saved,
            ..RejoinReport::default()
        };
        Box::pin(self.create_login(&mut steps)).await?;
        Box::pin(self.release_guards(found.old)).await?;
        if let RejoinTask::AlreadyStandby(checkpoint) = found.task {
            steps.progress("already-a-standby", "the old primary is already a standby");
            report.set_position(&checkpoint);
            report.steps = steps.into_done();
            return Ok(report);
        }
        // Do the slow step first, so that clients have little time to write to the old primary.
        let (file, target) = Box::pin(self.fetch()).await?;
        let index = target.index;
        steps.progress(
            "database-fetched",
            format!("fetched the new primary's database, up to index {index}"),
        );
        Box::pin(self.unfreeze_as_standby(found.task, &mut steps)).await?;
        Box::pin(self.reverse_ownership((found.old, found.new))).await?;
        Box::pin(self.install(target, &mut report, &mut steps)).await?;
        drop(file);
        let (_, mut keys, _) = self.as_standby(&self.standby).connect_standby().await?;
        report.has_other_writers = self.has_other_writers(&mut keys).await?;
        report.steps = steps.into_done();
        Ok(report)
    }

    /// Deletes the guard key of every stream promoted from the old primary, so that running
    /// instances do not freeze the old primary again.
    async fn release_guards(&self, old: ClusterId) -> Result<(), Fatal> {
        let (_, mut new, _) = self.as_standby(&self.primary).connect_standby().await?;
        for stream in stream_names(new.cluster()).await? {
            let record = read_record(&mut new, &stream).await?;
            if let Some((Ok(StreamRecord::Promoted(promotion)), _)) = record
                && promotion.checkpoint.primary == old
            {
                let delete = TxnOp::delete(reserved::guard_key(&stream), None);
                new.cluster().txn(&Txn::new().and_then([delete])).await?;
            }
        }
        Ok(())
    }

    async fn fetch(&self) -> Result<(NamedTempFile, SnapshotFile), Fatal> {
        let (primary, _, _) = self.as_standby(&self.primary).connect_standby().await?;
        let file = self.temp_file()?;
        let padding = reserved::padding_key(&self.stream);
        let target = fetch_snapshot::fetch_target(&primary, &file, Some(&padding)).await?;
        Ok((file, target))
    }

    /// Unfreezes the old primary, and immediately records in it that it is a standby.
    async fn unfreeze_as_standby(
        &self,
        task: RejoinTask,
        steps: &mut Steps<'_>,
    ) -> Result<(), Fatal> {
        let (client, keys) = self.connect_as_stream_user().await?;
        let old = client
            .connect(Role::STANDBY.with_name("old primary"))
            .await?;
        let frozen_by = old.half_frozen_by().await?;
        let RejoinTask::Rejoin(old_state) = task else {
            return old.thaw(&frozen_by).await;
        };
        let OldPrimaryState {
            mut state,
            leased,
            checkpoint,
        } = *old_state;
        let mut rejoining = Rejoining::begin(keys, &self.stream, checkpoint).await?;
        old.thaw(&frozen_by).await?;
        steps.progress("old-primary-unfrozen", "unfroze the old primary");
        let count = leased.len();
        let gone = rejoining.detach(leased).await?;
        let count = count - gone.len();
        steps.detail(
            "keys-detached",
            format!(
                "detached {} from the old primary's leases",
                pluralize(count, "key")
            ),
        );
        state.apply(&Change::deleting(gone.iter().map(KeyRange::single)));
        rejoining.finish(&state).await?;
        steps.detail(
            "checkpoint-written",
            "wrote the checkpoint and replication metadata to the old primary",
        );
        Ok(())
    }

    /// Logs in to the old primary as the user that `run` will use. An earlier promotion may have
    /// replaced that user, in which case it is restored first.
    async fn connect_as_stream_user(&self) -> Result<(ClusterConfig, EtcdStandby), Fatal> {
        let old = self.as_standby(&self.standby);
        let (client, mut keys, _) = old.connect_standby().await?;
        let Some(user) = old.user() else {
            return Ok((client, keys));
        };
        restore_stream_user(&mut keys, user).await?;
        let (client, keys, _) = old.connect_standby().await?;
        Ok((client, keys))
    }

    /// Lets a stream with a partial scope change only those users of the old primary that it had
    /// moved from there.
    async fn reverse_ownership(&self, ids: (ClusterId, ClusterId)) -> Result<(), Fatal> {
        let (new, _) = self.as_standby(&self.primary).standby().await?;
        let (old, _) = self.as_standby(&self.standby).standby().await?;
        let (new, old, stream) = (new.cluster(), old.cluster(), &self.stream);
        let moved = StoredOwners::read(new).await?.owners;
        update_owners(old, |owners| owners.reverse(&moved, ids, stream)).await?;
        let options = StoredOptions::read(new, stream).await?;
        if options != StoredOptions::read(old, stream).await? {
            let put = TxnOp::put(reserved::options_key(stream), options.encode(), None);
            old.txn(&Txn::new().and_then([put])).await?;
        }
        Ok(())
    }

    async fn install(
        &self,
        target: SnapshotFile,
        report: &mut RejoinReport,
        steps: &mut Steps<'_>,
    ) -> Result<(), Fatal> {
        let old = self.as_standby(&self.standby);
        let (standby, _) = old.standby().await?;
        let status = ReplicaStatus::default();
        let mut replica = Box::pin(old.take_over_stream(standby, status.clone())).await?;
        let installed = Box::pin(replica.install(target, Rules::newest())).await;
        installed.map_err(|error| {
            let halt = error.halt();
            Fatal::new(halt.cause, halt.reason)
        })?;
        let tally = status.install.borrow().as_ref().map(|it| it.tally);
        let tally = tally.unwrap_or_default();
        let (revisions, puts, deletes) = (tally.revisions, tally.puts, tally.deletes);
        (report.revisions, report.keys_written) = (revisions, puts);
        report.keys_deleted = deletes;
        report.set_position(replica.checkpoint());
        let without = replica.ledger().unreplicated_passwords().iter().cloned();
        report.users_without_password = without.collect();
        steps.progress("old-primary-updated", format!(
            "updated the old primary to revision {}: {} replayed, then {} written and {deletes} \
             deleted",
            report.revision,
            pluralize(revisions, "revision"),
            pluralize(puts, "key")
        ));
        Ok(())
    }

    async fn has_other_writers(&self, keys: &mut EtcdStandby) -> Result<bool, Fatal> {
        let checkpoint = reserved::checkpoint_key(&self.stream);
        let mut samples = Vec::new();
        for wait in [Duration::ZERO, OTHER_WRITERS_WINDOW] {
            tokio::time::sleep(wait).await;
            let revision = keys.about().await?.revision;
            let stored = keys.read(&checkpoint).await?;
            samples.push((revision, stored.map(|stored| stored.mod_revision)));
        }
        // If the checkpoint changed too, the writer is an etcd-syncer instance that already runs.
        Ok(matches!(&samples[..], [before, after] if before.0 < after.0 && before.1 == after.1))
    }
}

impl RejoinReport {
    fn set_position(&mut self, checkpoint: &Checkpoint) {
        self.index = checkpoint.index;
        self.revision = checkpoint.revision;
        self.is_aligned = checkpoint.is_aligned();
    }
}
