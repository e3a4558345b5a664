//! `Clusters`, the input of `promote`, `switch` and `drill`: the primary, the standby and the
//! options, with helpers to log in, read the stream's record and take over the stream.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use etcd_client::AlarmType;
use futures_util::future;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use super::group::Group;
use crate::archive::Clock;
use crate::client::{Cluster, Role};
use crate::command::freeze_alarms::{frozen_by, half_frozen_by};
use crate::command::primary_status::sort_endpoints;
use crate::command::sites::Surveyor;
use crate::command::wait_for_stream;
use crate::config::{ArchiveUrl, ClusterConfig, Hook};
use crate::etcd::auth_session::AuthSession;
use crate::etcd::command_hints::Connections;
use crate::etcd::ids::{ClusterId, MemberId};
use crate::etcd::pager::Landmarks;
use crate::exit::{Cause, Fatal};
use crate::ledger::checkpoint::{Checkpoint, Promotion, StreamRecord};
use crate::pipeline::freeze;
use crate::pipeline::freeze::GuardPolicy;
use crate::pipeline::resolve::Rules;
use crate::replica::{
    self, Claimable, LedgerCache, ReplicaStatus, RevisionScan, promoted_user,
    unreadable_checkpoint_hint,
};
use crate::standby::{EtcdStandby, Failure, Guard};
use crate::text::{Command, Message, Side, message};

#[derive(Clone, Debug)]
pub struct Clusters {
    pub standby: ClusterConfig,
    pub stream: String,
    /// `None` without `--primary-endpoints`. In a failover, its members may be unreachable.
    pub primary: Option<ClusterConfig>,
    pub recovery: RecoveryOptions,
    /// Continue even if the primary accepts writes.
    pub force: bool,
    pub handover: Handover,
    pub margins: Margins,
    /// Dates the choice of a new primary.
    pub clock: Clock,
    pub surroundings: Surroundings,
    /// The streams that are promoted together.
    pub group: Arc<Group>,
}

/// What a promotion must spare in a standby that others use.
#[derive(Clone, Copy, Debug, Default)]
pub struct Surroundings {
    /// Streams outside the command still replicate, and may need its login.
    pub has_other_streams: bool,
    /// A stream of the command has `--compaction=none`.
    pub keeps_history: bool,
}

/// The actions that accompany the opening of the standby.
#[derive(Clone, Debug, Default)]
pub struct Handover {
    pub on_open: Option<Hook>,
    /// Freeze the primary if it accepts writes, now or later.
    pub fences_primary: bool,
}

impl Handover {
    pub(crate) fn guard_policy(&self) -> GuardPolicy {
        if self.fences_primary {
            GuardPolicy::Freeze
        } else {
            GuardPolicy::Alert
        }
    }
}

/// How far a promotion raises the standby beyond the primary's last known position. Each unit costs
/// one transaction, so tests use smaller margins.
#[derive(Clone, Copy, Debug)]
pub struct Margins {
    /// Entries that the primary may have beyond the last known index, or may add before the freeze.
    pub entries: u32,
    /// Revisions that clients of a lost primary may have seen beyond the last known revision.
    pub unseen_revisions: u32,
    /// Revisions that clients may write between the preparation of a switchover and its freeze.
    pub later_revisions: u32,
}

impl Default for Margins {
    /// A release build ignores the variable.
    fn default() -> Self {
        let variable = std::env::var("ETCD_SYNCER_TEST_MARGIN").ok();
        let replacement = variable.filter(|_| cfg!(debug_assertions));
        let margin = replacement.and_then(|text| text.parse().ok());
        Self {
            entries: margin.unwrap_or(5_000),
            unseen_revisions: margin.unwrap_or(5_000),
            later_revisions: 20_000,
        }
    }
}

/// How a failover recovers unreplicated entries from a lost primary.
#[derive(Clone, Debug, Default)]
pub struct RecoveryOptions {
    /// Data directories of stopped members.
    pub data_dirs: Vec<PathBuf>,
    /// Promote without the entries that only reachable members, or the archive, have.
    pub accepts_loss: bool,
    pub archive: Option<ArchiveUrl>,
}

pub(crate) struct EarlierFreezes {
    /// The member ids that have both alarms.
    pub(crate) whole: Vec<MemberId>,
    /// The member ids with only the second alarm, which arrived after their command's rollback.
    pub(crate) late: Vec<MemberId>,
    /// Also true if a command was interrupted between its two alarms. Clients may be waiting then.
    pub(crate) has_any: bool,
}

