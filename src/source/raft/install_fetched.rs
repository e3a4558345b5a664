//! Installs a snapshot that the instance fetches from the primary's client API, before the learner
//! starts. A leader sends a snapshot only once it has compacted its log, and otherwise resends the
//! entries that the standby cannot use. IO.

use std::time::Duration;

use etcd_syncer_base::etcd::ids::MemberId;
use etcd_syncer_base::exit::{Cause, Fatal, Halt, fatal};
use etcd_syncer_base::text::{Command, Message, message};
use etcd_syncer_config::ClusterConfig;
use etcd_syncer_model::pipeline::resolve::Rules;
use etcd_syncer_replica::Replica;
use etcd_syncer_replica::install::SnapshotFile;
use etcd_syncer_replica::standby::EtcdStandby;
use tempfile::NamedTempFile;
use tokio::time::sleep;

use super::diverged_members::DivergedMembers;
use super::fetch_snapshot::{fetch_target_avoiding, with_root_hint};
use super::shared_state::ActiveLearner;
use super::unfinished_snapshot;
use crate::trusted_endpoints::without_members;
use crate::watch::WatchedPrimary;
use crate::{Event, Stop, snapshot_file};

/// Together, the attempts outlast a leader election.
const ATTEMPTS_MAX: u32 = 3;
const RETRY_AFTER: Duration = Duration::from_secs(2);

struct Fetched {
    /// Is deleted when it is dropped.
    _file: NamedTempFile,
    target: SnapshotFile,
}

impl ActiveLearner<'_> {
    /// Converts a standby from the watch source to the raft source. A revision does not determine a
    /// raft index, so a snapshot is fetched; only the revisions after the checkpoint are written.
    pub(super) async fn convert_from_watch(
        &self,
        replica: &mut Replica<EtcdStandby>,
        rules: Rules,
    ) -> Result<(), Fatal> {
        let config = &self.context.config;
        let Some(primary) = &config.primary else {
            return Err(fatal![
                Cause::CannotResume,
                "the standby was written by --source watch, so its checkpoint has no raft log \
                 position",
                hint = "continue with --source watch, or set --primary-endpoints so that \
                        etcd-syncer can get the position from a snapshot"
            ]);
        };
        let step = "fetching a snapshot to resume from a checkpoint of --source watch";
        tracing::info!("{step}");
        self.context.contacting(step);
        let watched = WatchedPrimary::discover(primary, &config.replica.scope).await?;
        watched.expect_history_of(replica.checkpoint());
        watched.check_history().await?;
        let diverged = DivergedMembers::find(primary).await;
        let fetched = self.fetch(primary, &diverged).await?;
        self.context.control.report(Event::InstallsSnapshot);
        replica
            .install(fetched.target, rules)
            .await
            .map_err(|error| Fatal::new(error.halt().cause, error))
    }

    /// Compares a current snapshot with the standby's keys. If none can be fetched, leaves the
    /// standby as it is, and the learner waits for the leader's snapshot, unless members differ.
    pub(super) async fn resync(
        &self,
        replica: &mut Replica<EtcdStandby>,
        learner: MemberId,
        rules: Rules,
    ) -> Result<(), Stop> {
        let Some(primary) = self.context.primary_config() else {
            return Ok(());
        };
        let step = "fetching a snapshot of the primary to compare with the standby";
        tracing::info!(event = "fetching-snapshot", "{step}");
        self.context.control.report(Event::WaitsForSnapshot(step.into()));
        let data_dir = &self.context.config.data_dir;
        unfinished_snapshot::discard(data_dir).await;
        let diverged = DivergedMembers::find(&primary).await;
        let Some(fetched) = self.fetch_with_retries(&primary, &diverged, learner).await else {
            if diverged.is_empty() {
                return Ok(());
            }
            // The leader may be an incorrect member.
            let reason = message![
                "no snapshot was copied, because ",
                diverged.describe(),
                hint = self.resync_hint()
            ];
            return Err(Stop::Halt(Halt::new(Cause::Failed, &reason)));
        };
        self.context.control.report(Event::InstallsSnapshot);
        unfinished_snapshot::keep(data_dir, &fetched.target.path).await;
        let installed = replica.install(fetched.target, rules).await;
        installed.map_err(|error| Stop::Halt(error.halt()))
    }

    async fn fetch_with_retries(
        &self,
        primary: &ClusterConfig,
        diverged: &DivergedMembers,
        learner: MemberId,
    ) -> Option<Fetched> {
        for attempt in 1..=ATTEMPTS_MAX {
            if attempt > 1 {
                sleep(RETRY_AFTER).await;
            }
            let why = match self.fetch(primary, diverged).await {
                // No other cluster has the learner's id, not even a restored copy of the primary.
                Ok(fetched) if fetched.target.learners.contains(&learner) => return Some(fetched),
                Ok(_) => "the cluster at --primary-endpoints does not have this learner".into(),
                Err(error) => self.context.facts().connections.complete(&error),
            };
            tracing::warn!(
                event = "snapshot-not-fetched",
                "cannot fetch a snapshot (attempt {attempt} of {ATTEMPTS_MAX}): {why}"
            );
        }
        None
    }

    async fn fetch(
        &self,
        primary: &ClusterConfig,
        diverged: &DivergedMembers,
    ) -> Result<Fetched, Fatal> {
        let config = &self.context.config;
        let file = snapshot_file::create(&config.data_dir)
            .map_err(|error| fatal![Cause::DataDir, "cannot write to --data-dir: {error}"])?;
        let bytes_max = config.process.snapshot_bytes_max;
        let distrusted =
            self.context.control.archiver.get().map(|archiver| archiver.distrusted_members());
        let primary = &without_members(primary.clone(), &distrusted.unwrap_or_default()).await;
        let fetched = Box::pin(fetch_target_avoiding(
            primary,
            diverged,
            file.as_file(),
            file.path(),
            bytes_max,
        ))
        .await;
        let target = with_root_hint(primary, fetched).await?;
        Ok(Fetched { _file: file, target })
    }

    /// How to get past a halt at an entry.
    pub(super) fn resync_hint(&self) -> Message {
        let resync = Command::syncer("resync");
        if self.context.config.primary.is_none() {
            return message![
                "to continue from a current snapshot, run ",
                resync,
                ", and restart etcd-syncer with --primary-endpoints and a login with role root"
            ];
        }
        message![
            "to continue from a current snapshot, run ",
            resync,
            ". The instance's login to the primary needs role root for that snapshot"
        ]
    }
}
