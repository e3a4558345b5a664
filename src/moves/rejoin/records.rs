//! Connects to both clusters for `rejoin`, and checks by their records that the old primary may
//! become the standby of the new one. Neither cluster is changed.

use etcd_client::AlarmType;
use etcd_syncer_base::etcd::ids::{ClusterId, MemberId, RaftIndex};
use etcd_syncer_base::exit::{Cause, Fatal, fatal};
use etcd_syncer_model::ledger::checkpoint::{Checkpoint, Phase, StreamRecord};
use etcd_syncer_model::pipeline::freeze;
use etcd_syncer_model::pipeline::scope::Scope;
use etcd_syncer_net::client::{Cluster, Role};
use etcd_syncer_replica::FIRST_GAP_MAX;
use etcd_syncer_replica::standby::{EtcdStandby, Space};
use etcd_syncer_roles::{Contents, End, SiteState, Survey};

use super::options::RejoinOptions;
use super::replaced_streams;
use super::space::require_space_again;
use crate::steps::borrowed_login::OLD_PRIMARY;

pub(super) struct ClusterPair {
    pub(super) old: Cluster,
    pub(super) old_keys: EtcdStandby,
    pub(super) old_id: ClusterId,
    /// The old primary's members that were full, and have space again.
    pub(super) full_members: Vec<MemberId>,
    pub(super) new: Cluster,
    pub(super) new_keys: EtcdStandby,
    pub(super) new_id: ClusterId,
}

/// The stream's records in both clusters.
pub(super) struct Records {
    /// The old primary's last replicated state, from the new primary's promotion.
    pub(super) promoted_at: Checkpoint,
    pub(super) scope: Scope,
    /// The old primary's checkpoint, if an earlier command has begun to make it a standby.
    pub(super) existing: Option<Checkpoint>,
    /// The streams that have written into the old primary, and whose records there are deleted.
    pub(super) replaced_streams: Vec<String>,
    /// The source of this survey is the new primary, and its target the old one.
    pub(super) survey: Survey,
}

/// How far earlier commands have brought the old primary.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stage {
    Replaced,
    /// It has a checkpoint, but no valid ledger.
    Claimed,
    Installing,
    Standby,
}

impl Records {
    pub(super) fn stage(&self) -> Stage {
        match &self.existing {
            None => Stage::Replaced,
            Some(checkpoint) if checkpoint.phase == Phase::Streaming => Stage::Standby,
            Some(checkpoint) if checkpoint.is_by_content() => Stage::Claimed,
            Some(_) => Stage::Installing,
        }
    }

    pub(super) fn was_old_primary_emptied(&self) -> bool {
        self.survey.contents(End::Target) == Some(Contents::Empty)
            && self.promoted_at.revision.0 != 1
    }

    /// True if the old primary was replaced in a move, and has kept its revision since.
    pub(super) fn proves_history_intact(&self, old_revision: i64) -> bool {
        self.survey.contents(End::Target) != Some(Contents::Empty)
            && self.promoted_at.index > RaftIndex(0)
            && old_revision >= self.promoted_at.revision.0
    }

    /// True if the old primary can get the new primary's revisions. It must write each revision in
    /// between, and a restore skips a billion of them.
    pub(super) fn can_align(&self, old_revision: i64, new_revision: i64) -> bool {
        let is_empty = self.survey.contents(End::Target) == Some(Contents::Empty);
        (self.promoted_at.is_aligned() || is_empty)
            && (0..=FIRST_GAP_MAX).contains(&(new_revision - old_revision))
    }

    /// True if even the old primary's leases without keys belong to the stream's clients. Otherwise
    /// they may be those of other tenants, or the instances' lock and signals in a standby.
    pub(super) fn owns_every_lease(&self) -> bool {
        let old = self.survey.state(End::Target);
        self.scope.is_whole() && old.is_some_and(SiteState::is_candidate)
    }

    /// True if the command writes a new ledger to the old primary.
    pub(super) fn needs_ledger(&self) -> bool {
        matches!(self.stage(), Stage::Replaced | Stage::Claimed)
    }

    /// Fails if another process has acted on the stream between these records and `later` ones.
    pub(super) fn require_same(&self, later: &Self) -> Result<(), Fatal> {
        let is_same = self.promoted_at.writer == later.promoted_at.writer
            && self.stage() == later.stage()
            && self.replaced_streams == later.replaced_streams
            && (!self.needs_ledger() || self.existing == later.existing);
        if is_same {
            Ok(())
        } else {
            Err(fatal![
                Cause::ConcurrentMove,
                "another command or instance has changed the stream since the clusters were \
                       compared"
            ])
        }
    }
}

