//! The steps that only a switchover has: freezes a healthy primary, and waits until the standby has
//! its last write.
//!
//! ```text
//! grant leases and permissions, raise the revision       clients still write
//! freeze --> standby catches up --> fence --> open       clients wait
//! ```

use std::time::Duration;

use etcd_syncer_base::etcd::ids::{MemberId, Revision};
use etcd_syncer_base::exit::{Cause, Fatal, fatal};
use etcd_syncer_base::text::{Command, Message, Side, message};
use etcd_syncer_command::old_primary::freeze_alarms::{self, frozen_by};
use etcd_syncer_command::sites::note_other_choice;
use etcd_syncer_command::stream::wait_for_stream::{self, CheckpointRequest};
use etcd_syncer_model::ledger::checkpoint::{Checkpoint, Phase, Promotion};
use etcd_syncer_net::client::Cluster;
use etcd_syncer_replica::standby::{EtcdStandby, Leases as _};
use etcd_syncer_replica::{LeaseKeeper, Replica, Watermark};
use etcd_syncer_source::watch::LastPoll;
use futures_util::future;
use tokio::time::Instant;

use super::prepare_switch::{CatchUpMode, Prepared, prepare};
use super::take_over::take_stream;
use super::unfreeze_lock::wait_for_unfreeze;
use crate::context::assessment::Assessment;
use crate::context::clusters::Clusters;
use crate::context::freezes::EarlierFreezes;
use crate::report::step_timings::StepLog;

/// How long the primary stays frozen while the standby is missing its last entries.
const FROZEN_MAX: Duration = Duration::from_secs(10);
const POLL_EVERY: Duration = Duration::from_millis(10);

pub(crate) struct Switchover {
    primary: Cluster,
    /// The member id of this command's freeze.
    own: MemberId,
    earlier: EarlierFreezes,
    /// `None` if the source does not poll, and once the poll is recorded.
    last_poll: Option<LastPoll>,
    prepared: Prepared,
    /// When clients began to wait. `None` if the primary was already frozen.
    frozen_at: Option<Instant>,
}

impl Switchover {
    /// Does the work that needs no freeze.
    pub(crate) async fn prepare(
        clusters: &Clusters,
        assessment: &Assessment,
        mode: CatchUpMode,
        keeper: &LeaseKeeper,
        steps: &mut StepLog<'_>,
    ) -> Result<Self, Fatal> {
        let mut standby = clusters.standby().await?;
        let promotion = clusters.promotion(&mut standby).await?;
        let is_open = promotion.as_ref().is_some_and(Promotion::is_open);
        if is_open || promotion.is_some() != assessment.promotion.is_some() {
            return Err(fatal![
                Cause::ConcurrentMove,
                "another command has just begun, finished or aborted a promotion of this standby",
                hint = "run this command again"
            ]);
        }
        let primary = clusters.connect_primary().await?;
        if promotion.is_some() {
            wait_for_unfreeze(clusters).await?;
        }
        let earlier = clusters.frozen_for(&primary, assessment.cluster).await?;
        let mut last_poll = None;
        let mut prepared = Prepared::default();
        match promotion {
            Some(record) if ends_with_freeze(&record.checkpoint, &earlier.whole) => {}
            Some(_) => {
                return Err(fatal![
                    Cause::Failed,
                    "the standby is fenced, but the primary has accepted writes that will never be \
                     replicated",
                    hint = "roll back with ",
                    Command::syncer("switch --abort"),
                    ", then repeat the switchover"
                ]);
            }
            None => last_poll = prepare_last_poll(clusters, &mut standby).await?,
        }
        if !earlier.has_any {
            // A full primary accepts no record, and is a reason for a switchover.
            if clusters.standby.topology().is_pair()
                && let Err(failure) =
                    note_other_choice(&primary, &clusters.stream, assessment.chosen_at).await
            {
                let text = message![
                    "cannot record the switchover's time in the primary: ",
                    // The failure's own hints are about a standby.
                    failure.detail()
                ];
                steps.warning("choice-not-noted", text);
            }
            prepared = prepare(clusters, &primary, mode, keeper, steps).await?;
        }
        Ok(Self {
            primary,
            own: clusters.own_freeze(assessment.cluster),
            earlier,
            last_poll,
            prepared,
            frozen_at: None,
        })
    }

    /// How long clients have waited so far. `None` if the primary was already frozen.
    pub(crate) fn frozen_for(&self) -> Option<Duration> {
        self.frozen_at.map(|at| at.elapsed())
    }

    /// The point up to which the standby is known to have no stray writes.
    pub(crate) fn verified(&self) -> Option<Watermark> {
        self.prepared.verified
    }

    /// True if the fenced standby still has the write permissions that the preparation has seen.
    pub(crate) async fn has_granted_writes(
        &mut self,
        standby: &EtcdStandby,
    ) -> Result<bool, Fatal> {
        match self.prepared.grant.take() {
            Some(grant) => grant.confirm(standby).await,
            None => Ok(false),
        }
    }

