//! `Clusters`, the input of `promote`, `switch` and `drill`: the primary, the standby and the
//! options, with helpers to log in, read the stream's record and take over the stream.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use etcd_syncer_base::command_hints::Connections;
use etcd_syncer_base::etcd::ids::ClusterId;
use etcd_syncer_base::etcd::pager::Landmarks;
use etcd_syncer_base::exit::{Cause, Fatal, fatal};
use etcd_syncer_base::text::Command;
use etcd_syncer_base::time::Clock;
use etcd_syncer_command::old_primary::primary_status::sort_endpoints;
use etcd_syncer_command::sites::Surveyor;
use etcd_syncer_command::stream::standby_login::StandbyConnection;
use etcd_syncer_command::stream::wait_for_stream;
use etcd_syncer_config::ClusterConfig;
use etcd_syncer_model::ledger::checkpoint::{Checkpoint, Promotion, StreamRecord};
use etcd_syncer_model::pipeline::resolve::Rules;
use etcd_syncer_net::client::{Cluster, MemberClients, Role};
use etcd_syncer_replica::standby::{EtcdStandby, Failure};
use etcd_syncer_replica::{
    Claimable, ClaimedPrimary, LockedState, ReplicaStatus, RevisionScan, StoredRecord,
    unreadable_checkpoint_hint,
};
use futures_util::future;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use super::group::Group;
use super::options::{Handover, RecoveryOptions, Sharing};
use super::revision_margins::Margins;

#[derive(Clone, Debug)]
pub struct Clusters {
    pub standby: ClusterConfig,
    /// The endpoints that served no read when the command began.
    pub failing_standby_endpoints: Vec<String>,
    pub stream: String,
    /// `None` without `--primary-endpoints`. In a failover, its members may be unreachable.
    pub primary: Option<ClusterConfig>,
    pub recovery: RecoveryOptions,
    /// etcd-syncer's own data directory, which has the archive's spool.
    pub instance_data_dir: Option<PathBuf>,
    /// Continue even if the primary accepts writes.
    pub force: bool,
    pub handover: Handover,
    pub margins: Margins,
    /// Dates the choice of a new primary.
    pub clock: Clock,
    pub sharing: Sharing,
    /// The streams that are promoted together.
    pub group: Arc<Group>,
}

/// The timeout for the first writes to the standby when a command takes over the stream.
const TAKEOVER_TIMEOUT: Duration = Duration::from_secs(120);

impl Clusters {
    /// The input of operations that involve only the standby.
    pub fn of_standby(standby: ClusterConfig, stream: String) -> Self {
        Self {
            standby,
            failing_standby_endpoints: Vec::new(),
            stream,
            primary: None,
            recovery: RecoveryOptions::default(),
            instance_data_dir: None,
            force: false,
            handover: Handover::default(),
            margins: Margins::default(),
            clock: Clock::system(),
            sharing: Sharing::default(),
            group: Group::of(Vec::new(), Vec::new()),
        }
    }

    pub fn surveyor(&self) -> Surveyor {
        Surveyor::new(self.primary.as_ref(), &self.standby, &self.stream)
    }

    /// Moves unresponsive endpoints to the end of each list. A member that hangs would otherwise
    /// cost a timeout at each step, even while the primary is frozen.
    pub async fn order_endpoints(&mut self) {
        let standby = sort_endpoints(&mut self.standby);
        self.failing_standby_endpoints = match &mut self.primary {
            Some(primary) => future::join(standby, sort_endpoints(primary)).await.0,
            None => standby.await,
        };
    }

    /// One client for each endpoint of the standby that served a read when the command began.
    pub(crate) fn serving_standby_members(&self) -> MemberClients {
        let mut serving = self.standby.endpoints.clone();
        serving.retain(|endpoint| !self.failing_standby_endpoints.contains(endpoint));
        MemberClients::new(serving, &self.standby.session)
    }

    /// Like `connect_standby`, for a caller that needs only the client.
    pub(crate) async fn standby(&self) -> Result<EtcdStandby, Failure> {
        Ok(self.connect_standby().await?.standby)
    }

