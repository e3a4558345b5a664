//! The first phase of `switch --back`: inspects the old primary, and saves any writes that never
//! reached the new primary, before the operator confirms.

use std::path::PathBuf;

use bytes::Bytes;
use tempfile::NamedTempFile;

use super::login::OLD_PRIMARY;
use super::lost_writes::LostWrites;
use super::options::RejoinOptions;
use crate::client::{Cluster, Role};
use crate::command::switchover::step_timings::Steps;
use crate::etcd::ids::{ClusterId, MemberId, RaftIndex, Revision, Term};
use crate::exit::{Cause, Fatal, with_causes};
use crate::ledger::checkpoint::{Basis, Checkpoint, Numbering, Phase, Promotion, StreamRecord};
use crate::pipeline::freeze;
use crate::pipeline::resolve::{Digest, KeyMeta, Lease, PrimaryState};
use crate::pipeline::scope::Scope;
use crate::replica::{Claim, ContactError, LedgerParts, check_no_overlap, promoted_user, state_at};
use crate::snapshot::{self, DbFile};
use crate::standby::EtcdStandby;

/// The result of the inspection. Nothing has been overwritten yet.
#[derive(Debug)]
pub struct OldPrimary {
    pub old: ClusterId,
    pub new: ClusterId,
    pub old_revision: i64,
    pub new_revision: i64,
    /// The data that only the old primary has. Empty if no such data can exist, or if an earlier
    /// run has already dealt with it.
    pub lost_writes: LostWrites,
    /// An earlier run has begun the rejoin, so the clusters were not compared.
    pub is_resumed: bool,
    /// The path of the old primary's saved database, if it has such data.
    pub saved: Option<PathBuf>,
    pub(super) task: RejoinTask,
}

#[derive(Debug)]
pub(super) enum RejoinTask {
    /// The old primary is already a standby, with this checkpoint.
    AlreadyStandby(Box<Checkpoint>),
    /// Finish an interrupted snapshot installation.
    Install,
    Rejoin(Box<OldPrimaryState>),
}

/// The old primary's state, and the checkpoint that it will get as a standby.
#[derive(Debug)]
pub(super) struct OldPrimaryState {
    pub(super) state: PrimaryState,
    pub(super) leased: Vec<Bytes>,
    pub(super) checkpoint: Checkpoint,
}

struct ClusterPair {
    old: Cluster,
    old_keys: EtcdStandby,
    old_id: ClusterId,
    new: Cluster,
    new_keys: EtcdStandby,
    new_id: ClusterId,
}

const ROLES_HINT: &str = "the old primary, which will be overwritten, must be the standby, and the \
                          cluster that clients use now the primary; --reverse exchanges the \
                          two clusters of a configuration file";

impl OldPrimary {
    /// Old primary a at revision 40, and new primary b at revision 50.
    #[cfg(test)]
    pub(crate) fn example(lost_writes: LostWrites, saved: Option<PathBuf>) -> Self {
        Self {
            old: ClusterId(0xa),
            new: ClusterId(0xb),
            old_revision: 40,
            new_revision: 50,
            lost_writes,
            is_resumed: false,
            saved,
            task: RejoinTask::Install,
        }
    }

    /// True if the old primary is already a standby.
    #[must_use]
    pub fn is_standby(&self) -> bool {
        matches!(self.task, RejoinTask::AlreadyStandby(_))
    }
}

