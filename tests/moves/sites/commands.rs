//! Runs one real command as the command line does, without the output.

use std::sync::Arc;
use std::time::Duration;

use etcd_syncer_attach::mark_standby;
use etcd_syncer_base::exit::Fatal;
use etcd_syncer_base::text::Command;
use etcd_syncer_command::sites::Surveyor;
use etcd_syncer_config::{Fencing, Hook};
use etcd_syncer_moves::rejoin::{Learner as _, Rejoin, RejoinOptions};
use etcd_syncer_moves::step_timings::FinishedStep;
use etcd_syncer_moves::{AsIs, Clusters, Margins, Move, MoveKind};
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;
use tracing::Instrument as _;

use super::checks;
use super::learner::{ListedLearner, URLS};
use super::network::Process;
use super::revisions::known_to_clients;
use super::world::{BOTH, STREAM, World, is_standby_at, name};
use crate::checks::contents::replicated_revision;
use crate::clock::time_of_day;
use crate::world::Site;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Verb {
    Attach,
    Switch,
    Promote,
    Force,
    AcceptLoss,
    AsIs,
    Abort,
    Rejoin,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Order {
    pub(super) verb: Verb,
    pub(super) to: Site,
}

impl Verb {
    pub(super) fn to(self, to: Site) -> Order {
        Order { verb: self, to }
    }

    pub(super) fn moves_clients(self) -> bool {
        matches!(self, Self::Switch | Self::Promote | Self::Force | Self::AcceptLoss | Self::AsIs)
    }
}

impl Order {
    /// The site that the operator wants as the primary.
    pub(super) fn primary(self) -> Site {
        if self.verb.moves_clients() { self.to } else { self.to.other() }
    }

    fn parse(command: &Command) -> Self {
        let words = Vec::from_iter(command.words());
        let verb = match words[1..] {
            ["attach", _] => Verb::Attach,
            ["rejoin", _] => Verb::Rejoin,
            ["switch", "--abort", _] => Verb::Abort,
            ["promote", _] | ["promote", "--fence-primary", _] => Verb::Promote,
            ["promote", "--force", _] => Verb::Force,
            ["promote", .., "--accept-loss", _] => Verb::AcceptLoss,
            ["promote", "--as-is", _] => Verb::AsIs,
            _ => panic!("unknown advice: {command}"),
        };
        verb.to(BOTH.into_iter().find(|site| words.last().unwrap().ends_with(name(*site))).unwrap())
    }

    fn process(self, world: &Arc<World>) -> Process {
        Process { world: Arc::clone(world), order: Some(self), killed: CancellationToken::new() }
    }

    /// Returns true on success. The operator confirms after `hesitation`.
    pub(super) async fn run(self, world: &Arc<World>, hesitation: Duration) -> bool {
        let process = self.process(world);
        let started = Instant::now();
        let span = tracing::info_span!("command", verb = ?self.verb, to = ?self.to);
        span.in_scope(|| tracing::info!("started"));
        let running = Box::pin(self.execute(&process, hesitation)).instrument(span.clone());
        let result = process.killed.run_until_cancelled(running).await;
        process.killed.cancel();
        let _entered = span.enter();
        let is_done = matches!(result, Some(Ok(())));
        tracing::info!(
            "ended: {:?}",
            result.map(|result| result.map_err(|error| error.to_string()))
        );
        let has_run_hook = std::fs::remove_file(self.hook_file(world)).is_ok();
        if has_run_hook || is_done && self.verb.moves_clients() {
            checks::clients_were_sent(world, self.to, started + hesitation);
        }
        is_done
    }

    fn hook_file(self, world: &World) -> std::path::PathBuf {
        world.directory.join(format!("{:?}-{}", self.verb, name(self.to)))
    }

    async fn execute(self, process: &Process, hesitation: Duration) -> Result<(), Fatal> {
        let clusters = self.clusters(process);
        match self.verb {
            Verb::Attach => {
                let learner = ListedLearner::of(clusters.primary.unwrap());
                learner.attach(&URLS.map(str::to_owned)).await?;
                mark_standby(&process.config(self.to)).await
            }
            Verb::Abort => Box::pin(Move::abort(clusters, MoveKind::Switchover, false, show)).await,
            Verb::AsIs => {
                let plan = AsIs::check(clusters).await?;
                sleep(hesitation).await;
                Box::pin(plan.execute(show)).await.map(drop)
            }
            Verb::Rejoin => {
                let directory = process.world.directory.clone();
                let mut options = RejoinOptions::new(
                    clusters.standby,
                    clusters.primary.unwrap(),
                    clusters.stream,
                    directory,
                );
                // The fake counts no rejected writes.
                options.quiet_period = Duration::ZERO;
                options.clock = clusters.clock;
                options.learner = Some(Arc::new(ListedLearner::of(options.primary.clone())));
                let plan = Box::pin(Rejoin::check(options)).await?;
                sleep(hesitation).await;
                Box::pin(plan.execute(show)).await.map(drop)
            }
            Verb::Switch | Verb::Promote | Verb::Force | Verb::AcceptLoss => {
                let kind = if self.verb == Verb::Switch {
                    MoveKind::Switchover
                } else {
                    MoveKind::Failover
                };
                let plan = Box::pin(Move::check(clusters, kind, false)).await?;
                sleep(hesitation).await;
                let signal = plan.announce().await;
                let moved = Box::pin(plan.execute(|_, step| show(step))).await;
                signal.end().await;
                moved.map(drop)
            }
        }
    }

    fn clusters(self, process: &Process) -> Clusters {
        let world = &process.world;
        let config = process.config(self.to);
        let mut clusters = Clusters::of_standby(config.standby.unwrap(), STREAM.to_owned());
        clusters.primary = config.primary;
        clusters.clock = time_of_day(world.started, world.state().skipped);
        clusters.force =
            matches!(self.verb, Verb::Switch | Verb::Abort | Verb::Force | Verb::AcceptLoss);
        clusters.recovery.accepts_loss = self.verb == Verb::AcceptLoss;
        if !matches!(self.verb, Verb::Switch | Verb::Abort) {
            clusters.handover.fencing = Fencing::Always;
        }
        clusters.handover.are_numbers_unused = true;
        clusters.handover.on_open = world.has_hooks.then(|| Hook {
            command: format!(": > '{}'", self.hook_file(world).display()),
            timeout: Duration::from_secs(10),
        });
        clusters.margins = self.margins(world);
        clusters
    }

    /// Margins that cover what the clients have seen, because the real clock, from which a failover
    /// estimates that, hardly moves during a run.
    fn margins(self, world: &World) -> Margins {
        let seen = known_to_clients(world).revision;
        let site = world.cluster(self.to);
        let replicated = match is_standby_at(&site, self.to) {
            true => replicated_revision(&site, STREAM),
            false => site.store.revision,
        };
        let unseen_max = 5 + u32::try_from(seen - replicated).unwrap_or(0);
        // `--as-is` must read an intact site's revision, or else use the largest margin.
        let can_read = self.verb == Verb::AsIs && world.state().erased.is_none();
        Margins {
            entries: 1,
            unseen_revisions: if can_read { 5 } else { unseen_max },
            idle_rate: 1,
            unseen_max: unseen_max.max(200),
            later_revisions: 1,
        }
    }
}

fn show(step: &FinishedStep) {
    tracing::info!("{}: {}", step.id, step.what);
}

/// The commands that `status` suggests for the roles.
pub(super) async fn advice(world: &Arc<World>) -> Vec<Order> {
    let config = Verb::Attach.to(Site::B).process(world).config(Site::B);
    let advice = Surveyor::new(config.primary.as_ref(), &config.standby.unwrap(), STREAM)
        .read()
        .await
        .advice();
    tracing::info!("status: {advice}");
    advice.commands().map(Order::parse).collect()
}
