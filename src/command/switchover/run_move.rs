//! Runs the steps of a failover or a switchover for one stream. `step` lists their deadlines and
//! rollbacks, and `roll_back` handles a failure of any of them.

use futures_util::future::{self, OptionFuture};
use tokio::time::Instant;

use super::context::assessment::{Assessment, out_of_space};
use super::context::clusters::Clusters;
use super::deadline::run_step;
use super::report::promotion::PromotionReport;
use super::report::step_timings::Steps;
use super::step::{MoveKind, Step};
use super::steps::hold_leases::{hand_over_leases, renew_in_background};
use super::steps::hook;
use super::steps::inspect;
use super::steps::margins::{IndexRaise, outgoing_primary, report_raise};
use super::steps::open_standby;
use super::steps::prepare_switch::CatchUpMode;
use super::steps::promote;
use super::steps::refuse_stray_writes;
use super::steps::switch::Switchover;
use super::steps::take_over;
use super::steps::thaw_lock::wait_for_thaw;
use crate::exit::Fatal;
use crate::replica::{LeaseKeeper, Promoting};
use crate::standby::{Auth as _, EtcdStandby, Leases as _};
use crate::text::{Command, Message, message};

/// One stream's part in a move.
pub(super) struct Run<'a> {
    clusters: &'a Clusters,
    assessment: &'a Assessment,
    steps: Steps<'a>,
    /// `None` in a failover, and if the standby is already open.
    switchover: Option<Switchover>,
    /// The number of entries that a failover has recovered.
    recovered: u64,
}

/// Promotes the standby that `assess` inspected, or finishes its promotion.
pub(super) async fn run_move<'a>(
    clusters: &'a Clusters,
    assessment: &'a Assessment,
    (kind, mode): (MoveKind, CatchUpMode),
    steps: Steps<'a>,
) -> Result<PromotionReport, Fatal> {
    let mut run = Run {
        clusters,
        assessment,
        steps,
        switchover: None,
        recovered: 0,
    };
    let keeper = LeaseKeeper::default();
    let _renewing = renew_in_background(clusters, &keeper);
    match kind {
        MoveKind::Switchover => Box::pin(run.stop_primary(mode, &keeper)).await?,
        MoveKind::Failover => Box::pin(run.recover()).await?,
    }
    let mut promoting = Box::pin(run.fence()).await?;
    promoting.set_lease_keeper(keeper);
    promoting.set_revision_scan(clusters.revision_scan());
    if clusters.surroundings.keeps_history {
        promoting.keep_history();
    }
    let mut index = IndexRaise::new(clusters, assessment, &promoting.record().checkpoint);
    Box::pin(run.prepare_opening(&mut promoting, &mut index)).await?;
    Box::pin(run.open(&mut promoting, index)).await
}

