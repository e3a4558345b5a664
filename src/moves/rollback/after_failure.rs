//! Handles a failed move: rolls a switchover back as far as the failed step allows, and adds the
//! resulting state of both clusters to the error, with the next command.
//!
//! Every command that relies on a freeze has raised alarms under its own member id. A failed
//! command can therefore clear its own alarms even if it cannot reach the standby: a primary that
//! another command needs frozen stays frozen.

use std::time::Duration;

use etcd_syncer_base::exit::{Aftermath, Cause, Fatal, fatal};
use etcd_syncer_base::text::{Command, Message, message};
use etcd_syncer_command::old_primary::freeze_alarms::{self, frozen_by, half_frozen_by};
use etcd_syncer_model::ledger::checkpoint::Promotion;
use etcd_syncer_net::client::log_if_slow;
use etcd_syncer_replica::StoredRecord;
use etcd_syncer_status::Writability;
use tokio::time::timeout;

use super::abort::{restore_checkpoint, unfrozen_state};
use crate::context::assessment::Assessment;
use crate::context::clusters::Clusters;
use crate::report::step_timings::StepLog;
use crate::step_order_and_deadlines::{MoveKind, Rollback};
use crate::steps::unfreeze_lock::acquire_unfreeze_lock;

/// How long a standby that may be lost can keep the primary frozen.
const STANDBY_TIMEOUT: Duration = Duration::from_secs(3);

/// `assessments` has an item for each stream of `clusters.group`.
pub(crate) async fn roll_back(
    clusters: &Clusters,
    assessments: &[&Assessment],
    kind: MoveKind,
    error: Fatal,
    mut steps: StepLog<'_>,
) -> Fatal {
    let rollback = clusters.group.furthest().rule().rollback;
    let is_fresh = assessments.iter().all(|assessment| assessment.promotion.is_none());
    let failure = FailedMove { clusters, assessments, error };
    match (rollback, kind) {
        (Rollback::Impossible, _) => failure.explain(
            Aftermath::StandbyOpen,
            "the standby is open for clients, but the command did not finish".into(),
            message![hint = "run this command again"],
        ),
        (Rollback::Unfreeze | Rollback::RestoreFirst, MoveKind::Switchover) if is_fresh => {
            log_if_slow("rolling back", failure.undo(rollback, &mut steps)).await
        }
        (Rollback::Nothing | Rollback::Unfreeze | Rollback::RestoreFirst, _) => {
            log_if_slow("checking both clusters", failure.report_without_rollback()).await
        }
    }
}

enum Primary {
    Frozen,
    Unfrozen { description: &'static str },
}

struct FailedMove<'a> {
    clusters: &'a Clusters,
    assessments: &'a [&'a Assessment],
    error: Fatal,
}

