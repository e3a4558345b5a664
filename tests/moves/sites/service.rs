//! Runs the instances. Only a kill or a reboot ends one, and it then starts with the same options.

use std::sync::Arc;
use std::time::Duration;

use etcd_syncer_config::Config;
use etcd_syncer_daemon::{Current, Instance, board_for};
use etcd_syncer_source::{Configured, Context, Control};
use etcd_syncer_status::{Board, Page};
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;
use tracing::Instrument as _;

use super::network::Process;
use super::world::{BOTH, STREAM, World};

const RESTART_AFTER: Duration = Duration::from_secs(3);

pub(super) async fn run_all(world: &Arc<World>) {
    let count = 1 + usize::from(world.seed.is_multiple_of(5));
    let services = (0..count)
        .map(|number| supervise(world, number).instrument(tracing::info_span!("instance", number)));
    futures_util::future::join_all(services).await;
}

pub(super) fn reboot(world: &World) {
    let mut state = world.state();
    std::mem::take(&mut state.power).cancel();
    state.healed_at = state.healed_at.max(Instant::now() + RESTART_AFTER);
}

pub(super) fn pages(world: &World) -> Vec<Page> {
    let instances = &world.state().instances;
    instances.iter().map(|current| Page::of(current.borrow().board(), Instant::now())).collect()
}

async fn supervise(world: &Arc<World>, number: usize) {
    loop {
        let process = Process {
            world: Arc::clone(world),
            order: None,
            killed: world.state().power.child_token(),
        };
        let data_dir = world.directory.join(format!("instance{number}"));
        let mut directions =
            BOTH.map(|standby| Config { data_dir: data_dir.clone(), ..process.config(standby) });
        // The order of the sites in the file means nothing.
        directions.rotate_left((world.seed as usize + number) % 2);
        let [config, reverse] = directions;
        let control =
            Control::new(board_for(&config, &Board::new(STREAM, String::new(), Vec::new())));
        let current = Current::new(Arc::clone(&control));
        world.state().instances.push(current.clone());
        let env = Context::new(config, control, CancellationToken::new());
        let shutdown = env.stop.clone();
        let instance =
            Instance::new(env, Box::new(Configured), &prometheus::Registry::new()).unwrap();
        let following = Box::pin(instance.follow_roles(Some(&reverse), &current, Instance::run));
        let exit = process.killed.run_until_cancelled(following).await;
        require!(world, exit.is_none(), "the service has exited: {exit:?}");
        shutdown.cancel();
        world.state().instances.retain(|other| !other.same_channel(&current));
        sleep(RESTART_AFTER).await;
    }
}
