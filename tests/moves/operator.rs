//! The operator: runs the real commands, and follows their advice until the move has ended.

use std::sync::Arc;
use std::time::Duration;

use etcd_syncer::command::switchover::step_timings::{FinishedStep, StepKind};
use etcd_syncer::command::switchover::{Clusters, Margins, Move, MoveKind, PromotionReport};
use etcd_syncer::config::{PrimaryArgs, StandbyArgs};
use etcd_syncer::exit::Fatal;
use futures_util::stream::{self, StreamExt as _};
use tokio::sync::mpsc::UnboundedReceiver;
use tokio::time::{sleep, timeout};
use tracing::Instrument as _;

use crate::checks;
use crate::instances::parse;
use crate::network::{PRIMARY_URL, Process, Role, STANDBY_URL};
use crate::scenario::{Situation, Verb};
use crate::world::World;

/// The time within which a command ends, for a small database: see docs/guarantees.md.
const COMMAND_MAX: Duration = Duration::from_secs(120);
/// How many commands the advice may take, once no fault is in effect.
const ATTEMPTS_MAX: usize = 6;

pub(crate) enum Outcome {
    Moved(Vec<PromotionReport>),
    Aborted,
    Failed(Fatal),
    Killed,
}

/// Runs a command, and then whatever the last command advised. Among several choices, the operator
/// always takes the first or always the last, so that each must work by itself.
pub(crate) async fn follow_advice(world: &Arc<World>, mut verb: Verb) {
    let (situation, mut attempts) = (world.scenario.situation, 0);
    while attempts < ATTEMPTS_MAX {
        attempts += usize::from(world.is_healed());
        let advice = match run(world, Role::Operator, verb).await {
            Outcome::Moved(_) => return,
            Outcome::Aborted if situation == Situation::Switchover => return,
            Outcome::Aborted => vec![situation.command()],
            // As the runbooks say.
            Outcome::Killed => vec![Verb::Abort, verb],
            Outcome::Failed(error) => advice(&error, verb, situation.command()),
        };
        let cannot_resume = world.state().needs_snapshot && world.primary.lock().accepts_writes();
        if cannot_resume || world.state().is_unchecked {
            return;
        }
        verb = match world.scenario.prefers_abort {
            true => advice[0],
            false => advice[advice.len() - 1],
        };
        // The operator waits longer while something is visibly broken.
        let pause = if world.is_healed() { 2 } else { 15 };
        sleep(Duration::from_secs(pause)).await;
    }
    let detail = || format!("{ATTEMPTS_MAX} commands failed without a fault");
    world.require(false, "the advice leads to an end", detail);
}

/// The commands that an error suggests. Without any, the operator tries again.
fn advice(error: &Fatal, last: Verb, first: Verb) -> Vec<Verb> {
    let mut advice = Vec::new();
    for command in error.message.commands().map(ToString::to_string) {
        if command.contains("--abort") {
            advice.push(Verb::Abort);
        }
    }
    if error.message.contains("--accept-loss") {
        advice.push(Verb::PromoteAcceptingLoss);
    }
    let is_lost = first == Situation::LostPrimary.command();
    if error.message.contains("cannot abort")
        || is_lost && error.message.contains("if the primary is lost")
    {
        advice.push(first);
    } else if advice.is_empty() || error.message.contains("command again") {
        advice.push(last);
    }
    advice
}

/// The second operator, who runs each command that a fault asks for. Commands are not `Send`, so
/// the network cannot spawn them.
pub(crate) async fn interfere(world: &Arc<World>, mut verbs: UnboundedReceiver<Verb>) {
    let verbs = stream::poll_fn(|cx| verbs.poll_recv(cx));
    let run = async |verb| {
        if let Outcome::Failed(_) | Outcome::Killed = run(world, Role::SecondOperator, verb).await {
            world.state().is_left_unfinished = true;
        }
    };
    verbs.for_each_concurrent(None, run).await;
}

