//! Runs real instances of `etcd-syncer run`, restarts them as an operator would, and reads their
//! status.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use etcd_syncer_config::{Config, RunArgs, SourceConfig};
use etcd_syncer_daemon::{Current, Instance, board_for};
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

/// An instance that is restarted whenever it ends.
pub(crate) struct Service {
    name: Name,
    /// The status of its latest process.
    current: Option<Current>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Name {
    pub(crate) stream: &'static str,
    number: usize,
}

impl std::fmt::Display for Name {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}{}", self.stream, self.number)
    }
}

/// The simulated network has only client ports, so a peer port would use the real one.
pub(crate) const NO_PEER_PORT: &str = "--ordered-writes=off";

/// Parses options as the command line does.
pub(crate) fn parse<T: clap::Args>(options: &[String]) -> T {
    let command = T::augment_args(clap::Command::new("etcd-syncer").no_binary_name(true));
    T::from_arg_matches(&command.try_get_matches_from(options).unwrap()).unwrap()
}

pub(crate) fn start(world: &Arc<World>) {
    for stream in world.streams() {
        for number in 0..world.scenario.instances {
            let name = Name { stream, number };
            world.state().services.push(Service { name, current: None });
            let span = tracing::info_span!("instance", %name);
            tokio::spawn(supervise(Arc::clone(world), name).instrument(span));
        }
    }
}

/// Restarts the instances with a file that has `sites`, unless they have it already.
pub(crate) async fn convert_to_sites(world: &World) {
    if !std::mem::replace(&mut world.state().has_sites, true) {
        world.kill(Role::Instance);
        sleep(RESTART_AFTER / 2).await;
        world.until_healed().await;
    }
}

/// The status of each instance of a stream.
pub(crate) fn boards(world: &World, stream: &str) -> Vec<Arc<Board>> {
    let services = &world.state().services;
    let of_stream = services.iter().filter(|service| service.name.stream == stream);
    let running = of_stream.filter_map(|service| service.current.as_ref());
    running.map(|current| Arc::clone(current.borrow().board())).collect()
}

fn config(process: &Process, name: Name, primary: Site) -> Config {
    let world = &process.world;
    let scenario = &world.scenario;
    let stream = name.stream;
    let mut options = vec![
        format!("--primary-endpoints={}", primary.url()),
        format!("--standby-endpoints={}", primary.other().url()),
        format!("--stream={stream}"),
        format!("--data-dir={}/{name}", world.directory.display()),
        // The stand-in for the learner needs no peer URLs.
        "--source=watch".to_owned(),
        NO_PEER_PORT.to_owned(),
    ];
    let mut add = |is_wanted: bool, option: String| options.extend(is_wanted.then_some(option));
    add(scenario.streams > 1, format!("--include-prefix=/{stream}/"));
    add(scenario.start == Start::CopyWithAnyRevisions, "--revisions=any".to_owned());
    add(scenario.has_merged, "--exact-replay-max=0s".to_owned());
    let mut config = parse::<RunArgs>(&options).check().unwrap();
    process.connect_through(config.standby.as_mut().unwrap());
    process.connect_through(config.primary.as_mut().unwrap());
    if let SourceConfig::Watch(primary, _) = &mut config.source {
        process.connect_through(primary);
    }
    config.replica.site = world.state().has_sites.then(|| primary.other().name().to_owned());
    config
}

async fn supervise(world: Arc<World>, name: Name) {
    loop {
        let process = Process::start(&world, Role::Instance, None);
        let config = config(&process, name, Site::A);
        let lock_ttl = config.process.lock_ttl;
        if process.run(Box::pin(run(&process, name, config))).await.is_some() {
            checks::guard::exit(&world, name);
        }
        world.heal_after(RESTART_AFTER);
        sleep(RESTART_AFTER).await;
        world.until_booted().await;
        world.heal_after(lock_ttl);
    }
}

async fn run(process: &Process, name: Name, forward: Config) {
    let world = &process.world;
    let has_sites = world.state().has_sites;
    let reverse = has_sites.then(|| config(process, name, Site::B));
    let source: Box<dyn OpenSource> = match world.scenario.source {
        Source::Learner => Box::new(Learner { process: process.clone() }),
        Source::Watch => Box::new(Configured),
    };
    let control =
        Control::new(board_for(&forward, &Board::new(name.stream, String::new(), vec![])));
    let current = Current::new(Arc::clone(&control));
    for service in world.state().services.iter_mut().filter(|service| service.name == name) {
        service.current = Some(current.clone());
    }
    let env = Context::new(forward, control, CancellationToken::new());
    // Ends the tasks of a killed instance.
    let _shutdown = env.stop.clone().drop_guard();
    let instance = Instance::new(env, source, &prometheus::Registry::new()).unwrap();
    let serving = async {
        match &reverse {
            Some(_) => instance.follow_roles(reverse.as_ref(), &current, Instance::run).await,
            None => instance.run().await,
        }
    };
    tokio::select! {
        biased;
        exit = Box::pin(serving) => tracing::info!("exited: {exit:?}"),
        never = read_status(world, &current) => match never {},
    }
}

/// Records the locks that the status lists as expired.
async fn read_status(world: &World, current: &Current) -> Infallible {
    let mut directions = current.subscribe();
    loop {
        let mut page = directions.borrow_and_update().board().facts.promotion.subscribe();
        tokio::select! {
            biased;
            _ = directions.changed() => continue,
            changed = page.changed() => changed.unwrap(),
        }
        let page = page.borrow();
        checks::guard::status_changed(world, &page);
        for lease in page.leases.iter().filter(|lease| lease.has_expired) {
            world.history().warnings.extend(lease.keys.iter().cloned());
        }
    }
}
