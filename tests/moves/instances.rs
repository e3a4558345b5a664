//! Runs real instances of `etcd-syncer run`, restarts them as an operator would, and reads their
//! status.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use etcd_syncer_base::exit::Cause;
use etcd_syncer_base::text::Side;
use etcd_syncer_config::{Config, RunArgs, SourceConfig};
use etcd_syncer_daemon::Instance;
use etcd_syncer_source::{Configured, Context, Control, OpenSource};
use etcd_syncer_status::Board;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;
use tracing::Instrument as _;

use crate::checks;
use crate::learner::Learner;
use crate::process::{Process, Role};
use crate::scenario::{Source, Start};
use crate::world::{Site, World};

const RESTART_AFTER: Duration = Duration::from_secs(3);

/// An instance that is restarted until it exits after a promotion.
#[derive(Clone)]
pub(crate) struct Service {
    pub(crate) name: Name,
    /// The status of its latest process.
    pub(crate) board: Option<Arc<Board>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Name {
    pub(crate) primary: Site,
    pub(crate) stream: &'static str,
    number: usize,
}

impl std::fmt::Display for Name {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}{}-from-{:?}", self.stream, self.number, self.primary)
    }
}

/// Parses options as the command line does.
pub(crate) fn parse<T: clap::Args>(options: &[String]) -> T {
    let command = T::augment_args(clap::Command::new("etcd-syncer").no_binary_name(true));
    T::from_arg_matches(&command.try_get_matches_from(options).unwrap()).unwrap()
}

/// Starts the instances of the current direction, except those that still run.
pub(crate) fn start(world: &Arc<World>) {
    let primary = world.site(Side::Primary);
    let services = &mut world.state().services;
    for stream in world.streams() {
        for number in 0..world.scenario.instances {
            let name = Name { primary, stream, number };
            if services.iter().all(|service| service.name != name) {
                services.push(Service { name, board: None });
                let span = tracing::info_span!("instance", %name);
                tokio::spawn(supervise(Arc::clone(world), name).instrument(span));
            }
        }
    }
}

/// The status of each instance of a stream in the current direction.
pub(crate) fn boards(world: &World, stream: &str) -> Vec<Arc<Board>> {
    let mut services = world.state().services.clone();
    services.retain(|service| {
        service.name.stream == stream && world.side(service.name.primary) == Side::Primary
    });
    services.into_iter().filter_map(|service| service.board).collect()
}

fn config(world: &World, name: Name) -> Config {
    let scenario = &world.scenario;
    let stream = name.stream;
    let mut options = vec![
        format!("--primary-endpoints={}", name.primary.url()),
        format!("--standby-endpoints={}", name.primary.other().url()),
        format!("--stream={stream}"),
        format!("--data-dir={}/{name}", world.directory.display()),
        // The stand-in for the learner needs no peer URLs.
        "--source=watch".to_owned(),
    ];
    let mut add = |is_wanted: bool, option: String| options.extend(is_wanted.then_some(option));
    add(scenario.streams > 1, format!("--include-prefix=/{stream}/"));
    add(scenario.instances_stay, "--after-promotion=stay".to_owned());
    add(scenario.start == Start::CopyWithAnyRevisions, "--revisions=any".to_owned());
    add(scenario.has_merged, "--exact-replay-max=0s".to_owned());
    parse::<RunArgs>(&options).check().unwrap()
}

/// Starts the instance again whenever it is killed, or exits although the standby is not open.
async fn supervise(world: Arc<World>, name: Name) {
    let config = config(&world, name);
    loop {
        let process = Process::start(&world, Role::Instance, None);
        let running = Box::pin(run(&process, name, config.clone()));
        if let Some(cause) = process.run(running).await {
            checks::guard::exit(&world, name);
            // An instance of an earlier direction rightly refuses a rebuilt cluster at every start.
            let is_refused =
                cause == Some(Cause::StandbyNotEmpty) && world.history().is_primary_replaced();
            // An instance that was cut off throughout the next move finds its earlier promotion.
            let is_outdated =
                cause == Some(Cause::AlreadyPromoted) && world.side(name.primary) != Side::Primary;
            if is_refused || is_outdated || world.serving(name.stream) != name.primary {
                return world.state().services.retain(|service| service.name != name);
            }
        }
        world.heal_after(RESTART_AFTER);
        sleep(RESTART_AFTER).await;
        world.until_booted().await;
        world.heal_after(config.lock_ttl);
    }
}

/// Returns the cause of a failure.
async fn run(process: &Process, name: Name, mut config: Config) -> Option<Cause> {
    process.connect_through(config.standby.as_mut().unwrap());
    process.connect_through(config.primary.as_mut().unwrap());
    if let SourceConfig::Watch(primary, _) = &mut config.source {
        process.connect_through(primary);
    }
    let source: Box<dyn OpenSource> = match process.world.scenario.source {
        Source::Learner => Box::new(Learner { process: process.clone(), primary: name.primary }),
        Source::Watch => Box::new(Configured),
    };
    let control = Control::new(Board::new(name.stream, String::new(), vec![]));
    let env = Context::new(config, control, CancellationToken::new());
    let board = Arc::clone(env.board());
    for service in &mut process.world.state().services {
        if service.name == name {
            service.board = Some(Arc::clone(&board));
        }
    }
    // Ends the tasks of a killed instance.
    let _shutdown = env.stop.clone().drop_guard();
    let instance = Instance::new(env, source, &prometheus::Registry::new()).unwrap();
    tokio::select! {
        biased;
        exit = Box::pin(instance.run()) => {
            tracing::info!("exited: {exit:?}");
            exit.err().map(|error| error.cause)
        }
        never = read_status(&process.world, name, &board) => match never {},
    }
}

/// Records the locks that the status lists as expired.
async fn read_status(world: &World, name: Name, board: &Board) -> Infallible {
    let mut page = board.facts.promotion.subscribe();
    loop {
        page.changed().await.unwrap();
        let page = page.borrow();
        checks::guard::status_changed(world, name, &page);
        for lease in page.leases.iter().filter(|lease| lease.has_expired) {
            world.history().warnings.extend(lease.keys.iter().cloned());
        }
    }
}
