//! Runs a failover or a switchover for one stream, with one method for each step. The table in
//! `step` decides which steps run, and `rollback` handles a failure of any of them.

use std::time::Duration;

use bytes::Bytes;
use etcd_syncer_base::exit::Fatal;
use etcd_syncer_base::text::{Command, Message, message};
use etcd_syncer_command::old_primary::freeze_alarms;
use etcd_syncer_command::sites::Choice;
use etcd_syncer_net::client::log_if_slow;
use etcd_syncer_replica::standby::{Auth as _, EtcdStandby, Leases as _};
use etcd_syncer_replica::{LeaseKeeper, Promoting, Replica};
use etcd_syncer_roles::{Contents, End, Survey};
use futures_util::future::{self, FutureExt as _, LocalBoxFuture, OptionFuture};

use super::archive_recovery::recover_from_archive::Recovered;
use super::context::assessment::{Assessment, out_of_space};
use super::context::clusters::Clusters;
use super::end_stuck_step::{from_earlier_step, run_step};
use super::preflight::direction::check_direction;
use super::report::client_impact::ClientImpact;
use super::report::promotion::{ArchiveEnd, PromotionReport};
use super::report::step_timings::StepLog;
use super::step_order_and_deadlines::{MoveKind, Step};
use super::steps::detect_primary_return::{
    LostPrimary, returned_warning, returned_while_opening, unless_returned,
};
use super::steps::hold_leases::{hand_over_leases, renew_in_background};
use super::steps::open_standby::{self, Opening, OutgoingPrimary};
use super::steps::pacer::Pacer;
use super::steps::prepare_switch::CatchUpMode;
use super::steps::raise_index::{IndexGoal, RaisedIndex};
use super::steps::refuse_changed_keys::check_after_fence;
use super::steps::refuse_lock_waiters::{Waiters, check_final_state};
use super::steps::switch::Switchover;
use super::steps::target_revision::outgoing_primary;
use super::steps::unfreeze_lock::wait_for_unfreeze;
use super::steps::{build_report, promote, refuse_stray_writes, take_over, wait_for_route};

/// What the operator has confirmed for one stream.
#[derive(Clone, Copy)]
pub(super) struct Confirmed<'a> {
    pub(super) kind: MoveKind,
    pub(super) mode: CatchUpMode,
    /// What the operator was told that the archive has.
    pub(super) archive_end: Option<ArchiveEnd>,
    /// The locks whose second holders the operator has accepted.
    pub(super) named_locks: &'a [Bytes],
}

/// One stream's part in a move: its input, and what each step leaves for the later ones.
struct Run<'a> {
    clusters: &'a Clusters,
    assessment: &'a Assessment,
    confirmed: Confirmed<'a>,
    steps: StepLog<'a>,
    keeper: LeaseKeeper,
    /// `None` in a failover, and if the standby is already open.
    switchover: Option<Switchover>,
    /// `None` in a switchover, and if the standby is already open.
    lost_primary: Option<LostPrimary>,
    recovered: Recovered,
    replica: Option<Box<Replica<EtcdStandby>>>,
    promoting: Option<Box<Promoting<EtcdStandby>>>,
    /// `None` until the raft index has been dealt with.
    tokens_hang: Option<bool>,
    opening: Option<Opening>,
    report: Option<PromotionReport>,
}

/// Promotes the standby that `assess` inspected, or finishes its promotion.
pub(super) async fn run_move<'a>(
    clusters: &'a Clusters,
    assessment: &'a Assessment,
    confirmed: Confirmed<'a>,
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
    let is_watched = kind == MoveKind::Failover && !assessment.is_open();
    let mut run = Run {
        clusters,
        assessment,
        confirmed,
        steps,
        keeper: LeaseKeeper::default(),
        switchover: None,
        lost_primary: is_watched.then(|| LostPrimary::watch(clusters, assessment)).flatten(),
        recovered: Recovered::default(),
        replica: None,
        promoting: None,
        tokens_hang: None,
        opening: None,
        report: None,
    };
    let _renewing = renew_in_background(clusters, &run.keeper);
    for step in Step::sequence(kind, assessment.start()) {
        run_step(clusters, step, run.perform(step)).await?;
    }
    let mut report = run.into_report()?;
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