/// What a connection does if the standby rejects its password.
#[derive(Clone, Copy, PartialEq, Eq)]
enum OnRejection {
    Fail,
    UseCertificate,
}

/// No stream has this name.
const ALL_STREAMS: &str = "\0all";

/// The timeout for the first writes to the standby when a command takes over the stream.
const TAKEOVER_TIMEOUT: Duration = Duration::from_secs(120);

impl Clusters {
    /// For operations that involve only the standby.
    #[must_use]
    pub fn of_standby(standby: ClusterConfig, stream: String) -> Self {
        Self {
            standby,
            stream,
            primary: None,
            recovery: RecoveryOptions::default(),
            force: false,
            handover: Handover::default(),
            margins: Margins::default(),
            clock: Clock::system(),
            surroundings: Surroundings::default(),
            group: Group::of(Vec::new(), Vec::new()),
        }
    }

    #[must_use]
    pub fn surveyor(&self) -> Surveyor {
        Surveyor::new(self.primary.as_ref(), &self.standby, &self.stream)
    }

    /// Moves unresponsive endpoints to the end of each list. A member that hangs would otherwise
    /// cost a timeout at each step, even while the primary is frozen.
    pub async fn order_endpoints(&mut self) {
        let standby = sort_endpoints(&mut self.standby);
        match &mut self.primary {
            Some(primary) => drop(future::join(standby, sort_endpoints(primary)).await),
            None => standby.await,
        }
    }

    pub(crate) async fn standby(&self) -> Result<(EtcdStandby, ClusterId), Failure> {
        let (_, standby, cluster) = self.connect_standby().await?;
        Ok((standby, cluster))
    }

    /// Connects to the standby as the stream's user, or else as the user that replaces it in a
    /// promotion: an unfinished promotion may already have removed the stream's user.
    ///
    /// The client certificate's user is the last resort. It may be able to read and write, but the
    /// steps that manage users need a password that the standby accepts.
    pub async fn connect_standby(
        &self,
    ) -> Result<(ClusterConfig, EtcdStandby, ClusterId), Failure> {
        let user = &self.standby.user;
        let base = &self.standby.session;
        let log_in = |name: &str| {
            let session = self.group.session(base, name);
            Box::pin(self.connect_standby_as(session, OnRejection::Fail))
        };
        let as_own = match log_in(user).await {
            Ok(connected) => return Ok(connected),
            Err(failure) => failure,
        };
        let as_promoted = match log_in(&promoted_user(user)).await {
            Ok(connected) => return Ok(connected),
            Err(failure) => failure,
        };
        if as_own.is_retryable() {
            return Err(as_own);
        }
        if as_promoted.is_retryable() {
            return Err(as_promoted);
        }
        // A new session, because the shared one may still have the token of a removed user.
        let session = base.as_user(user);
        if !session.has_unused_password() {
            return Err(as_own);
        }
        self.connect_standby_as(session, OnRejection::UseCertificate)
            .await
    }

    async fn connect_standby_as(
        &self,
        session: AuthSession,
        on_rejection: OnRejection,
    ) -> Result<(ClusterConfig, EtcdStandby, ClusterId), Failure> {
        let client = ClusterConfig {
            session,
            ..self.standby.clone()
        };
        let standby = client.open();
        match standby.cluster().require_password_login().await {
            Err(Failure::Refused(_)) if on_rejection == OnRejection::UseCertificate => {}
            login => login?,
        }
        let header = standby.cluster().find_reachable_endpoint().await?;
        Ok((
            client.starting_at(standby.endpoint()),
            standby,
            header.cluster,
        ))
    }

    /// The stream's user, if it logs in with a password that a replacement user can share. With
    /// certificate login, the common name fixes the user's name, so the user cannot be replaced.
    pub(crate) fn user(&self) -> Option<&str> {
        let has_password = self.standby.session.credentials().is_some();
        has_password.then_some(self.standby.user.as_str())
    }

    pub(crate) fn no_stream_error(&self, cluster: ClusterId) -> Fatal {
        let message = message![
            format!("cluster {cluster} has no stream {:?}", self.stream),
            hint = "pass the stream's name with --stream, and the standby's client URLs with \
                    --standby-endpoints"
        ];
        Fatal::new(Cause::Failed, message).with_id("no-such-stream")
    }