impl RejoinOptions {
    /// Finds and saves the data that only the old primary has, and leaves the old primary frozen.
    /// With `is_dry`, nothing is changed and no file is kept.
    pub async fn inspect(&self, is_dry: bool, steps: &mut Steps<'_>) -> Result<OldPrimary, Fatal> {
        let mut both = Box::pin(self.connect_both()).await?;
        let record = self.promotion(&mut both).await?;
        let old_revision = both.old.revision().await?;
        let new_revision = both.new.revision().await?;
        let mut found = OldPrimary {
            old: both.old_id,
            new: both.new_id,
            old_revision,
            new_revision,
            lost_writes: LostWrites::default(),
            is_resumed: false,
            saved: None,
            task: RejoinTask::Install,
        };
        let existing = self.existing_checkpoint(&mut both).await?;
        found.is_resumed = existing.is_some();
        match existing {
            Some(checkpoint) if checkpoint.phase == Phase::Streaming => {
                found.task = RejoinTask::AlreadyStandby(Box::new(checkpoint));
                return Ok(found);
            }
            Some(checkpoint) if !checkpoint.is_by_content() => return Ok(found),
            Some(_) | None => {}
        }
        let is_new = !found.is_resumed;
        let promoted_at = &record.checkpoint;
        let scope = self.unclaimed_scope(promoted_at, &mut both).await?;
        let wanted = LedgerParts::Everything;
        let recorded = state_at(&mut both.new_keys, &self.stream, promoted_at, wanted).await?;
        let frozen_by = both.old.frozen_by().await?;
        let is_unchanged = is_new
            && promoted_at
                .frozen
                .is_some_and(|member| frozen_by.contains(&member))
            && promoted_at.revision.0 == old_revision
            && !(recorded.auth().is_enabled() && both.old.alarms_disable_auth_checks().await?);
        let old = if is_unchanged {
            recorded
        } else {
            if frozen_by.is_empty() && !is_dry && is_new {
                let member = freeze::member(both.new_id, &self.stream, fastrand::u16(..));
                both.old.freeze_again(member).await?;
                steps.progress(
                    "old-primary-frozen",
                    "froze the old primary: it no longer accepts writes",
                );
                found.old_revision = both.old.revision().await?;
            }
            let (file, old) = Box::pin(self.save(&both.old, &recorded)).await?;
            // Client writes made after an earlier run began the rejoin are not saved.
            if is_new {
                let user = &self.standby.user;
                let own_users = [user.clone(), promoted_user(user)];
                found.lost_writes = LostWrites::of(&old, &recorded, &scope, &own_users);
            }
            if !found.lost_writes.is_empty() && !is_dry {
                found.saved = Some(self.persist_database(file, &found)?);
                steps.progress(
                    "old-database-saved",
                    "saved the old primary's database, which has unreplicated writes",
                );
            }
            old
        };
        let state = standby_state(old, &found, promoted_at, &scope, is_unchanged);
        found.task = RejoinTask::Rejoin(Box::new(state));
        Ok(found)
    }

    async fn connect_both(&self) -> Result<ClusterPair, Fatal> {
        const NEW: &str = "cluster at --primary-endpoints";
        let (client, new_keys, new_id) =
            match self.as_standby(&self.primary).connect_standby().await {
                Ok(found) => found,
                Err(error) => {
                    // Connecting again yields an error that specifies which cluster refuses the
                    // login.
                    self.primary.connect(Role::PRIMARY.with_name(NEW)).await?;
                    return Err(error.into());
                }
            };
        let new = client.connect(Role::PRIMARY.with_name(NEW)).await?;
        let (client, old_keys, old_id) = self.old_primary().connect_standby().await?;
        let old = client.connect(OLD_PRIMARY).await?;
        if old_id == new_id {
            let message = format!(
                "--standby-endpoints and --primary-endpoints are both cluster {old_id}; hint: \
                 {ROLES_HINT}; hint: separate clusters from one template share their id, and need \
                 different values of --initial-cluster-token"
            );
            return Err(Fatal::new(Cause::SameCluster, message));
        }
        let is_ours = |member: &MemberId| freeze::is_member(*member);
        let alarms = old.alarms().await?;
        if let Some((member, alarm)) = alarms.iter().find(|(member, _)| !is_ours(member)) {
            let message = format!(
                "the old primary has an alarm ({alarm:?} on member {member}); hint: free space if \
                 the member is full, then clear that alarm"
            );
            return Err(Fatal::new(Cause::Failed, message));
        }
        Ok(ClusterPair {
            old,
            old_keys,
            old_id,
            new,
            new_keys,
            new_id,
        })
    }