impl RejoinOptions {
    pub(super) async fn read_records(
        &self,
        survey: Survey,
        both: &mut ClusterPair,
    ) -> Result<Records, Fatal> {
        let promoted_at = self.last_common_state(&survey, both).await?;
        let states = survey.state(End::Target).zip(survey.state(End::Source));
        let is_own = states.is_some_and(|(old, new)| old.follows(new));
        let existing = self.existing_checkpoint(both).await?.filter(|_| is_own);
        let scope = scope(&promoted_at)?;
        let replaced_streams = match existing {
            Some(_) => Vec::new(),
            None => {
                replaced_streams::find(&self.stream, &scope, &mut both.old_keys, both.old_id)
                    .await?
            }
        };
        Ok(Records { replaced_streams, survey, promoted_at, scope, existing })
    }

    pub(super) async fn connect_both(&self) -> Result<ClusterPair, Fatal> {
        const NEW: &str = "cluster at --primary-endpoints";
        let new_login = match self.as_standby(&self.primary).connect_standby().await {
            Ok(found) => found,
            Err(error) => {
                // Connecting again yields an error that specifies which cluster refuses the
                // login.
                self.primary.connect(Role::PRIMARY.with_name(NEW)).await?;
                return Err(error.into());
            }
        };
        let new_id = new_login.cluster;
        let new = new_login.config.connect(Role::PRIMARY.with_name(NEW)).await?;
        let old_login = self.old_primary().connect_standby().await?;
        let old_id = old_login.cluster;
        let old = old_login.config.connect(OLD_PRIMARY).await?;
        if old_id == new_id {
            return Err(fatal![
                Cause::SameCluster,
                "--standby-endpoints and --primary-endpoints are both cluster {old_id}",
                hint = "separate clusters from one template share their id, and need different \
                        values of --initial-cluster-token"
            ]);
        }
        let full_members = clearable_alarms(&old).await?;
        Ok(ClusterPair {
            full_members,
            old,
            old_keys: old_login.standby,
            old_id,
            new,
            new_keys: new_login.standby,
            new_id,
        })
    }

    /// A site rejoins with whatever it has. The position is 0 if the primary has no record.
    async fn last_common_state(
        &self,
        survey: &Survey,
        both: &mut ClusterPair,
    ) -> Result<Checkpoint, Fatal> {
        survey.permit_rejoin()?;
        let own = self
            .as_standby(&self.primary)
            .promotion(&mut both.new_keys)
            .await?
            .filter(|_| survey.contents(End::Source) == Some(Contents::Promoted));
        let mut last = own.map(|promotion| promotion.checkpoint).unwrap_or_else(|| {
            Checkpoint::initial(
                both.old_id,
                std::array::from_fn(|_| fastrand::u8(..)),
                self.scope.clone(),
            )
        });
        if last.index == RaftIndex(0) {
            last.scope = self.scope.clone();
        }
        Ok(last)
    }

    pub(super) async fn existing_checkpoint(
        &self,
        both: &mut ClusterPair,
    ) -> Result<Option<Checkpoint>, Fatal> {
        let record = self.as_standby(&self.standby).record(&mut both.old_keys).await?;
        let Some(StreamRecord::Following(checkpoint)) = record else {
            return Ok(None);
        };
        let is_usable = checkpoint.primary == both.new_id && !checkpoint.is_marked_diverged();
        Ok(is_usable.then_some(checkpoint))
    }
}

/// A flat stream that was converted to sites may have had a scope that sites cannot have.
fn scope(promoted_at: &Checkpoint) -> Result<Scope, Fatal> {
    let prefixes = &promoted_at.scope;
    if !prefixes.include.is_empty() || !prefixes.rewrite.is_empty() || prefixes.mode.is_shared() {
        return Err(fatal![
            Cause::ForeignCheckpoint,
            "a rejoin is not possible, because the promoted stream had {prefixes}",
            hint = "start a new stream in the opposite direction (see multiple-streams.md)"
        ]);
    }
    promoted_at.checked_scope()
}

/// The members whose own NOSPACE alarms the rejoin clears: `etcdctl` would also end the freeze.
/// Fails for any other alarm that is no freeze.
async fn clearable_alarms(old: &Cluster) -> Result<Vec<MemberId>, Fatal> {
    let mut alarms = old.alarms().await?;
    alarms.retain(|(member, _)| !freeze::is_member(*member));
    if let Some((member, alarm)) = alarms.iter().find(|(_, alarm)| *alarm != AlarmType::Nospace) {
        return Err(fatal![
            Cause::Failed,
            "the old primary has an alarm ({alarm:?} on member {member})",
            hint = "replace that member, then clear the alarm"
        ]);
    }
    if !alarms.is_empty() {
        let status = old.status().await?;
        if let Some(space) = Space::of(old, &status).await {
            require_space_again(space, status.database_bytes)?;
        }
    }
    Ok(alarms.into_iter().map(|(member, _)| member).collect())
}