/// Runs one command, and checks its statements.
pub(crate) async fn run(world: &Arc<World>, role: Role, verb: Verb) -> Outcome {
    let span = tracing::info_span!("command", ?role, ?verb);
    let (process, before) = (Process::start(world, role), world.state().commands);
    world.state().commands.0 += 1;
    let running = timeout(COMMAND_MAX, Box::pin(command(&process, verb)));
    let ended = process.run(running).instrument(span.clone()).await;
    let _entered = span.enter();
    let detail = || format!("{verb:?} still runs after {COMMAND_MAX:?}");
    world.require(!matches!(ended, Some(Err(_))), "a command ends", detail);
    let outcome = match ended {
        Some(Ok(outcome)) => outcome.unwrap_or_else(Outcome::Failed),
        Some(Err(_)) | None => Outcome::Killed,
    };
    match &outcome {
        Outcome::Moved(_) => tracing::info!("moved"),
        Outcome::Aborted => tracing::info!("aborted"),
        Outcome::Failed(error) => tracing::info!("error: {}", error.message.to_lines()),
        Outcome::Killed => tracing::info!("killed"),
    }
    let was_alone = before.0 == before.1 && world.state().commands.0 == before.0 + 1;
    checks::statements(world, &outcome, was_alone);
    world.state().commands.1 += 1;
    world.shorten_faults();
    outcome
}

/// Does what the command line does, without the output.
async fn command(process: &Process, verb: Verb) -> Result<Outcome, Fatal> {
    let world = &process.world;
    let (mut options, is_all) = (options(process), world.scenario.streams > 1);
    let mut kind = MoveKind::Failover;
    match verb {
        Verb::Switch | Verb::Abort => (kind, options.force) = (MoveKind::Switchover, true),
        Verb::Promote { force, fence } => {
            (options.force, options.handover.fences_primary) = (force, fence);
        }
        Verb::PromoteAcceptingLoss => {
            options.recovery.accepts_loss = true;
            if let Verb::Promote { force, fence } = world.scenario.situation.command() {
                (options.force, options.handover.fences_primary) = (force, fence);
            }
        }
    }
    let show = |stream: &str, step: &FinishedStep| {
        tracing::info!("{stream}: {}", step.what);
        if !step.id.starts_with("checkpoint-") {
            world.state().last_step = step.id;
        }
        if step.kind == StepKind::Warning {
            world.state().warnings.insert(step.what.clone());
        }
    };
    if verb == Verb::Abort {
        let aborting = Move::abort(options, kind, is_all, |step| show("all", step));
        return Box::pin(aborting).await.map(|()| Outcome::Aborted);
    }
    let plan = Box::pin(Move::check(options, kind, is_all)).await?;
    let is_unchecked = plan
        .checks
        .iter()
        .any(|it| !it.assessment.primary.has_quorum());
    if kind == MoveKind::Failover && world.scenario.situation == Situation::Switchover {
        world.state().is_unchecked |= is_unchecked;
    }
    let signal = plan.announce().await;
    let reports = Box::pin(plan.execute(show)).await;
    signal.end().await;
    reports.map(Outcome::Moved)
}

fn options(process: &Process) -> Clusters {
    let standby: StandbyArgs = parse(&[format!("--standby-endpoints={STANDBY_URL}")]);
    let primary: PrimaryArgs = parse(&[format!("--primary-endpoints={PRIMARY_URL}")]);
    let mut primary = primary.check(standby.min_version()).unwrap().unwrap();
    let mut standby = standby.check().unwrap();
    process.connect_through(&mut primary);
    process.connect_through(&mut standby);
    Clusters {
        primary: Some(primary),
        margins: Margins {
            entries: 1,
            unseen_revisions: 1,
            later_revisions: 1,
        },
        ..Clusters::of_standby(standby, process.world.streams()[0].to_owned())
    }
}
