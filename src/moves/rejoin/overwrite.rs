//! The writes of `rejoin` to the old primary: makes it a standby, and installs a snapshot of the
//! new primary in it.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use etcd_client::{Txn, TxnOp};
use etcd_syncer_base::etcd::ids::{ClusterId, RaftIndex, Revision, Term};
use etcd_syncer_base::etcd::range::KeyRange;
use etcd_syncer_base::exit::Fatal;
use etcd_syncer_base::text::plural::pluralize;
use etcd_syncer_command::old_primary::freeze_alarms;
use etcd_syncer_model::ledger::checkpoint::{Basis, Checkpoint, Numbering, Phase};
use etcd_syncer_model::pipeline::reserved;
use etcd_syncer_model::pipeline::resolve::{Change, KeyMeta, Lease, PrimaryState, Rules};
use etcd_syncer_model::pipeline::scope::Scope;
use etcd_syncer_replica::install::SnapshotFile;
use etcd_syncer_replica::standby::Standby as _;
use etcd_syncer_replica::{
    Rejoining, ReplayLimit, ReplicaStatus, StoredOptions, StoredOwners, locked_out_users,
    restore_stream_user, update_owners,
};

use super::compare::Comparison;
use super::options::RejoinOptions;
use super::report::RejoinReport;
use super::space::Copying;
use crate::step_timings::StepLog;

/// How long to watch for writes of other clients. Clients that were not moved retry continuously,
/// so a short time is enough.
const OTHER_WRITERS_WINDOW: Duration = Duration::from_secs(1);

/// The old primary's first checkpoint as a standby. `aligned_at` is its revision, if it can keep
/// the revisions of the new primary.
pub(super) fn first_checkpoint(
    new: ClusterId,
    comparison: &Comparison,
    scope: &Scope,
    aligned_at: Option<Revision>,
    is_frozen: bool,
) -> Checkpoint {
    let basis = if comparison.is_unchanged && aligned_at.is_some() {
        Basis::Revisions
    } else if is_frozen {
        Basis::Ledger
    } else {
        // Clients may have written since the comparison.
        Basis::Content
    };
    let digest_key = *comparison.state.digest_key().random();
    let initial = Checkpoint::initial(new, digest_key, scope.prefixes().clone());
    Checkpoint {
        index: Checkpoint::REJOIN_INDEX,
        revision: aligned_at.unwrap_or(initial.revision),
        phase: Phase::Installing { index: RaftIndex(0), term: Term(0), basis },
        numbering: Numbering::new(aligned_at.is_some()),
        ..initial
    }
}

/// Copies the state with revisions that match no real key, which forces a comparison by value.
fn without_revisions(old: &PrimaryState) -> PrimaryState {
    let mut state = PrimaryState::new(old.settings().clone(), old.position());
    for (key, meta) in old.keys() {
        state.restore_key(key, KeyMeta::of_value(meta.digest));
    }
    state.restore_auth(old.auth().clone());
    state
}

impl RejoinOptions {
    /// Unfreezes the old primary, and immediately records in it that it is a standby.
    pub(super) async fn unfreeze_as_standby(
        &self,
        comparison: Comparison,
        checkpoint: Checkpoint,
        replaced_streams: Vec<String>,
        claimed_at: Option<u64>,
        steps: &mut StepLog<'_>,
    ) -> Result<(), Fatal> {
        let scope = checkpoint.checked_scope()?;
        let found = comparison.state;
        let leased: Vec<_> = found
            .leases()
            .flat_map(|(_, lease)| Lease::keys(lease))
            .filter(|key| scope.contains(key))
            .map(Bytes::copy_from_slice)
            .collect();
        // Revoking a lease would also delete its keys outside the scope.
        let is_in_scope = |lease: &Lease| lease.keys().all(|key| scope.contains(key));
        let leases: Vec<_> = comparison
            .leases
            .into_keys()
            .filter(|id| found.lease(*id).is_some_and(is_in_scope))
            .collect();
        let mut state = if checkpoint.is_consistent() {
            Arc::unwrap_or_clone(found)
        } else {
            without_revisions(&found)
        };
        let keys = self.as_standby(&self.standby).standby().await?;
        let old = keys.cluster().another_connection();
        let mut rejoining = Rejoining::begin(keys, &self.stream, checkpoint)
            .await?
            .for_site(self.standby.site(), claimed_at)
            .replacing(replaced_streams);
        freeze_alarms::clear_all(&old).await?;
        steps.progress("old-primary-unfrozen", "unfroze the old primary");
        // Once their keys are detached, a repeated command could not find these leases.
        let (moved, unreplicated): (Vec<_>, Vec<_>) =
            leases.iter().copied().partition(|id| comparison.moved_leases.contains(id));
        old.revoke(&unreplicated).await?;
        let count = leased.len();
        let gone = rejoining.detach(leased).await?;
        let detached = pluralize(count - gone.len(), "key");
        steps.detail("keys-detached", format!("detached {detached} from the old primary's leases"));
        // A client that has stayed loses its session before its lock expires in the new primary.
        old.revoke(&moved).await?;
        let revoked = pluralize(leases.len(), "lease");
        steps.detail("leases-revoked", format!("revoked {revoked} in the old primary"));
        state.apply(&Change::deleting(gone.iter().map(KeyRange::single)));
        rejoining.finish(&state).await?;
        steps.detail(
            "checkpoint-written",
            "wrote the checkpoint and replication metadata to the old primary",
        );
        Ok(())
    }