impl Run<'_> {
    fn perform(&mut self, step: Step) -> LocalBoxFuture<'_, Result<(), Fatal>> {
        match step {
            Step::Prepare => self.prepare().boxed_local(),
            Step::Freeze => self.freeze().boxed_local(),
            Step::CatchUp => self.catch_up().boxed_local(),
            Step::Recover => self.recover().boxed_local(),
            Step::TakeOver => self.take_over().boxed_local(),
            Step::Resume => self.resume().boxed_local(),
            Step::Fence => self.fence().boxed_local(),
            Step::Secure => self.secure().boxed_local(),
            Step::Repair => self.repair().boxed_local(),
            Step::ReplaceUser => self.replace_user().boxed_local(),
            Step::Attach => self.attach().boxed_local(),
            Step::CheckStandby => self.check_standby().boxed_local(),
            Step::CheckPrimary => self.check_primary().boxed_local(),
            Step::Open => self.open().boxed_local(),
            Step::Inspect => self.inspect().boxed_local(),
            Step::EnableAuth => self.enable_auth().boxed_local(),
            Step::HandOver => self.hand_over().boxed_local(),
        }
    }

    async fn prepare(&mut self) -> Result<(), Fatal> {
        let preparing = Switchover::prepare(
            self.clusters,
            self.assessment,
            self.confirmed.mode,
            &self.keeper,
            &mut self.steps,
        );
        self.switchover = Some(preparing.await?);
        Ok(())
    }

    async fn freeze(&mut self) -> Result<(), Fatal> {
        let switchover = from_earlier_step(self.switchover.as_mut())?;
        switchover.freeze(self.clusters, &mut self.steps).await
    }

    async fn catch_up(&mut self) -> Result<(), Fatal> {
        let switchover = from_earlier_step(self.switchover.as_ref())?;
        switchover.wait_for_last_write(self.clusters, &mut self.steps).await
    }

    async fn recover(&mut self) -> Result<(), Fatal> {
        self.recovered = promote::recover(
            self.clusters,
            self.assessment,
            self.confirmed.archive_end,
            self.lost_primary.as_ref(),
            &mut self.steps,
        )
        .await?;
        // Up to here, replication continues without an abort.
        self.lost_primary.iter().try_for_each(LostPrimary::require_not_returned)
    }

    async fn take_over(&mut self) -> Result<(), Fatal> {
        let mut replica = match &mut self.switchover {
            Some(switchover) => switchover.take_stream(self.clusters, &mut self.steps).await?,
            None => promote::take_stream(self.clusters, &self.recovered, &mut self.steps).await?,
        };
        self.clusters.group.note_writer(replica.checkpoint().writer);
        // The freeze or the recovery may have brought more waiters than the preflight checks saw.
        let Confirmed { kind, named_locks, .. } = self.confirmed;
        let scope = &replica.options().scope;
        let waiters = Waiters::before(kind, self.assessment);
        check_final_state(self.clusters, replica.state(), scope, waiters, named_locks, kind)?;
        replica.delete_placeholders().await.map_err(|error| Fatal::new(error.cause(), error))?;
        self.replica = Some(Box::new(replica));
        Ok(())
    }

    /// Takes over the promotion from the earlier command that ended replication.
    async fn resume(&mut self) -> Result<(), Fatal> {
        let record = from_earlier_step(self.assessment.promotion.clone())?;
        self.continue_with(take_over::resume(self.clusters, record).await?);
        self.steps.progress("promotion-resumed", "resumed the earlier promotion");
        Ok(())
    }

    async fn fence(&mut self) -> Result<(), Fatal> {
        let replica = from_earlier_step(self.replica.take())?;
        let last_holder = self.assessment.checkpoint.holder.clone();
        self.continue_with(replica.fence(last_holder).await?);
        let what = "fenced the standby against further replication";
        match self.switchover {
            Some(_) => self.steps.detail("standby-fenced", what),
            None => self.steps.progress("standby-fenced", what),
        }
        Ok(())
    }

    async fn secure(&mut self) -> Result<(), Fatal> {
        wait_for_unfreeze(self.clusters).await?;
        if self.switchover.is_some() {
            return Ok(());
        }
        let promoting = from_earlier_step(self.promoting.as_mut())?;
        promote::secure_primary(self.clusters, self.assessment, promoting, &mut self.steps).await
    }

    async fn repair(&mut self) -> Result<(), Fatal> {
        let choices = self.choices();
        let verified = self.switchover.as_ref().and_then(Switchover::verified);
        let promoting = from_earlier_step(self.promoting.as_mut())?;
        refuse_stray_writes::repair(
            self.clusters,
            self.assessment,
            promoting,
            verified,
            &choices,
            &mut self.steps,
        )
        .await
    }

    async fn replace_user(&mut self) -> Result<(), Fatal> {
        let promoting = from_earlier_step(self.promoting.as_mut())?;
        take_over::replace_user(self.clusters, promoting, &mut self.steps).await?;
        take_over::adopt_user(self.clusters, promoting);
        Ok(())
    }

    async fn attach(&mut self) -> Result<(), Fatal> {
        let _turn = self.clusters.group.turn().await;
        let primary = self.outgoing_primary()?;
        let promoting = from_earlier_step(self.promoting.as_mut())?;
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
            self.tokens_hang = Some(raised.tokens_hang);
        }
        open_standby::attach(promoting, primary, &mut self.steps).await
    }

    async fn check_standby(&mut self) -> Result<(), Fatal> {
        let choices = self.choices();
        let primary = self.outgoing_primary()?;
        let promoting = from_earlier_step(self.promoting.as_mut())?;
        // A failover does not stop for the standby's space now: it has nowhere else to go.
        if self.switchover.is_some()
            && let Some(error) = out_of_space(&promoting.standby().alarms().await?)
        {
            return Err(error);
        }
        open_standby::check_leases(promoting, primary, &choices, &mut self.steps).await
    }

    /// Prevents two writable clusters, by a new query directly before the opening.
    async fn check_primary(&mut self) -> Result<(), Fatal> {
        let promoting = from_earlier_step(self.promoting.as_ref())?;
        let last = &promoting.record().checkpoint;
        if self.assessment.moves_stopped_keys {
            check_after_fence(self.clusters, promoting.state(), last, false).await?;
        }
        if let Some(switchover) = &self.switchover {
            switchover.require_frozen(last).await?;
        }
        if let Some(lost_primary) = &self.lost_primary {
            lost_primary.require_no_writes(last).await?;
        }
        Ok(())
    }

    async fn open(&mut self) -> Result<(), Fatal> {
        let promoting = from_earlier_step(self.promoting.as_mut())?;
        let chosen_at = self.assessment.chosen_at.max(self.clusters.clock.unix_seconds());
        promoting.set_choice(self.clusters.standby.site(), chosen_at);
        let opening = open_standby::open(promoting, &mut self.steps);
        let opened = unless_returned(self.lost_primary.as_ref(), opening).await;
        self.opening = Some(opened.ok_or_else(returned_while_opening)??);
        Ok(())
    }

    async fn inspect(&mut self) -> Result<(), Fatal> {
        let primary = self.outgoing_primary()?;
        let promoting = from_earlier_step(self.promoting.as_mut())?;
        let opened = from_earlier_step(self.opening.take())?
            .inspect(promoting, primary, &mut self.steps)
            .await?;
        let reporting = build_report::report(
            self.clusters,
            self.assessment,
            promoting,
            opened,
            &mut self.steps,
        );
        self.report = Some(reporting.await?);
        Ok(())
    }

    async fn enable_auth(&mut self) -> Result<(), Fatal> {
        let _turn = self.clusters.group.turn().await;
        let promoting = from_earlier_step(self.promoting.as_mut())?;
        let report = from_earlier_step(self.report.as_mut())?;
        report.is_open_to_anybody = promoting.enable_auth().await?;
        let pause = self.switchover.as_ref().and_then(Switchover::frozen_for);
        report.seconds_without_writes = pause.as_ref().map(Duration::as_secs_f64);
        Ok(())
    }

    async fn hand_over(&mut self) -> Result<(), Fatal> {
        let promoting = from_earlier_step(self.promoting.as_mut())?;
        let last = promoting.record().checkpoint.clone();
        // A client with a password login only waits until the index reaches that of its token, so
        // the index can be raised after the opening.
        let raising = self.tokens_hang.is_none().then_some(async {
            let _turn = self.clusters.group.turn().await;
            let goal = IndexGoal::after(self.assessment, &last, false);
            goal.raise(self.clusters, &mut Pacer::unlimited()).await
        });
        let moving = wait_for_route::move_clients(self.clusters, self.assessment.cluster, &last);
        let guarding = hand_over_leases(self.clusters, self.assessment, promoting);
        let (moved, unguarded, raised) =
            future::join3(moving, guarding, OptionFuture::from(raising)).await;
        if let Some(RaisedIndex { step, tokens_hang }) = raised {
            self.steps.record(step);
            self.tokens_hang = Some(tokens_hang);
        }
        if let Some(warning) = unguarded {
            self.steps.record(warning);
        }
        if self.lost_primary.iter().any(LostPrimary::has_returned) {
            self.steps.warning("primary-returned", returned_warning());
        }
        let report = from_earlier_step(self.report.as_mut())?;
        report.on_open = moved.on_open;
        report.application_endpoint = moved.route;
        report.tokens_hang = self.tokens_hang == Some(true);
        Ok(())
    }

    fn into_report(mut self) -> Result<PromotionReport, Fatal> {
        let report = from_earlier_step(self.report)?;
        let in_archive = Some(self.recovered.missing).filter(|count| *count > 0);
        Ok(PromotionReport {
            missing_at_least: report.missing_at_least.max(in_archive),
            brought_over: self.recovered.entries,
            steps: self.steps.take_done(),
            ..report
        })
    }

    fn continue_with(&mut self, mut promoting: Promoting<EtcdStandby>) {
        promoting.set_lease_keeper(self.keeper.clone());
        promoting.set_revision_scan(self.clusters.revision_scan());
        if self.clusters.sharing.keeps_history {
            promoting.keep_history();
        }
        self.promoting = Some(Box::new(promoting));
    }

    fn outgoing_primary(&self) -> Result<OutgoingPrimary, Fatal> {
        let last = &from_earlier_step(self.promoting.as_ref())?.record().checkpoint;
        let needs_exact_keys =
            self.switchover.is_some() && !self.clusters.handover.accepts_inexact_keys();
        let primary = outgoing_primary(self.clusters, self.assessment, last);
        Ok(OutgoingPrimary { needs_exact_keys, ..primary })
    }

    /// The hints for a standby that lacks something that the frozen primary has. A switchover that
    /// this command began needs none, because it rolls back.
    fn choices(&self) -> Message {
        if self.switchover.is_some() && self.assessment.promotion.is_none() {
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