    /// Raises this command's alarms, also on a primary that is already frozen.
    pub(crate) async fn freeze(
        &mut self,
        clusters: &Clusters,
        steps: &mut StepLog<'_>,
    ) -> Result<(), Fatal> {
        self.frozen_at = (!self.earlier.has_any).then(Instant::now);
        let freezing = async || {
            // On etcd up to 3.5, a late alarm would keep this command's from taking effect.
            freeze_alarms::clear(&self.primary, &self.earlier.late).await?;
            freeze_alarms::raise(&self.primary, self.own).await
        };
        clusters.group.freeze_once(freezing).await?;
        steps.progress("primary-frozen", "froze the primary: it no longer accepts writes");
        Ok(())
    }

    pub(crate) async fn wait_for_last_write(
        &self,
        clusters: &Clusters,
        steps: &mut StepLog<'_>,
    ) -> Result<(), Fatal> {
        let mut standby = clusters.standby().await?;
        let began = Instant::now();
        let members = [&self.earlier.whole[..], &[self.own]].concat();
        let revision = self.revision().await?;
        let mut request = CheckpointRequest::new(&clusters.stream);
        let checkpoint = loop {
            let checkpoint = clusters.checkpoint(&mut standby).await?;
            let has_all = match self.last_poll {
                Some(_) => checkpoint.phase == Phase::Streaming && checkpoint.revision >= revision,
                None => ends_with_freeze(&checkpoint, &members),
            };
            if has_all {
                break checkpoint;
            }
            if began.elapsed() > FROZEN_MAX {
                let why = why_late(&self.primary, &mut standby, self.own).await;
                let index = checkpoint.index;
                return Err(fatal![
                    Cause::Failed,
                    "the standby is at index {index} and did not receive all entries within \
                     {FROZEN_MAX:?}",
                    why
                ]);
            }
            request.repeat(&mut standby, &checkpoint).await;
            tokio::time::sleep(POLL_EVERY).await;
        };
        if revision != checkpoint.revision {
            let message = format!(
                "the primary is at revision {revision}, but the standby has replicated up to \
                 revision {}",
                checkpoint.revision
            );
            return Err(Fatal::new(Cause::Failed, message));
        }
        steps.detail(
            "standby-caught-up",
            format!("the standby has replicated every write, up to revision {revision}"),
        );
        Ok(())
    }

    /// Takes over the stream, and records the last poll and the freeze in it.
    pub(crate) async fn take_stream(
        &mut self,
        clusters: &Clusters,
        steps: &mut StepLog<'_>,
    ) -> Result<Replica<EtcdStandby>, Fatal> {
        let mut replica = take_stream(clusters, steps).await?;
        let Some(poll) = self.last_poll.take() else {
            return Ok(replica);
        };
        replica.keep_write_access();
        let step = poll.finish(&mut replica, self.own).await?;
        steps.progress("last-poll-recorded", step);
        Ok(replica)
    }

    /// Fails unless the primary has been frozen ever since the standby's last entry.
    pub(crate) async fn require_frozen(&self, last: &Checkpoint) -> Result<(), Fatal> {
        let (alarms, revision) = future::try_join(self.primary.alarms(), self.revision()).await?;
        let frozen_by = frozen_by(&alarms);
        let is_own = frozen_by.contains(&self.own);
        if is_own && ends_with_freeze(last, &frozen_by) && revision == last.revision {
            return Ok(());
        }
        Err(fatal![
            Cause::Failed,
            "another client unfroze the primary, so the standby was not promoted"
        ]
        .with_id("primary-unfrozen"))
    }

    async fn revision(&self) -> Result<Revision, Fatal> {
        self.primary.revision().await.map(Revision)
    }
}

/// Returns `None` if the source does not poll.
async fn prepare_last_poll(
    clusters: &Clusters,
    standby: &mut EtcdStandby,
) -> Result<Option<LastPoll>, Fatal> {
    let source = wait_for_stream::source_traits(standby, &clusters.stream).await?;
    let primary = clusters.primary.as_ref();
    let Some(primary) = primary.filter(|_| source.polls_users_and_leases) else {
        return Ok(None);
    };
    let recorded = clusters.recorded(standby).await?;
    LastPoll::prepare(primary, &recorded).await.map(Some)
}

/// True if the standby's last entry is the one that froze the primary, for one of these member ids.
fn ends_with_freeze(checkpoint: &Checkpoint, frozen_by: &[MemberId]) -> bool {
    let last_freeze = checkpoint.frozen;
    last_freeze.is_some_and(|member| frozen_by.contains(&member))
}

/// The end of the error for a standby that has not received the last entries of the frozen primary.
async fn why_late(primary: &Cluster, standby: &mut EtcdStandby, own: MemberId) -> Message {
    if primary.alarms().await.is_ok_and(|alarms| !frozen_by(&alarms).contains(&own)) {
        return message![
            ", because another client cleared the alarms that froze the primary, for example with \
             `etcdctl alarm disarm`",
            hint = "run this command again"
        ];
    }
    match standby.alarms().await.as_deref() {
        Ok([(member, alarm), ..]) => message![
            ", because it has an alarm ({alarm:?} on member {member})",
            hint = "if the standby is full, compact and defragment it or raise \
                    --quota-backend-bytes, then clear the alarm with ",
            Command::etcdctl(Side::Standby, "alarm disarm")
        ],
        Ok([]) | Err(_) => message![hint = "see `etcd-syncer status`"],
    }
}
