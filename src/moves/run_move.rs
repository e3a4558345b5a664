//! Runs a failover or a switchover for one stream. Each phase returns what the next one takes, so
//! the compiler checks their order. `rollback` handles a failure of any of them.
//!
//! ```text
//! Outgoing --fence--> Fenced --restore--> Restored --open--> Open --hand over--> report
//! ```

use std::time::Duration;

use etcd_syncer_base::exit::{Cause, Fatal};
use etcd_syncer_base::text::{Command, Message, message};
use etcd_syncer_command::old_primary::freeze_alarms;
use etcd_syncer_command::sites::Choice;
use etcd_syncer_model::ledger::checkpoint::Promotion;
use etcd_syncer_net::client::log_if_slow;
use etcd_syncer_replica::standby::{Auth as _, EtcdStandby, Leases as _};
use etcd_syncer_replica::{LeaseKeeper, Promoting, Replica, StoredRecord};
use etcd_syncer_roles::{Contents, End, Survey};
use futures_util::future::{self, FutureExt as _, OptionFuture};

use super::archive_recovery::recover_from_archive::Recovered;
use super::context::assessment::{Assessment, out_of_space};
use super::context::clusters::Clusters;
use super::end_stuck_step::run_step;
use super::preflight::direction::check_direction;
use super::report::client_impact::ClientImpact;
use super::report::promotion::{ArchiveEnd, PromotionReport};
use super::report::step_timings::StepLog;
use super::step_order_and_deadlines::{MoveKind, Step};
use super::steps::detect_primary_return::{
    LostPrimary, returned_warning, returned_while_opening, unless_returned,
};
use super::steps::hold_leases::{hand_over_leases, renew_in_background};
use super::steps::open_standby::{self, OutgoingPrimary};
use super::steps::pacer::Pacer;
use super::steps::prepare_switch::CatchUpMode;
use super::steps::raise_index::IndexGoal;
use super::steps::refuse_changed_keys::check_after_fence;
use super::steps::refuse_early_watches::Readers;
use super::steps::refuse_lock_waiters::{Waiters, check_final_state};
use super::steps::switch::Switchover;
use super::steps::target_revision::outgoing_primary;
use super::steps::unfreeze_lock::wait_for_unfreeze;
use super::steps::{build_report, promote, refuse_stray_writes, take_over, wait_for_route};

/// What the operator has confirmed for one stream.
#[derive(Clone, Copy)]
pub(super) struct Confirmed {
    pub(super) kind: MoveKind,
    pub(super) mode: CatchUpMode,
    /// What the operator was told that the archive has.
    pub(super) archive_end: Option<ArchiveEnd>,
    /// The watches on the standby that the checks of a failover have found harmless.
    pub(super) readers: Option<Readers>,
}

/// One stream's part in a move.
struct Run<'a> {
    clusters: &'a Clusters,
    assessment: &'a Assessment,
    confirmed: Confirmed,
    steps: StepLog<'a>,
    keeper: LeaseKeeper,
}

/// What keeps the old primary from accepting writes unnoticed.
enum Outgoing {
    Frozen(Box<Switchover>),
    Watched(LostPrimary),
    /// The standby is already open, or the primary was not lost at the preflight checks.
    Unwatched,
}

/// A standby that no longer replicates.
struct Fenced {
    promoting: Box<Promoting<EtcdStandby>>,
    outgoing: Outgoing,
    recovered: Recovered,
}

/// A fenced standby that has what clients need, and only awaits the opening.
struct Restored {
    fenced: Fenced,
    /// `None` if the raft index is yet to be raised.
    tokens_hang: Option<bool>,
}

/// A standby that accepts clients.
struct Open {
    restored: Restored,
    report: PromotionReport,
}