impl FailedMove<'_> {
    fn explain(&self, aftermath: Aftermath, state: Message, hints: Message) -> Fatal {
        let error = self.error.message.clone();
        fatal![self.error.cause, state, ": ", error, hints].with_aftermath(aftermath)
    }

    /// The error to report instead, if another command has begun or resumed the promotion.
    async fn other_command(&self) -> Option<Fatal> {
        let reading = async {
            match self.clusters.promotions().await {
                // The other command may have replaced the user since the login.
                Err(error) if error.cause == Cause::StandbyRefuses => {
                    self.clusters.promotions().await
                }
                read => read,
            }
        };
        let is_new = |record: &&Promotion| {
            let writer = record.checkpoint.writer;
            let mut known = self.assessments.iter().flat_map(|assessment| &assessment.promotion);
            !self.clusters.group.is_own_writer(writer)
                && known.all(|known| known.record.checkpoint.writer != writer)
        };
        let records = timeout(STANDBY_TIMEOUT, reading).await.ok()?.ok()?;
        let what = if records.iter().find(is_new)?.is_open() {
            "has just promoted this standby, which now accepts writes"
        } else {
            "is promoting this standby, and any frozen primary remains so"
        };
        Some(
            fatal![
                Cause::ConcurrentMove,
                "another command {what}",
                hint = "run this command again to see the result"
            ]
            .with_id("concurrent-promotion"),
        )
    }

    /// Leaves both clusters as they are, and adds to the error whether the primary is frozen.
    async fn report_without_rollback(self) -> Fatal {
        if let Some(error) = self.other_command().await {
            return error;
        }
        let was_frozen =
            |assessment: &&Assessment| assessment.primary.writability() == Writability::FROZEN;
        if !self.clusters.group.has_frozen_primary() && !self.assessments.iter().any(was_frozen) {
            return self.error;
        }
        match self.query_primary().await {
            Ok(Primary::Unfrozen { .. }) => self.error,
            Ok(Primary::Frozen) => self.explain(
                Aftermath::PrimaryFrozen,
                "THE PRIMARY STAYS FROZEN".into(),
                self.retry_or_abort_hint(),
            ),
            Err(why) => self.may_be_frozen(&why),
        }
    }

    async fn undo(self, rollback: Rollback, steps: &mut StepLog<'_>) -> Fatal {
        let restores_first = rollback == Rollback::RestoreFirst;
        if restores_first && !self.restore(steps).await {
            return self.report_without_rollback().await;
        }
        let unfreezing = async {
            if let Some(error) = self.other_command().await {
                return Ok(Some(error));
            }
            let own = self.clusters.own_freeze(self.assessments[0].cluster);
            let primary = self.clusters.connect_primary().await?;
            freeze_alarms::clear(&primary, &[own]).await.map(|()| None)
        };
        // The lock protects a command that may not raise alarms, or is of an earlier version.
        let lock = timeout(STANDBY_TIMEOUT, acquire_unfreeze_lock(self.clusters)).await;
        let unfrozen = match lock {
            Ok(Ok(lock)) => lock.finish(unfreezing).await,
            Ok(Err(_)) | Err(_) => unfreezing.await,
        };
        match unfrozen {
            Ok(None) => {}
            Ok(Some(error)) => return error,
            Err(why) => return self.may_be_frozen(&why),
        }
        let is_restored = restores_first || self.restore(steps).await;
        let abort = Command::syncer("switch --abort");
        match self.query_primary().await {
            Err(why) => self.may_be_frozen(&why),
            Ok(Primary::Frozen) => self.explain(
                Aftermath::PrimaryFrozen,
                "aborted the switchover, but the primary stays frozen because another command also \
                 froze it".into(),
                self.retry_or_abort_hint(),
            ),
            Ok(Primary::Unfrozen { description }) if is_restored => self.explain(
                Aftermath::RolledBack,
                message!["aborted the switchover, and {description}"],
                message![hint = "check that etcd-syncer is still running"],
            ),
            Ok(Primary::Unfrozen { description }) => self.explain(
                Aftermath::UnfrozenOnly,
                message!["{description}, but REPLICATION MAY BE STOPPED"],
                message![hint = "once the standby is healthy, run ", abort],
            ),
        }
    }

    /// Restores the checkpoints that this command has replaced. True if no stream can have a
    /// promotion record of this command afterwards.
    async fn restore(&self, steps: &mut StepLog<'_>) -> bool {
        if !self.clusters.group.has_own_writer() {
            return true;
        }
        let restoring = async {
            let mut standby = self.clusters.standby().await?;
            let mut records = Vec::new();
            for member in self.clusters.members() {
                let record =
                    member.stored_record(&mut standby).await?.and_then(StoredRecord::promotion);
                records.extend(record.map(|record| (member, record)));
            }
            let group = &self.clusters.group;
            let is_own = |promotion: &Promotion| {
                !promotion.is_open() && group.is_own_writer(promotion.checkpoint.writer)
            };
            if !records.iter().all(|(_, stored)| is_own(&stored.record)) {
                return Ok(false);
            }
            for (member, record) in records {
                restore_checkpoint(&member, record, steps).await?;
            }
            Ok::<_, Fatal>(true)
        };
        let restored = restoring.await;
        let warn = |why: &Fatal| {
            let why = why.message.cause();
            let what = format!("could not restore the checkpoint: {why}");
            steps.warning("checkpoint-not-restored", what);
        };
        restored.inspect_err(warn).unwrap_or(false)
    }

    async fn query_primary(&self) -> Result<Primary, Fatal> {
        let alarms = self.clusters.connect_primary().await?.alarms().await?;
        if half_frozen_by(&alarms).is_empty() {
            let description = unfrozen_state(&alarms);
            return Ok(Primary::Unfrozen { description });
        }
        // Whether one alarm rejects writes depends on the version.
        let half = || fatal![Cause::Failed, "it has one of the two alarms of a freeze"];
        let is_whole = !frozen_by(&alarms).is_empty();
        is_whole.then_some(Primary::Frozen).ok_or_else(half)
    }

    fn may_be_frozen(&self, why: &Fatal) -> Fatal {
        let why = why.message.cause();
        let state = message!["THE PRIMARY MAY STILL BE FROZEN (", why, ")"];
        self.explain(Aftermath::PrimaryMayBeFrozen, state, self.retry_or_abort_hint())
    }

    /// The hint is empty if the error has its own choices, because a retry would not help then.
    fn retry_or_abort_hint(&self) -> Message {
        if self.error.message.commands().any(Command::is_promotion) {
            return Message::default();
        }
        let again = message![hint = "run the same command again"];
        if self.clusters.group.can_abort() {
            message![again, ", or abort with ", Command::syncer("switch --abort")]
        } else {
            again
        }
    }
}