    /// Connects to the standby with the logins that all steps and streams of the command share.
    pub async fn connect_standby(&self) -> Result<StandbyConnection, Failure> {
        self.group.logins.connect(&self.standby).await
    }

    /// The stream's user, if it logs in with a password that a replacement user can share. With
    /// certificate login, the common name fixes the user's name, so the user cannot be replaced.
    pub(crate) fn user(&self) -> Option<&str> {
        let has_password = self.standby.session.credentials().is_some();
        has_password.then_some(self.standby.user.as_str())
    }

    /// Like `user`, unless other streams may still need that user after the promotion.
    pub(crate) fn exclusive_user(&self, checkpoint: &Checkpoint) -> Option<&str> {
        let is_needed = checkpoint.scope.mode.is_shared() || self.sharing.has_other_streams;
        self.user().filter(|_| !is_needed)
    }

    /// True if the primary may keep serving the keys that a stream with `checkpoint` does not have.
    pub(crate) fn may_leave_other_keys(&self, checkpoint: &Checkpoint) -> bool {
        !checkpoint.scope.has_all_keys()
            && !self.handover.fencing.applies_to(&checkpoint.scope)
            && !self.standby.topology().is_pair()
    }

    pub(crate) fn no_stream_error(&self, cluster: ClusterId) -> Fatal {
        let error = fatal![
            Cause::Failed,
            format!("cluster {cluster} has no stream {:?}", self.stream),
            hint = "pass the stream's name with --stream, and the standby's client URLs with \
                    --standby-endpoints"
        ]
        .with_id("no-such-stream");
        wait_for_stream::with_direction_hint(error, &self.standby)
    }

    pub(crate) async fn checkpoint(&self, standby: &mut EtcdStandby) -> Result<Checkpoint, Fatal> {
        wait_for_stream::checkpoint(standby, &self.stream).await
    }

    /// The state in the stream's ledger. Other calls wait until the result is dropped.
    pub(crate) async fn recorded(&self, standby: &mut EtcdStandby) -> Result<LockedState, Fatal> {
        self.group.caches(&self.stream).ledger.read(standby, &self.stream).await
    }

    pub(crate) fn revision_scan(&self) -> RevisionScan {
        self.group.caches(&self.stream).revision_scan
    }

    /// The landmarks of the primary's keys. A promoted stream has none, but then its primary serves
    /// no writes that a large request could delay.
    pub(crate) async fn landmarks(&self, standby: &mut EtcdStandby) -> Landmarks {
        let recorded = self.recorded(standby).await;
        recorded.map(|recorded| recorded.landmarks.clone()).unwrap_or_else(|error| {
            tracing::debug!(%error, "reading keys without the ledger's landmarks");
            Landmarks::unavailable()
        })
    }

    /// Takes over the stream from its current writer.
    pub(crate) async fn take_over_stream(
        &self,
        standby: EtcdStandby,
        status: ReplicaStatus,
    ) -> Result<etcd_syncer_replica::Replica<EtcdStandby>, Fatal> {
        self.claim(standby, status, |claimable| claimable).await
    }

    /// Like `take_over_stream`, for a stream whose instance has stopped writing. The next revision
    /// of an aligned standby is then still the primary's.
    pub(crate) async fn continue_stream(
        &self,
    ) -> Result<Box<etcd_syncer_replica::Replica<EtcdStandby>>, Fatal> {
        let standby = self.standby().await?;
        self.claim(standby, ReplicaStatus::default(), Claimable::deferring_fence)
            .await
            .map(Box::new)
    }