    /// Reads the checkpoint and the mod revision of its key.
    pub(crate) async fn checkpoint(
        &self,
        standby: &mut EtcdStandby,
    ) -> Result<(Checkpoint, i64), Fatal> {
        wait_for_stream::checkpoint(standby, &self.stream).await
    }

    /// The stream's ledger, as this command last read it.
    pub(crate) fn ledger(&self) -> LedgerCache {
        self.group.caches(&self.stream).0
    }

    pub(crate) fn revision_scan(&self) -> RevisionScan {
        self.group.caches(&self.stream).1
    }

    /// The landmarks of the primary's keys. A promoted stream has none, but then its primary serves
    /// no writes that a large request could delay.
    pub(crate) async fn landmarks(&self, standby: &mut EtcdStandby) -> Landmarks {
        let ledger = self.ledger();
        let recorded = ledger.read(standby, &self.stream).await;
        recorded
            .map(|it| it.landmarks.clone())
            .unwrap_or_else(|error| {
                tracing::debug!(%error, "reading keys without the ledger's landmarks");
                Landmarks::unavailable()
            })
    }

    /// Takes over the stream from its current writer.
    pub(crate) async fn take_over_stream(
        &self,
        standby: EtcdStandby,
        status: ReplicaStatus,
    ) -> Result<replica::Replica<EtcdStandby>, Fatal> {
        self.claim(standby, status, |claimable| claimable).await
    }

    /// Like `take_over_stream`, for a stream whose instance has stopped writing. The next revision
    /// of an aligned standby is then still the primary's.
    pub(crate) async fn continue_stream(
        &self,
    ) -> Result<Box<replica::Replica<EtcdStandby>>, Fatal> {
        let (standby, _) = self.standby().await?;
        let claiming = self.claim(
            standby,
            ReplicaStatus::default(),
            Claimable::deferring_fence,
        );
        claiming.await.map(Box::new)
    }

    async fn claim(
        &self,
        mut standby: EtcdStandby,
        status: ReplicaStatus,
        configure: fn(Claimable<EtcdStandby>) -> Claimable<EtcdStandby>,
    ) -> Result<replica::Replica<EtcdStandby>, Fatal> {
        let (checkpoint, _) = self.checkpoint(&mut standby).await?;
        let options = wait_for_stream::options(&self.standby, &self.stream, &checkpoint)?;
        let stop = CancellationToken::new();
        let primary = (checkpoint.primary, Rules::newest());
        let cache = self.ledger();
        let searching = Claimable::inspect_cached(standby, options, primary, &cache, &stop, |_| {});
        let stopped = || Fatal::new(Cause::Failed, "stopped");
        let found = configure(searching.await?.ok_or_else(stopped)?);
        let taking = timeout(
            TAKEOVER_TIMEOUT,
            Box::pin(found.take(status.clone(), &stop)),
        );
        let why = || status.write_error.borrow().clone().unwrap_or_default();
        let replica = taking.await.map_err(|_| {
            let message = message![
                "cannot write to the standby within {TAKEOVER_TIMEOUT:?}: ",
                why()
            ];
            Fatal::new(Cause::StandbyRefuses, message)
        })?;
        replica?.ok_or_else(stopped)
    }

    pub(crate) async fn connect_primary(&self) -> Result<Cluster, Fatal> {
        let Some(primary) = &self.primary else {
            let message = message![
                "--primary-endpoints is missing",
                hint = "pass the primary's client URLs, which are needed to freeze or unfreeze it"
            ];
            return Err(Fatal::new(Cause::Usage, message));
        };
        primary.connect(Role::PRIMARY).await
    }

    /// The name under which the primary is frozen and unfrozen. A freeze for all streams belongs to
    /// none of them, so that a command for one stream cannot end it.
    pub(crate) fn freeze_owner(&self) -> &str {
        match self.group.is_all_streams() {
            true => ALL_STREAMS,
            false => &self.stream,
        }
    }

    /// The member id for this command's freeze.
    pub(crate) fn own_freeze(&self, standby: ClusterId) -> MemberId {
        freeze::member(standby, self.freeze_owner(), self.group.nonce)
    }

    /// True if the command may rely on this freeze.
    pub(crate) fn owns_freeze(&self, member: MemberId, standby: ClusterId) -> bool {
        let promoted = self.group.promoted.iter().map(String::as_str);
        let mut owners = promoted.chain([self.freeze_owner()]);
        owners.any(|owner| freeze::is_for(member, standby, owner))
    }

