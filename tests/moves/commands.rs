//! Runs one real command as the command line does, without the output.

use std::sync::Arc;
use std::time::Duration;

use etcd_syncer_base::exit::{Aftermath, Fatal};
use etcd_syncer_base::text::Side;
use etcd_syncer_config::Fencing;
use etcd_syncer_config::{PrimaryArgs, StandbyArgs};
use etcd_syncer_moves::rejoin::{Rejoin, RejoinOptions, RejoinReport};
use etcd_syncer_moves::step_timings::{FinishedStep, StepKind};
use etcd_syncer_moves::{Clusters, Margins, Move, MoveKind, PromotionReport, hold_leases};
use tokio::time::timeout;
use tracing::Instrument as _;

use crate::checks::contents::replicated_revision;
use crate::instances::{NO_PEER_PORT, parse};
use crate::process::{Process, Role};
use crate::scenario::Verb;
use crate::world::World;
use crate::{checks, hook};

/// The time within which a command ends, for a small database: see docs/reference/guarantees.md.
const COMMAND_MAX: Duration = Duration::from_secs(120);
/// More than one tenant writes in that time.
const WRITES_MAX: u32 = 80;
/// Longer than the TTL of a dead client's lock.
pub(crate) const HOLD: Duration = Duration::from_secs(10);
/// How long a cut outlasts a command, so that the next command meets it too.
const CUTS_REMAIN: Duration = Duration::from_secs(12);

pub(crate) enum Outcome {
    Moved(Vec<PromotionReport>),
    Rejoined(Box<RejoinReport>),
    Aborted,
    Failed(Fatal),
    Killed,
}

/// An outcome without its details.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Ending {
    Moved,
    Rejoined,
    Aborted,
    Failed(Option<Aftermath>),
    Killed,
}

impl Outcome {
    fn ending(&self) -> Ending {
        match self {
            Self::Moved(_) => Ending::Moved,
            Self::Rejoined(_) => Ending::Rejoined,
            Self::Aborted => Ending::Aborted,
            Self::Failed(error) => Ending::Failed(error.aftermath),
            Self::Killed => Ending::Killed,
        }
    }
}

/// Runs one command, and checks its statements.
pub(crate) async fn run(world: &Arc<World>, role: Role, verb: Verb) -> Outcome {
    let process = Process::start(world, role, Some(verb));
    let span = tracing::info_span!("command", id = process.id);
    span.in_scope(|| tracing::info!("{role:?} runs {verb:?}"));
    let starts_alone = world.state().running_commands == 0;
    world.state().running_commands += 1;
    world.history().commands.push(verb);
    let started_commands = world.history().commands.len();
    let running = timeout(COMMAND_MAX, Box::pin(execute(&process, verb)));
    let ended = process.run(running).instrument(span.clone()).await;
    let _entered = span.enter();
    require!(world, !matches!(ended, Some(Err(_))), "{verb:?} does not end");
    let outcome = match ended {
        Some(Ok(outcome)) => outcome.unwrap_or_else(Outcome::Failed),
        Some(Err(_)) | None => Outcome::Killed,
    };
    if let Outcome::Failed(error) = &outcome {
        tracing::info!("error: {}", error.message.to_lines());
        if error.message.id() == Some("leases-expired") {
            world.history().warnings.insert(error.to_string());
        }
    }
    tracing::info!("{:?}", outcome.ending());
    let was_alone = starts_alone && world.history().commands.len() == started_commands;
    checks::outcomes::check(&process, &outcome, was_alone);
    world.state().endings.push(outcome.ending());
    world.state().running_commands -= 1;
    if world.state().running_commands == 0 {
        world.shorten_cuts(CUTS_REMAIN);
    }
    outcome
}

