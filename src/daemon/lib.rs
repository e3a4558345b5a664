//! `etcd-syncer run`: the one life cycle of a replicating process, for every source.
//!
//! ```text
//! acquire the lock -> connect to the primary -> claim the standby -> replicate -> shut down
//!        ^                                                               |
//!        +---------------- lock lost, or yielded ------------------------+--> halted
//!        |                                                               |
//!        +---- promotion aborted, or rejoined <----------- guard <-------+ promoted
//! ```
//!
//! `lifecycle` runs these steps, while `acquire_and_yield_lock` holds the lock. After a promotion,
//! `old_primary_guard` keeps the old primary from misleading clients. An instance that only
//! archives has no lock, claim or guard. For two named sites, `follow_roles` runs this life cycle
//! in the direction that their records show, and `follow_primary` runs it for a stream that writes
//! into their primary. `tasks` lists the checks and the maintenance that run beside the life cycle.

mod acquire_and_yield_lock;
mod await_ownership;
mod checks;
mod claim_standby;
pub mod cli;
mod data_dir;
mod direction;
mod exact_replay_deadline;
mod flush_standby_log;
mod halts;
mod instance;
mod known_members;
mod lease_signals;
mod lifecycle;
mod note_in_sync;
mod old_primary_guard;
mod process;
mod tasks;

use std::sync::Arc;

use prometheus::Registry;
use tokio_util::sync::CancellationToken;

pub use self::direction::follow_roles::Current;
pub use self::instance::{Instance, board_for};
pub use self::process::sigterm::until_safe_to_stop;
use etcd_syncer_base::etcd::url::first_shared;
use etcd_syncer_base::exit::{Cause, Exit, Fatal, fatal};
use etcd_syncer_config::Config;
use etcd_syncer_replica::progress::dump_state;
use etcd_syncer_source::{Configured, Context, zookeeper};

/// Replicates until `shutdown` is cancelled or the process must exit, and returns the exit code.
/// Publishes its status on the board of `current`. `reverse` is set if the roles may change.
pub async fn run(
    config: Config,
    reverse: Option<Config>,
    current: Current,
    shutdown: CancellationToken,
) -> Result<Exit, Fatal> {
    let control = Arc::clone(&current.borrow());
    let context = Context::new(config, control, shutdown);
    let registry = Registry::new();
    let config = Arc::clone(&context.config);
    let instance = Instance::new(context, Box::new(Configured), &registry)?;
    if let (Some(primary), Some(standby)) = (&config.primary, &config.standby)
        && let Some(url) = first_shared(&standby.endpoints, primary.endpoints.iter())
    {
        return Err(fatal![
            Cause::SameCluster,
            "primary and standby are the same cluster: --primary-endpoints and --standby-endpoints \
             both contain {url}",
            hint = "specify a separate cluster as the standby"
        ]
        .with_id("same-endpoint"));
    }
    if let Some(path) = &config.process.dump_state {
        dump_state::check(path)?;
    }
    let status = std::net::TcpListener::bind(config.process.listen_status).map_err(|error| {
        Fatal::cannot_listen("--listen-status", config.process.listen_status, &error)
    })?;
    let status_tls = config.status_tls.clone();
    let controls = current.subscribe();
    let board = move || Arc::clone(controls.borrow().board());
    etcd_syncer_status::serve(status, status_tls, board, registry)
        .map_err(|error| fatal![Cause::Failed, "cannot serve the status page: {error}"])?;
    tracing::info!(
        version = env!("CARGO_PKG_VERSION"),
        status = %config.process.listen_status,
        source = %config.source.name(),
        peer = config.source.learner().map(|peers| tracing::field::display(peers.listen)),
        stream = %config.replica.stream,
        scope = %config.replica.scope.prefixes(),
        "started"
    );
    process::systemd::report_start();
    for tls in reverse.iter().chain([&*config]).flat_map(Config::tls_configs) {
        tokio::spawn(tls.watch());
    }
    let service = async {
        match &reverse {
            Some(other) if config.topology().writes_to_primary() => {
                Box::pin(instance.follow_primary(other, &current, serve)).await
            }
            reverse => instance.follow_roles(reverse.as_ref(), &current, serve).await,
        }
    };
    let result = tokio::select! {
        biased;
        never = instance.name_archived_primary(reverse.as_ref(), &current) => match never {},
        never = instance.freeze_replaced_site(reverse.as_ref(), &current) => match never {},
        result = service => result,
    };
    if let Some(archiver) = instance.context.control.archiver.get() {
        archiver.finish().await;
        if !instance.context.stop.is_cancelled() {
            tracing::warn!("NOTHING IS ARCHIVED once this process has exited");
        }
    }
    result.map_err(|fatal| fatal.completed(&instance.context.facts().connections))
}

/// The life cycle in one direction, with the tasks that accompany it.
async fn serve(instance: &Instance) -> Result<Exit, Fatal> {
    tokio::select! {
        result = instance.run() => result,
        never = tasks::run(&instance.context) => match never {},
        Some(fatal) = zookeeper::name_clash(&instance.context.config) => Err(fatal),
    }
}