    /// Reads and validates the record of the promotion in which the new primary replaced the old
    /// one.
    async fn promotion(&self, both: &mut ClusterPair) -> Result<Promotion, Fatal> {
        let (old, new) = (both.old_id, both.new_id);
        let failed =
            |what: String| Fatal::new(Cause::Failed, format!("{what}; hint: {ROLES_HINT}"));
        let record = self
            .as_standby(&self.primary)
            .promotion(&mut both.new_keys)
            .await?;
        let Some((record, _)) = record else {
            return Err(failed(format!(
                "cluster {new} has no record of replacing {old} (stream {:?}); hint: if the record \
                 was removed with --forget, use a new, empty cluster as the standby",
                self.stream
            )));
        };
        if record.checkpoint.primary != old {
            let primary = record.checkpoint.primary;
            let what = format!("cluster {new} replaced {primary}, not {old}");
            return Err(failed(what));
        }
        if !record.is_open() {
            let message = "the promotion of the new primary is not finished; hint: finish it first \
                           by repeating the command that started it";
            return Err(Fatal::new(Cause::Failed, message));
        }
        // The clusters may have swapped roles several times; only the latest promotion counts.
        let reverse = self
            .as_standby(&self.standby)
            .promotion(&mut both.old_keys)
            .await?;
        let is_later = reverse.is_some_and(|(it, _)| it.fenced_at > record.checkpoint.revision.0);
        if is_later || !both.new.frozen_by().await?.is_empty() {
            let what = format!("cluster {old} has since replaced {new}");
            return Err(failed(what));
        }
        Ok(record)
    }

    /// Returns the stream's scope. Fails if another stream writes to that scope in the old primary.
    async fn unclaimed_scope(
        &self,
        promoted_at: &Checkpoint,
        both: &mut ClusterPair,
    ) -> Result<Scope, Fatal> {
        let scope = scope(promoted_at)?;
        let claim = Claim {
            stream: &self.stream,
            primary: both.new_id,
            scope: &scope,
        };
        match Box::pin(check_no_overlap(&mut both.old_keys, &claim)).await {
            Ok(()) => Ok(scope),
            Err(ContactError::OtherStream { other, .. }) => {
                let message = format!(
                    "stream {other:?} writes to the same keys of the old primary {}, so that \
                     cluster cannot become the standby; hint: start a new stream into an empty \
                     cluster",
                    both.old_id
                );
                Err(Fatal::new(Cause::StandbyNotEmpty, message))
            }
            Err(error) => Err(Fatal::new(Cause::Failed, error)),
        }
    }

    /// The old primary's checkpoint, if an earlier run has already made it a standby.
    async fn existing_checkpoint(
        &self,
        both: &mut ClusterPair,
    ) -> Result<Option<Checkpoint>, Fatal> {
        let record = self
            .as_standby(&self.standby)
            .record(&mut both.old_keys)
            .await?;
        let Some((StreamRecord::Following(checkpoint), _)) = record else {
            return Ok(None);
        };
        if checkpoint.primary != both.new_id {
            let (old, primary) = (both.old_id, checkpoint.primary);
            let message = format!("the old primary {old} is already the standby of {primary}");
            return Err(Fatal::new(Cause::ForeignCheckpoint, message));
        }
        Ok(Some(checkpoint))
    }

