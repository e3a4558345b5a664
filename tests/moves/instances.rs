//! Runs real instances of `etcd-syncer run`, restarts them as an operator would, and reads their
//! status.

use std::convert::Infallible;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use etcd_syncer::config::{Config, RunArgs, SourceConfig};
use etcd_syncer::daemon::Instance;
use etcd_syncer::source::{Configured, Control, Environment, OpenSource};
use etcd_syncer::status::Board;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;
use tracing::Instrument as _;

use crate::learner::Learner;
use crate::network::{PRIMARY_URL, Process, Role, STANDBY_URL};
use crate::scenario::Source;
use crate::world::World;

const RESTART_AFTER: Duration = Duration::from_secs(3);

/// Parses options as the command line does.
pub(crate) fn parse<T: clap::Args>(options: &[String]) -> T {
    let command = T::augment_args(clap::Command::new("etcd-syncer").no_binary_name(true));
    T::from_arg_matches(&command.try_get_matches_from(options).unwrap()).unwrap()
}

/// Starts the instances of all streams, each with a data directory in `directory`.
pub(crate) fn start(world: &Arc<World>, directory: &Path) {
    for stream in world.streams() {
        for number in 0..world.scenario.instances {
            let config = config(world, stream, &directory.join(format!("{stream}{number}")));
            let span = tracing::info_span!("instance", stream, number);
            tokio::spawn(supervise(Arc::clone(world), config).instrument(span));
        }
    }
}

fn config(world: &World, stream: &str, data_dir: &Path) -> Config {
    let scenario = &world.scenario;
    let mut options = vec![
        format!("--primary-endpoints={PRIMARY_URL}"),
        format!("--standby-endpoints={STANDBY_URL}"),
        format!("--stream={stream}"),
        format!("--data-dir={}", data_dir.display()),
        // The stand-in for the learner needs no peer URLs.
        "--source=watch".to_owned(),
    ];
    let mut add = |is_wanted: bool, option: String| options.extend(is_wanted.then_some(option));
    add(scenario.streams > 1, format!("--include-prefix=/{stream}/"));
    add(scenario.instances_stay, "--after-promotion=stay".to_owned());
    add(scenario.has_merged, "--exact-replay-max=0s".to_owned());
    parse::<RunArgs>(&options).check().unwrap()
}

/// Starts the instance again whenever it is killed, or exits although the standby is not open.
async fn supervise(world: Arc<World>, config: Config) {
    while !world.state().needs_snapshot {
        let process = Process::start(&world, Role::Instance);
        let has_exited = process.run(Box::pin(run(&process, config.clone()))).await;
        if has_exited.is_some() && world.opened_in(&config.replica.stream).is_some() {
            return;
        }
        world.heal_after(RESTART_AFTER + config.lock_ttl);
        sleep(RESTART_AFTER).await;
    }
}

async fn run(process: &Process, mut config: Config) {
    process.connect_through(&mut config.standby);
    process.connect_through(config.primary.as_mut().unwrap());
    if let SourceConfig::Watch(primary, _) = &mut config.source {
        process.connect_through(primary);
    }
    let source: Box<dyn OpenSource> = match process.world.scenario.source {
        Source::Learner => Box::new(Learner(process.clone())),
        Source::Watch => Box::new(Configured),
    };
    let control = Control::new(Board::new(&config.replica.stream, String::new(), vec![]));
    let env = Environment::new(config, control, CancellationToken::new());
    let board = Arc::clone(env.board());
    // Ends the tasks of a killed instance.
    let _shutdown = env.shutdown.clone().drop_guard();
    let instance = Instance::new(env, source, &prometheus::Registry::new()).unwrap();
    tokio::select! {
        biased;
        exit = Box::pin(instance.run()) => tracing::info!("exited: {exit:?}"),
        never = read_status(&process.world, &board) => match never {},
    }
}

/// Records the locks that the status lists as expired.
async fn read_status(world: &World, board: &Board) -> Infallible {
    let mut page = board.promotion.subscribe();
    loop {
        page.changed().await.unwrap();
        let page = page.borrow();
        for lease in page.leases.iter().filter(|lease| lease.has_expired) {
            world.state().warnings.extend(lease.keys.iter().cloned());
        }
    }
}