    /// Restores the user that `run` will use, which an earlier promotion may have replaced.
    pub(super) async fn restore_login(&self) -> Result<(), Fatal> {
        let old = self.as_standby(&self.standby);
        if let Some(user) = old.user() {
            let mut keys = old.standby().await?;
            restore_stream_user(&mut keys, user).await?;
        }
        Ok(())
    }

    /// Lets a stream with a partial scope change only those users of the old primary that it had
    /// moved from there.
    pub(super) async fn reverse_ownership(
        &self,
        old_id: ClusterId,
        new_id: ClusterId,
    ) -> Result<(), Fatal> {
        let new = self.as_standby(&self.primary).standby().await?;
        let old = self.as_standby(&self.standby).standby().await?;
        let new = new.cluster();
        let old = old.cluster();
        let stream = &self.stream;
        let moved = StoredOwners::read(new).await?.owners;
        update_owners(old, |owners| owners.reverse(&moved, (old_id, new_id), stream)).await?;
        let options = StoredOptions::read(new, stream).await?;
        if options != StoredOptions::read(old, stream).await? {
            let put = TxnOp::put(reserved::options_key(stream), options.encode(), None);
            old.txn(&Txn::new().and_then([put])).await?;
        }
        Ok(())
    }

    pub(super) async fn install(
        &self,
        target: SnapshotFile,
        copying: Copying,
        report: &mut RejoinReport,
        steps: &mut StepLog<'_>,
    ) -> Result<(), Fatal> {
        let old = self.as_standby(&self.standby);
        let standby = old.standby().await?;
        let status = ReplicaStatus::default();
        let mut replica = old.take_over_stream(standby, status.clone()).await?;
        replica.set_replay_limit(match copying {
            Copying::History => ReplayLimit::Auto,
            Copying::CurrentKeys => ReplayLimit::Fixed(Duration::ZERO),
        });
        replica.install(target, Rules::newest()).await.map_err(|error| {
            let halt = error.halt();
            Fatal::new(halt.cause, halt.reason)
        })?;
        let tally =
            status.install.borrow().as_ref().map(|progress| progress.tally).unwrap_or_default();
        let revisions = tally.revisions;
        let puts = tally.puts;
        let deletes = tally.deletes;
        report.revisions = revisions;
        report.keys_written = puts;
        report.keys_deleted = deletes;
        report.set_position(replica.checkpoint());
        let unreplicated = replica.ledger().unreplicated_passwords();
        let locked_out = locked_out_users(replica.state().auth(), unreplicated);
        report.users_without_password = Vec::from_iter(locked_out);
        steps.progress("old-primary-updated", format!(
            "updated the old primary to revision {}: {} replayed, then {} written and {deletes} \
             deleted",
            report.revision,
            pluralize(revisions, "revision"),
            pluralize(puts, "key")
        ));
        Ok(())
    }

    pub(super) async fn has_other_writers(&self) -> Result<bool, Fatal> {
        let mut keys = self.as_standby(&self.standby).standby().await?;
        let checkpoint = reserved::checkpoint_key(&self.stream);
        let mut samples = Vec::new();
        for wait in [Duration::ZERO, OTHER_WRITERS_WINDOW] {
            tokio::time::sleep(wait).await;
            let revision = keys.about().await?.revision;
            let stored = keys.read(&checkpoint).await?;
            samples.push(RevisionSample {
                cluster: revision,
                checkpoint: stored.map(|stored| stored.mod_revision),
            });
        }
        // If the checkpoint changed too, the writer is an etcd-syncer instance that already runs.
        Ok(samples[0].cluster < samples[1].cluster
            && samples[0].checkpoint == samples[1].checkpoint)
    }
}

/// A cluster's revision, and the mod revision of the stream's checkpoint.
struct RevisionSample {
    cluster: i64,
    checkpoint: Option<i64>,
}