    /// The options of every stream of the command, with this stream's primary.
    pub(crate) fn members(&self) -> Vec<Self> {
        if !self.group.is_all_streams() {
            return vec![self.clone()];
        }
        let members = self.group.names().iter().map(|stream| Self {
            stream: stream.clone(),
            ..self.clone()
        });
        members.collect()
    }

    /// The promotion records of all streams of the command.
    pub(crate) async fn promotions(&self) -> Result<Vec<Promotion>, Fatal> {
        let ((mut standby, _), mut records) = (self.standby().await?, Vec::new());
        for member in self.members() {
            records.extend(member.promotion(&mut standby).await?.map(|it| it.0));
        }
        Ok(records)
    }

    /// The freezes of the primary for this standby.
    ///
    /// # Errors
    /// If the primary is frozen for another standby.
    pub(crate) async fn frozen_for(
        &self,
        primary: &Cluster,
        standby: ClusterId,
    ) -> Result<EarlierFreezes, Fatal> {
        let alarms = primary.alarms().await?;
        let is_ours = |member: &MemberId| self.owns_freeze(*member, standby);
        let whole = frozen_by(&alarms);
        if !whole.iter().all(is_ours) {
            return Err(Self::frozen_for_another());
        }
        let is_begun = !alarms.is_empty() && alarms.iter().all(|(member, _)| is_ours(member));
        let mut late = half_frozen_by(&alarms);
        late.retain(|member| is_ours(member) && !alarms.contains(&(*member, AlarmType::Nospace)));
        Ok(EarlierFreezes {
            has_any: is_begun || !whole.is_empty(),
            whole,
            late,
        })
    }

    /// The error for a primary that is frozen for another standby. Continuing could let clients
    /// write to two clusters.
    pub(crate) fn frozen_for_another() -> Fatal {
        let message = message![
            "the primary is frozen for another standby or stream, which clients may already be \
             using",
            hint = "continue with the --standby-endpoints and the --stream or --all-streams of \
                    that switchover",
            hint = "ONLY IF NO STANDBY WAS EVER OPEN for writes, ",
            disarm_hint()
        ];
        Fatal::new(Cause::Failed, message)
    }

    /// The connection options for the commands that messages suggest.
    #[must_use]
    pub fn connections(&self) -> Connections {
        self.standby
            .connections(self.primary.as_ref(), &self.stream)
    }

    pub(crate) async fn record(
        &self,
        standby: &mut EtcdStandby,
    ) -> Result<Option<(StreamRecord, Guard)>, Fatal> {
        match replica::read_record(standby, &self.stream).await? {
            None => Ok(None),
            Some((Ok(record), guard)) => {
                if let StreamRecord::Following(checkpoint) = &record
                    && let Some(primary) = checkpoint.scope.mode.traits().foreign_primary
                {
                    let message = message![
                        format!(
                            "stream {:?} replicates {}, which has no leases, users or revisions to \
                             move, and clients already use this cluster",
                            self.stream, primary.name
                        ),
                        hint = "stop etcd-syncer when the migration is complete"
                    ];
                    return Err(Fatal::new(Cause::Usage, message));
                }
                Ok(Some((record, guard)))
            }
            Some((Err(why), _)) => {
                let message = format!("{why}; {}", unreadable_checkpoint_hint(&self.stream));
                Err(Fatal::new(Cause::ForeignCheckpoint, message))
            }
        }
    }

    pub(crate) async fn promotion(
        &self,
        standby: &mut EtcdStandby,
    ) -> Result<Option<(Promotion, Guard)>, Fatal> {
        let record = self.record(standby).await?;
        Ok(record.and_then(|(record, guard)| Some((record.promotion()?, guard))))
    }
}

/// Tells the operator how to unfreeze the primary without involving any standby.
pub(crate) fn disarm_hint() -> Message {
    let disarm = Command::etcdctl(Side::Primary, "alarm disarm");
    message!["unfreeze the primary with ", disarm]
}

/// The command that installs the snapshot that an interrupted instance has left.
#[must_use]
pub fn replay_unfinished(primary: ClusterId) -> Command {
    Command::syncer("replay --snapshot unfinished.db --primary-cluster-id").arg(primary)
}