/// Promotes the standby that `assess` inspected, or finishes its promotion.
pub(super) async fn run_move<'a>(
    clusters: &'a Clusters,
    assessment: &'a Assessment,
    confirmed: Confirmed,
    mut steps: StepLog<'a>,
) -> Result<PromotionReport, Fatal> {
    let kind = confirmed.kind;
    let mut is_outrun = false;
    if assessment.is_open() {
        let confirming = async {
            let survey = check_direction(clusters, &assessment.primary, kind).await?;
            confirm_repetition(clusters, assessment, &survey).await.map(|()| survey)
        };
        is_outrun = log_if_slow("checking the roles", confirming).await?.has_outrun_promotion();
    }
    if assessment.has_leftover_freeze {
        log_if_slow("unfreezing the standby", unfreeze_standby(clusters, assessment)).await?;
        steps.progress("standby-unfrozen", "cleared the standby's alarms from an earlier move");
    }
    let mut run = Run { clusters, assessment, confirmed, steps, keeper: LeaseKeeper::default() };
    let _renewing = renew_in_background(clusters, &run.keeper);
    let outgoing = run.stop_primary().await?;
    let fenced = match assessment.promotion.clone() {
        None => Box::pin(run.fence(outgoing)).await?,
        Some(record) => run_step(clusters, Step::Resume, run.resume(record, outgoing)).await?,
    };
    let restored = Box::pin(run.restore(fenced)).await?;
    let open = Box::pin(run.open(restored)).await?;
    let mut report = run_step(clusters, Step::HandOver, run.hand_over(open).map(Ok)).await?;
    if is_outrun {
        report.clients = ClientImpact::Below;
    }
    Ok(report)
}

/// Checks that a finished move may still be repeated, because the roles may have changed while the
/// command waited at its prompt.
async fn confirm_repetition(
    clusters: &Clusters,
    assessment: &Assessment,
    survey: &Survey,
) -> Result<(), Fatal> {
    let is_still_promoted = survey.contents(End::Target) == Some(Contents::Promoted);
    survey.require(is_still_promoted, "repeat the move")?;
    if !survey.repeats_blindly() {
        return Ok(());
    }
    survey.require(assessment.repeats_blindly, "verify the roles")?;
    let stored = survey.state(End::Target).and_then(|state| state.guard);
    let choice = Choice {
        survey,
        chosen: End::Target,
        time: survey.next_choice(clusters.clock.unix_seconds()),
        policy: stored.unwrap_or(clusters.handover.guard_policy(&assessment.checkpoint.scope)),
        keeps_promotion: true,
    };
    choice.write(clusters.standby().await?.cluster()).await
}

/// Clears the alarms that an earlier move has left in the standby. The records are read again
/// first: since the prompt, the site may have been promoted and then replaced.
async fn unfreeze_standby(clusters: &Clusters, assessment: &Assessment) -> Result<(), Fatal> {
    let survey = check_direction(clusters, &assessment.primary, MoveKind::Failover).await?;
    if !survey.has_leftover_freeze() {
        return Ok(());
    }
    let standby = clusters.standby().await?;
    freeze_alarms::clear_all(standby.cluster()).await
}

impl Outgoing {
    fn switchover(&self) -> Option<&Switchover> {
        match self {
            Self::Frozen(switchover) => Some(switchover),
            Self::Watched(_) | Self::Unwatched => None,
        }
    }

    fn lost_primary(&self) -> Option<&LostPrimary> {
        match self {
            Self::Watched(primary) => Some(primary),
            Self::Frozen(_) | Self::Unwatched => None,
        }
    }
}