    /// Saves the old primary's database and reads its state. Value digests use the digest key of
    /// `recorded`, so that the two states can be compared.
    async fn save(
        &self,
        old: &Cluster,
        recorded: &PrimaryState,
    ) -> Result<(NamedTempFile, PrimaryState), Fatal> {
        let file = self.temp_file()?;
        let copy = file.reopen().map_err(|error| self.unwritable(&error))?;
        old.save(copy).await?;
        let unreadable = |error: &dyn std::error::Error| {
            let message = format!(
                "cannot read the old primary's database: {}",
                with_causes(error)
            );
            Fatal::new(Cause::Failed, message)
        };
        let state = tokio::task::block_in_place(|| {
            let source = DbFile::open(file.path()).map_err(|error| unreadable(&error))?;
            snapshot::check_hash(&source).map_err(|error| unreadable(&error))?;
            let contents = snapshot::read(&source).map_err(|error| unreadable(&error))?;
            let digests = snapshot::digests(&source, &contents.keys, recorded.digest_key());
            let digests = digests.map_err(|error| unreadable(&error))?;
            let none = Digest::from_bytes([0; 16]);
            let digest = |place: usize| digests.get(place).copied().unwrap_or(none);
            let settings = recorded.settings().clone();
            Ok::<_, Fatal>(contents.primary_state(settings, |place, _| digest(place)))
        })?;
        Ok((file, state))
    }

    /// Creates a temporary file that only its owner can read.
    pub(super) fn temp_file(&self) -> Result<NamedTempFile, Fatal> {
        let file = NamedTempFile::with_prefix_in(".etcd-syncer-back-", &self.dir);
        file.map_err(|error| self.unwritable(&error))
    }

    fn unwritable(&self, error: &std::io::Error) -> Fatal {
        let directory = self.dir.display();
        let message = format!(
            "cannot write to {directory}: {error}; hint: specify another directory with --dir"
        );
        Fatal::new(Cause::Failed, message)
    }

    fn persist_database(&self, file: NamedTempFile, found: &OldPrimary) -> Result<PathBuf, Fatal> {
        let name = format!("old-primary-{}-{}.db", found.old, found.old_revision);
        let path = self.dir.join(name);
        let kept = file.persist(&path);
        kept.map_err(|error| self.unwritable(&error.error))?;
        Ok(path)
    }
}

fn scope(promoted_at: &Checkpoint) -> Result<Scope, Fatal> {
    if !promoted_at.scope.rewrite.is_empty() {
        let message =
            "failback is not possible, because the stream renamed keys (--rewrite-prefix)";
        return Err(Fatal::new(Cause::ForeignCheckpoint, message));
    }
    if promoted_at.scope.mode.is_shared() {
        let message = "failback is not possible for a shared stream (--shared), because it would \
                       also replicate the keys of other clients; hint: start a new stream into an \
                       empty cluster";
        return Err(Fatal::new(Cause::ForeignCheckpoint, message));
    }
    promoted_at.checked_scope()
}

/// Builds the ledger state and the checkpoint for the old primary. Its revisions are trusted only
/// if it is unchanged and the new primary is aligned with it; otherwise values are compared by
/// digest.
fn standby_state(
    old: PrimaryState,
    found: &OldPrimary,
    promoted_at: &Checkpoint,
    scope: &Scope,
    is_unchanged: bool,
) -> OldPrimaryState {
    let leases = old.leases().flat_map(|(_, lease)| Lease::keys(lease));
    let leased = leases.filter(|key| scope.contains(key));
    let leased = leased.map(Bytes::copy_from_slice).collect();
    let aligned = promoted_at.is_aligned() && found.old_revision <= found.new_revision;
    let (state, basis) = if is_unchanged && aligned {
        (old, Basis::Revisions)
    } else {
        (without_revisions(&old), Basis::Ledger)
    };
    let beginning = Checkpoint::initial(
        found.new,
        *state.digest_key().random(),
        scope.prefixes().clone(),
    );
    let checkpoint = Checkpoint {
        // The position in the new primary's log is unknown, so use the first index.
        index: RaftIndex(1),
        revision: if aligned {
            Revision(found.old_revision)
        } else {
            beginning.revision
        },
        phase: Phase::Installing {
            index: RaftIndex(0),
            term: Term(0),
            basis,
        },
        numbering: Numbering::new(aligned),
        ..beginning
    };
    OldPrimaryState {
        state,
        leased,
        checkpoint,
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