async fn execute(process: &Process, verb: Verb) -> Result<Outcome, Fatal> {
    let mut options = options(process);
    let is_all = process.world.scenario.streams > 1;
    match verb {
        Verb::Switch => {
            options.force = true;
            Box::pin(move_clients(process, options, MoveKind::Switchover)).await
        }
        Verb::Promote { force, fence, accept_loss } => {
            options.force = force;
            options.handover.fencing = if fence { Fencing::Always } else { Fencing::Never };
            options.recovery.accepts_loss = accept_loss;
            Box::pin(move_clients(process, options, MoveKind::Failover)).await
        }
        Verb::Abort => {
            options.force = true;
            process.notes().is_confirmed = true;
            let show = |step: &FinishedStep| show(process, step);
            Box::pin(Move::abort(options, MoveKind::Switchover, is_all, show)).await?;
            Ok(Outcome::Aborted)
        }
        Verb::Failback { force } => {
            let Clusters { standby, primary, stream, clock, .. } = options;
            let directory = process.world.failback_directory();
            let mut options = RejoinOptions::new(standby, primary.unwrap(), stream, directory);
            // The fake counts no rejected writes.
            options.quiet_period = Duration::ZERO;
            options.force = force;
            options.clock = clock;
            let failback = Box::pin(Rejoin::check(options)).await?;
            checks::failback::confirmed(process);
            process.notes().is_confirmed = true;
            let report = Box::pin(failback.execute(|step| show(process, step))).await?;
            Ok(Outcome::Rejoined(Box::new(report)))
        }
    }
}

async fn move_clients(
    process: &Process,
    options: Clusters,
    kind: MoveKind,
) -> Result<Outcome, Fatal> {
    let scenario = &process.world.scenario;
    let plan = Box::pin(Move::check(options, kind, scenario.streams > 1)).await?;
    process.notes().is_confirmed = true;
    let signal = plan.announce().await;
    let moving = async {
        let reports = Box::pin(plan.execute(|_, step| show(process, step))).await?;
        if scenario.holds_leases {
            plan.streams.check(async |clusters| hold_leases(clusters, HOLD).await).await?;
        }
        Ok(Outcome::Moved(reports))
    };
    let outcome = Box::pin(moving).await;
    signal.end().await;
    outcome
}

fn show(process: &Process, step: &FinishedStep) {
    tracing::info!("{}: {}", step.id, step.what);
    process.notes().steps.push(step.id);
    if step.kind == StepKind::Warning {
        process.world.history().warnings.insert(step.what.to_string());
    }
}

fn options(process: &Process) -> Clusters {
    // A failback names the clusters by their new roles.
    let from = process.world.site(match process.is_failback() {
        true => Side::Standby,
        false => Side::Primary,
    });
    let endpoints = format!("--standby-endpoints={}", from.other().url());
    let standby: StandbyArgs = parse(&[endpoints, NO_PEER_PORT.to_owned()]);
    let primary: PrimaryArgs = parse(&[format!("--primary-endpoints={}", from.url())]);
    let mut primary = primary.check(standby.min_version()).unwrap().unwrap();
    let mut standby = standby.check().unwrap();
    process.connect_through(&mut primary);
    process.connect_through(&mut standby);
    let mut options = Clusters::of_standby(standby, process.world.streams()[0].to_owned());
    options.primary = Some(primary);
    options.clock = crate::clock::time_of_day(process.world.started, Duration::ZERO);
    // Stray writes, aborted moves and other streams all leave keys with other revisions.
    options.handover.are_numbers_unused = true;
    options.handover.on_open = hook::option(process);
    options.margins = margins(process);
    options
}

/// Margins that cover what the clients write, and little more, because each revision is a call.
fn margins(process: &Process) -> Margins {
    let world = &process.world;
    // A failover estimates these revisions from the time without contact. It reads that time from
    // the real clock, which hardly moves during a run.
    let standby = world.standby();
    let replicated = world.streams().iter().map(|stream| replicated_revision(&standby, stream));
    let unreplicated = world.primary().store.revision - replicated.min().unwrap();
    // Clients keep writing during a forced failover, and a fault may then stop the primary.
    let is_forced = matches!(process.verb, Some(Verb::Promote { force: true, .. }));
    let tenants = world.streams().len() as u32 + 1;
    let later = if is_forced && !world.scenario.has_no_faults() { WRITES_MAX * tenants } else { 0 };
    let unseen_revisions = 5 + u32::try_from(unreplicated).unwrap_or(0) + later;
    Margins {
        entries: 1,
        unseen_revisions,
        idle_rate: 1,
        unseen_max: 200 + unseen_revisions,
        later_revisions: 1,
    }
}