    async fn claim(
        &self,
        mut standby: EtcdStandby,
        status: ReplicaStatus,
        configure: fn(Claimable<EtcdStandby>) -> Claimable<EtcdStandby>,
    ) -> Result<etcd_syncer_replica::Replica<EtcdStandby>, Fatal> {
        let checkpoint = self.checkpoint(&mut standby).await?;
        let options = wait_for_stream::options(&self.standby, &self.stream, &checkpoint)?;
        let stop = CancellationToken::new();
        let primary = ClaimedPrimary { cluster: checkpoint.primary, rules: Rules::newest() };
        let cache = self.group.caches(&self.stream).ledger;
        let searching = Claimable::inspect_cached(standby, options, primary, &cache, &stop, |_| {});
        let stopped = || fatal![Cause::Failed, "stopped"];
        let found = configure(searching.await?.ok_or_else(stopped)?);
        let taking = timeout(TAKEOVER_TIMEOUT, found.take(status.clone(), &stop));
        let replica = taking.await.map_err(|_| {
            let failure = status.write_error.borrow().clone();
            fatal![
                Cause::StandbyRefuses,
                "cannot write to the standby within {TAKEOVER_TIMEOUT:?}: ",
                failure.map(|failure| failure.message).unwrap_or_default()
            ]
        })?;
        replica?.ok_or_else(stopped)
    }

    pub(crate) async fn connect_primary(&self) -> Result<Cluster, Fatal> {
        let Some(primary) = &self.primary else {
            return Err(fatal![
                Cause::Usage,
                "--primary-endpoints is missing",
                hint = "pass the primary's client URLs, which are needed to freeze or unfreeze it"
            ]);
        };
        primary.connect(Role::PRIMARY).await
    }

    /// The options of every stream of the command, with this stream's primary.
    pub(crate) fn members(&self) -> Vec<Self> {
        if !self.group.is_all_streams() {
            return vec![self.clone()];
        }
        let members =
            self.group.names().iter().map(|stream| Self { stream: stream.clone(), ..self.clone() });
        members.collect()
    }

    /// The promotion records of all streams of the command.
    pub(crate) async fn promotions(&self) -> Result<Vec<Promotion>, Fatal> {
        let mut standby = self.standby().await?;
        let mut records = Vec::new();
        for member in self.members() {
            records.extend(member.promotion(&mut standby).await?);
        }
        Ok(records)
    }

    /// The connection options for the commands that messages suggest.
    pub fn connections(&self) -> Connections {
        self.standby.connections(self.primary.as_ref(), &self.stream)
    }

    /// Reads the stream's record, with the guard for replacing it. Fails if the record is
    /// unreadable, or belongs to a stream that cannot be promoted.
    pub(crate) async fn stored_record(
        &self,
        standby: &mut EtcdStandby,
    ) -> Result<Option<StoredRecord>, Fatal> {
        let Some(stored) = etcd_syncer_replica::read_record(standby, &self.stream).await? else {
            return Ok(None);
        };
        let stored = stored.decoded().map_err(|why| {
            Fatal::new(Cause::ForeignCheckpoint, why.to_string())
                .with_hint(unreadable_checkpoint_hint(&self.stream))
        })?;
        if let StreamRecord::Following(checkpoint) = &stored.record
            && let Some(primary) = checkpoint.scope.mode.traits().foreign_primary
        {
            return Err(fatal![
                Cause::Usage,
                format!(
                    "stream {:?} replicates {}, which has no leases, users or revisions to move, \
                     and clients already use this cluster",
                    self.stream, primary.name
                ),
                hint = "stop etcd-syncer when the migration is complete"
            ]);
        }
        Ok(Some(stored))
    }

    /// Like `stored_record`, for a caller that does not write the record.
    pub(crate) async fn record(
        &self,
        standby: &mut EtcdStandby,
    ) -> Result<Option<StreamRecord>, Fatal> {
        Ok(self.stored_record(standby).await?.map(|stored| stored.record))
    }

    pub(crate) async fn promotion(
        &self,
        standby: &mut EtcdStandby,
    ) -> Result<Option<Promotion>, Fatal> {
        Ok(self.record(standby).await?.and_then(StreamRecord::promotion))
    }
}

/// The command that installs the snapshot that an interrupted instance has left.
pub fn replay_unfinished(primary: ClusterId) -> Command {
    Command::syncer("replay --snapshot unfinished.db --primary-cluster-id").arg(primary)
}