impl Run<'_> {
    async fn stop_primary(&mut self, mode: CatchUpMode, keeper: &LeaseKeeper) -> Result<(), Fatal> {
        let (clusters, assessment, steps) = (self.clusters, self.assessment, &mut self.steps);
        let preparing = Switchover::prepare(clusters, assessment, mode, keeper, steps);
        self.switchover = run_step(clusters, Step::Prepare, preparing).await?;
        let Some(switchover) = &mut self.switchover else {
            return Ok(());
        };
        run_step(clusters, Step::Freeze, switchover.freeze(clusters, steps)).await?;
        if assessment.promotion.is_none() {
            let waiting = switchover.wait_for_last_write(clusters, steps);
            run_step(clusters, Step::CatchUp, waiting).await?;
        }
        Ok(())
    }

    async fn recover(&mut self) -> Result<(), Fatal> {
        if self.assessment.promotion.is_none() {
            let recovering = promote::recover(self.clusters, self.assessment, &mut self.steps);
            self.recovered = run_step(self.clusters, Step::Recover, recovering).await?;
        }
        Ok(())
    }

    /// Ends replication, or takes over the promotion from the earlier command that did.
    async fn fence(&mut self) -> Result<Promoting<EtcdStandby>, Fatal> {
        let (clusters, assessment, steps) = (self.clusters, self.assessment, &mut self.steps);
        if let Some(record) = &assessment.promotion {
            let resuming = take_over::resume(clusters, record.clone());
            let promoting = run_step(clusters, Step::TakeOver, resuming).await?;
            steps.progress("promotion-resumed", "resumed the earlier promotion");
            return Ok(promoting);
        }
        let taking = async {
            match &mut self.switchover {
                Some(switchover) => switchover.take_stream(clusters, steps).await,
                None => promote::take_stream(clusters, assessment, steps).await,
            }
        };
        let replica = run_step(clusters, Step::TakeOver, taking).await?;
        clusters.group.note_writer(replica.checkpoint().writer);
        let fencing = async { Ok(replica.fence().await?) };
        let promoting = run_step(clusters, Step::Fence, fencing).await?;
        let what = "fenced the standby against further replication";
        match self.switchover {
            Some(_) => steps.detail("standby-fenced", what),
            None => steps.progress("standby-fenced", what),
        }
        Ok(promoting)
    }

    async fn prepare_opening(
        &mut self,
        promoting: &mut Promoting<EtcdStandby>,
        index: &mut IndexRaise<'_>,
    ) -> Result<(), Fatal> {
        let choices = self.choices();
        let (clusters, assessment, steps) = (self.clusters, self.assessment, &mut self.steps);
        let (switchover, is_open) = (self.switchover.as_ref(), promoting.record().is_open());
        let securing = async {
            wait_for_thaw(clusters).await?;
            match switchover {
                Some(_) => Ok(None),
                None => promote::secure_primary(clusters, assessment, promoting, steps).await,
            }
        };
        let lost_primary = run_step(clusters, Step::Secure, securing).await?;
        let verified = switchover.and_then(Switchover::verified);
        let repairing =
            refuse_stray_writes::repair(clusters, assessment, promoting, verified, &choices, steps);
        run_step(clusters, Step::Repair, repairing).await?;
        let replacing = take_over::replace_user(clusters, promoting, steps);
        run_step(clusters, Step::ReplaceUser, replacing).await?;
        take_over::adopt_user(clusters, promoting);
        if is_open {
            return Ok(());
        }
        let primary = outgoing_primary(clusters, assessment, &promoting.record().checkpoint);
        let attaching = async {
            let _turn = clusters.group.turn().await;
            // Once auth is enabled, a command without a login can no longer raise the index.
            let wants_auth = promoting.state().auth().is_enabled();
            if wants_auth && !promoting.standby().is_auth_enabled().await? {
                index.raise_before_opening(steps).await;
            }
            open_standby::attach(promoting, primary, steps).await
        };
        run_step(clusters, Step::Attach, attaching).await?;
        let checking = async {
            let checkpoint = promoting.record().checkpoint.clone();
            let primary_check = async {
                match (switchover, lost_primary) {
                    (Some(switchover), _) => switchover.require_frozen(&checkpoint).await,
                    (None, Some(query)) => query.require_no_writes(&checkpoint).await,
                    (None, None) => Ok(()),
                }
            };
            // A failover does not stop for the standby's space now: it has nowhere else to go.
            let alarms = OptionFuture::from(switchover.map(|_| promoting.standby().alarms()));
            let (primary_check, alarms) = future::join(primary_check, alarms).await;
            primary_check?;
            out_of_space(&alarms.transpose()?.unwrap_or_default()).map_or(Ok(()), Err)?;
            open_standby::check_leases(promoting, primary, &choices, steps).await
        };
        run_step(clusters, Step::Check, checking).await
    }

    async fn open(
        mut self,
        promoting: &mut Promoting<EtcdStandby>,
        index: IndexRaise<'_>,
    ) -> Result<PromotionReport, Fatal> {
        let (clusters, assessment, steps) = (self.clusters, self.assessment, &mut self.steps);
        let checkpoint = promoting.record().checkpoint.clone();
        let primary = outgoing_primary(clusters, assessment, &checkpoint);
        let opening = run_step(clusters, Step::Open, open_standby::open(promoting, steps)).await?;
        let inspecting = async {
            let opened = opening.inspect(promoting, primary, steps).await?;
            inspect::report(clusters, assessment, promoting, opened, steps).await
        };
        let mut report = run_step(clusters, Step::Inspect, inspecting).await?;
        let enabling = async {
            let _turn = clusters.group.turn().await;
            Ok(promoting.enable_auth().await?)
        };
        report.is_open_to_anybody = run_step(clusters, Step::EnableAuth, enabling).await?;
        let frozen_at = self.switchover.and_then(|it| it.frozen_at);
        let pause = frozen_at.map(|at| Instant::now() - at);
        let handing_over = async {
            let moving = Box::pin(hook::move_clients(clusters, assessment, &checkpoint));
            let guarding = Box::pin(hand_over_leases(clusters, assessment, promoting));
            let (on_open, unguarded, raised) = future::join3(moving, guarding, index.raise()).await;
            raised.into_iter().for_each(|it| report_raise(steps, it));
            unguarded
                .into_iter()
                .for_each(|it| steps.warning(it.0, it.1));
            Ok(on_open)
        };
        let on_open = run_step(clusters, Step::HandOver, handing_over).await?;
        Ok(PromotionReport {
            brought_over: self.recovered,
            on_open,
            seconds_without_writes: pause.map(|pause| pause.as_secs_f64()),
            steps: self.steps.into_done(),
            ..report
        })
    }

    /// The hints for a standby that lacks something that the frozen primary has. A switchover that
    /// this command began needs none, because it rolls back.
    fn choices(&self) -> Message {
        if self.switchover.is_some() && self.assessment.promotion.is_none() {
            return Message::default();
        }
        let accept = Command::syncer("promote --accept-loss");
        if !self.clusters.group.can_abort() {
            return message!["; hint: open the standby as it is with ", accept];
        }
        message![
            "; hint: return to the primary with ",
            Command::syncer("switch --abort"),
            ", or open the standby as it is with ",
            accept
        ]
    }
}