impl Run<'_> {
    /// Freezes the primary of a switchover, or begins to watch a lost one.
    async fn stop_primary(&mut self) -> Result<Outgoing, Fatal> {
        let Self { clusters, assessment, confirmed, steps, keeper } = self;
        if assessment.is_open() {
            return Ok(Outgoing::Unwatched);
        }
        if confirmed.kind == MoveKind::Failover {
            let watched = LostPrimary::watch(clusters, assessment);
            return Ok(watched.map_or(Outgoing::Unwatched, Outgoing::Watched));
        }
        let preparing = Switchover::prepare(clusters, assessment, confirmed.mode, keeper, steps);
        let mut switchover = Box::new(run_step(clusters, Step::Prepare, preparing).await?);
        run_step(clusters, Step::Freeze, switchover.freeze(clusters, steps)).await?;
        Ok(Outgoing::Frozen(switchover))
    }

    /// Gives the standby the primary's last writes, and ends replication.
    async fn fence(&mut self, mut outgoing: Outgoing) -> Result<Fenced, Fatal> {
        let clusters = self.clusters;
        let recovered = if let Some(switchover) = outgoing.switchover() {
            let waiting = switchover.wait_for_last_write(clusters, &mut self.steps);
            run_step(clusters, Step::CatchUp, waiting).await?;
            Recovered::default()
        } else {
            run_step(clusters, Step::Recover, self.recover(outgoing.lost_primary())).await?
        };
        let taking = self.take_over(&mut outgoing, &recovered);
        let replica = run_step(clusters, Step::TakeOver, taking).await?;
        let last_holder = self.assessment.checkpoint.holder.clone();
        let fencing = async { Ok(replica.fence(last_holder).await?) };
        let promoting = run_step(clusters, Step::Fence, fencing).await?;
        let what = "fenced the standby against further replication";
        match outgoing.switchover() {
            Some(_) => self.steps.detail("standby-fenced", what),
            None => self.steps.progress("standby-fenced", what),
        }
        Ok(Fenced { promoting: self.configure(promoting), outgoing, recovered })
    }

    async fn recover(&mut self, lost_primary: Option<&LostPrimary>) -> Result<Recovered, Fatal> {
        let Self { clusters, assessment, confirmed, steps, .. } = self;
        let recovered =
            promote::recover(clusters, assessment, confirmed.archive_end, lost_primary, steps)
                .await?;
        // Up to here, replication continues without an abort.
        lost_primary.into_iter().try_for_each(LostPrimary::require_not_returned)?;
        Ok(recovered)
    }

    async fn take_over(
        &mut self,
        outgoing: &mut Outgoing,
        recovered: &Recovered,
    ) -> Result<Box<Replica<EtcdStandby>>, Fatal> {
        let mut replica = match outgoing {
            Outgoing::Frozen(switchover) => {
                switchover.take_stream(self.clusters, &mut self.steps).await?
            }
            Outgoing::Watched(_) | Outgoing::Unwatched => {
                promote::take_stream(self.clusters, recovered, &mut self.steps).await?
            }
        };
        self.clusters.group.note_writer(replica.checkpoint().writer);
        // The freeze or the recovery may have brought more waiters than the preflight checks saw.
        let kind = self.confirmed.kind;
        let scope = &replica.options().scope;
        let waiters = Waiters::before(kind, self.assessment);
        check_final_state(self.clusters, replica.state(), scope, waiters, kind)?;
        replica.delete_placeholders().await.map_err(|error| Fatal::new(error.cause(), error))?;
        Ok(Box::new(replica))
    }

    /// Takes over the promotion from the earlier command that ended replication.
    async fn resume(
        &mut self,
        record: StoredRecord<Promotion>,
        outgoing: Outgoing,
    ) -> Result<Fenced, Fatal> {
        let promoting = self.configure(take_over::resume(self.clusters, record).await?);
        self.steps.progress("promotion-resumed", "resumed the earlier promotion");
        Ok(Fenced { promoting, outgoing, recovered: Recovered::default() })
    }

    /// Restores what clients need. A standby that is already open gets only the repeatable steps.
    async fn restore(&mut self, mut fenced: Fenced) -> Result<Restored, Fatal> {
        let clusters = self.clusters;
        run_step(clusters, Step::Secure, self.secure(&mut fenced)).await?;
        run_step(clusters, Step::Repair, self.repair(&mut fenced)).await?;
        let has_writes =
            run_step(clusters, Step::ReplaceUser, self.replace_user(&mut fenced)).await?;
        let mut tokens_hang = None;
        if !self.assessment.is_open() {
            tokens_hang = run_step(clusters, Step::Attach, self.attach(&mut fenced)).await?;
        }
        if let Err(error) = self.grant_and_check(&mut fenced, has_writes).await {
            return Err(self.withhold_writes(&mut fenced, error).await);
        }
        Ok(Restored { fenced, tokens_hang })
    }

    /// The permissions come last, so that an early client is rejected for as long as possible. Only
    /// the checks follow, which nothing may separate from the opening.
    async fn grant_and_check(
        &mut self,
        fenced: &mut Fenced,
        has_writes: bool,
    ) -> Result<(), Fatal> {
        let clusters = self.clusters;
        let is_closed = !self.assessment.is_open();
        if !has_writes {
            let granting = async {
                if is_closed {
                    fenced
                        .outgoing
                        .lost_primary()
                        .map_or(Ok(()), LostPrimary::require_not_returned)?;
                    self.check_readers().await?;
                }
                open_standby::grant_writes(&mut fenced.promoting, &mut self.steps).await
            };
            run_step(clusters, Step::GrantWrites, granting).await?;
        }
        if is_closed {
            run_step(clusters, Step::CheckStandby, self.check_standby(fenced)).await?;
            run_step(clusters, Step::CheckPrimary, self.check_primary(fenced)).await?;
        }
        Ok(())
    }

    /// Makes the standby of a refused failover read-only again. After a switchover, the instance
    /// does that.
    async fn withhold_writes(&self, fenced: &mut Fenced, refusal: Fatal) -> Fatal {
        let is_refused = self.confirmed.kind == MoveKind::Failover
            && !self.assessment.is_open()
            && refusal.cause == Cause::Failed;
        if !is_refused {
            return refusal;
        }
        let withholding = fenced.promoting.withhold_writes();
        match log_if_slow("making the standby read-only again", withholding).await {
            Ok(()) => refusal,
            Err(error) => refusal.with_hint(message!["THE STANDBY MAY ACCEPT WRITES: ", error]),
        }
    }

    async fn check_readers(&self) -> Result<(), Fatal> {
        match self.confirmed.readers {
            Some(readers) => readers.require_no_more(self.clusters).await,
            None => Ok(()),
        }
    }

    async fn secure(&mut self, fenced: &mut Fenced) -> Result<(), Fatal> {
        wait_for_unfreeze(self.clusters).await?;
        if fenced.outgoing.switchover().is_some() {
            return Ok(());
        }
        let promoting = &mut fenced.promoting;
        promote::secure_primary(self.clusters, self.assessment, promoting, &mut self.steps).await
    }

    async fn repair(&mut self, fenced: &mut Fenced) -> Result<(), Fatal> {
        let choices = self.choices(&fenced.outgoing);
        refuse_stray_writes::repair(
            self.clusters,
            self.assessment,
            &mut fenced.promoting,
            fenced.outgoing.switchover().and_then(Switchover::verified),
            &choices,
            &mut self.steps,
        )
        .await
    }

    /// Returns true if the roles are known to have their write permissions. The new user outdates
    /// that evidence, so it is checked first.
    async fn replace_user(&mut self, fenced: &mut Fenced) -> Result<bool, Fatal> {
        let Fenced { promoting, outgoing, .. } = fenced;
        let has_writes = match outgoing {
            Outgoing::Frozen(switchover) => {
                switchover.has_granted_writes(promoting.standby()).await?
            }
            Outgoing::Watched(_) | Outgoing::Unwatched => false,
        };
        take_over::replace_user(self.clusters, promoting, &mut self.steps).await?;
        take_over::adopt_user(self.clusters, promoting);
        Ok(has_writes)
    }

    /// Returns [`Restored::tokens_hang`].
    async fn attach(&mut self, fenced: &mut Fenced) -> Result<Option<bool>, Fatal> {
        let _turn = self.clusters.group.turn().await;
        let primary = self.outgoing_primary(fenced);
        let promoting = &mut fenced.promoting;
        let mut tokens_hang = None;
        // Once auth is enabled, a command without a login can no longer raise the index. A
        // switchover has raised it before the freeze.
        if promoting.record().checkpoint.frozen.is_none()
            && promoting.state().auth().is_enabled()
            && !promoting.standby().is_auth_enabled().await?
        {
            let last = &promoting.record().checkpoint;
            let goal = IndexGoal::after(self.assessment, last, true);
            let raised = goal.raise(self.clusters, &mut Pacer::unlimited()).await;
            self.steps.record(raised.step);
            tokens_hang = Some(raised.tokens_hang);
        }
        open_standby::attach(promoting, primary, &mut self.steps).await?;
        Ok(tokens_hang)
    }

    async fn check_standby(&mut self, fenced: &mut Fenced) -> Result<(), Fatal> {
        let choices = self.choices(&fenced.outgoing);
        let primary = self.outgoing_primary(fenced);
        // A failover does not stop for the standby's space now: it has nowhere else to go.
        if fenced.outgoing.switchover().is_some()
            && let Some(error) = out_of_space(&fenced.promoting.standby().alarms().await?)
        {
            return Err(error);
        }
        self.check_readers().await?;
        open_standby::check_leases(&mut fenced.promoting, primary, &choices, &mut self.steps).await
    }

    async fn open(&mut self, mut restored: Restored) -> Result<Open, Fatal> {
        let Self { clusters, assessment, .. } = *self;
        let fenced = &mut restored.fenced;
        let primary = self.outgoing_primary(fenced);
        let Fenced { promoting, outgoing, .. } = fenced;
        let opening = async {
            let chosen_at = assessment.chosen_at.max(clusters.clock.unix_seconds());
            promoting.set_choice(clusters.standby.site(), chosen_at);
            let opening = open_standby::open(promoting, &mut self.steps);
            let opened = unless_returned(outgoing.lost_primary(), opening).await;
            opened.ok_or_else(returned_while_opening)?
        };
        let opening = run_step(clusters, Step::Open, opening).await?;
        let inspecting = async {
            let opened = opening.inspect(promoting, primary, &mut self.steps).await?;
            build_report::report(clusters, assessment, promoting, opened, &mut self.steps).await
        };
        let mut report = run_step(clusters, Step::Inspect, inspecting).await?;
        let enabling = async {
            let _turn = clusters.group.turn().await;
            Ok(promoting.enable_auth().await?)
        };
        report.is_open_to_anybody = run_step(clusters, Step::EnableAuth, enabling).await?;
        let pause = outgoing.switchover().and_then(Switchover::frozen_for);
        report.seconds_without_writes = pause.as_ref().map(Duration::as_secs_f64);
        Ok(Open { restored, report })
    }

    /// Prevents two writable clusters, by a new query directly before the opening.
    async fn check_primary(&self, fenced: &Fenced) -> Result<(), Fatal> {
        let last = &fenced.promoting.record().checkpoint;
        if self.assessment.moves_stopped_keys {
            check_after_fence(self.clusters, fenced.promoting.state(), last, false).await?;
        }
        match &fenced.outgoing {
            Outgoing::Frozen(switchover) => switchover.require_frozen(last).await,
            Outgoing::Watched(primary) => primary.require_no_writes(last).await,
            Outgoing::Unwatched => Ok(()),
        }
    }

    async fn hand_over(&mut self, open: Open) -> PromotionReport {
        let Open { restored: Restored { fenced, mut tokens_hang }, report } = open;
        let Fenced { mut promoting, outgoing, recovered } = fenced;
        let last = promoting.record().checkpoint.clone();
        // A client with a password login only waits until the index reaches that of its token, so
        // the index can be raised after the opening.
        let raising = tokens_hang.is_none().then_some(async {
            let _turn = self.clusters.group.turn().await;
            let goal = IndexGoal::after(self.assessment, &last, false);
            goal.raise(self.clusters, &mut Pacer::unlimited()).await
        });
        let moving = wait_for_route::move_clients(self.clusters, self.assessment.cluster, &last);
        let guarding = hand_over_leases(self.clusters, self.assessment, &mut promoting);
        let (moved, unguarded, raised) =
            future::join3(moving, guarding, OptionFuture::from(raising)).await;
        if let Some(raised) = raised {
            self.steps.record(raised.step);
            tokens_hang = Some(raised.tokens_hang);
        }
        if let Some(warning) = unguarded {
            self.steps.record(warning);
        }
        if outgoing.lost_primary().is_some_and(LostPrimary::has_returned) {
            self.steps.warning("primary-returned", returned_warning());
        }
        let in_archive = Some(recovered.missing).filter(|count| *count > 0);
        PromotionReport {
            missing_at_least: report.missing_at_least.max(in_archive),
            brought_over: recovered.entries,
            on_open: moved.on_open,
            application_endpoint: moved.route,
            tokens_hang: tokens_hang == Some(true),
            steps: self.steps.take_done(),
            ..report
        }
    }

    fn configure(&self, mut promoting: Promoting<EtcdStandby>) -> Box<Promoting<EtcdStandby>> {
        promoting.set_lease_keeper(self.keeper.clone());
        promoting.set_revision_scan(self.clusters.revision_scan());
        if self.clusters.sharing.keeps_history {
            promoting.keep_history();
        }
        Box::new(promoting)
    }

    fn outgoing_primary(&self, fenced: &Fenced) -> OutgoingPrimary {
        let last = &fenced.promoting.record().checkpoint;
        let needs_exact_keys = fenced.outgoing.switchover().is_some()
            && !self.clusters.handover.accepts_inexact_keys();
        let primary = outgoing_primary(self.clusters, self.assessment, last);
        OutgoingPrimary { needs_exact_keys, ..primary }
    }

    /// The hints for a standby that lacks something that the frozen primary has. A switchover that
    /// this command began needs none, because it rolls back.
    fn choices(&self, outgoing: &Outgoing) -> Message {
        if outgoing.switchover().is_some() && self.assessment.promotion.is_none() {
            return Message::default();
        }
        let accept = Command::syncer("promote --accept-loss");
        if !self.clusters.group.can_abort() {
            return message![hint = "open the standby as it is with ", accept];
        }
        message![
            hint = "return to the primary with ",
            Command::syncer("switch --abort"),
            ", or open the standby as it is with ",
            accept
        ]
    }
}
