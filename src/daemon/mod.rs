//! The life of a replicating process: lock, join, contact the standby, stream, end.
//!
//! ```text
//! take the lock --> join the primary --> contact the standby --> resume --> stream --> stop
//!   (waits)           (waits)                (waits)                          |
//!     ^                                                                       +--> halted: shows
//!     +-- lock lost, or stream taken over by another replica -----------------+    why, waits for
//!                                                                                  a person
//! ```
//!
//! `process`, `turn`, `claim` and `halt` serve every source. The learner adds its peer port
//! (`raft`); a source that is only a client of its primary runs in `portless`. After a promotion,
//! `guard` keeps the old primary from misleading clients.

mod busy_signal;
mod claim;
mod data_dir;
mod guard;
mod halt;
mod leader_contact_signal;
mod outage;
mod portless;
mod presence;
mod process;
mod promotion_watch;
mod raft;
mod shutdown;
mod turn;
mod watch;
mod zookeeper;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

pub use self::raft::until_spared;
pub use self::shutdown::until_written;
use crate::client::Role;
use crate::config::{Config, SourceConfig};
use crate::exit::{Exit, Fatal};
use crate::replica::{Metrics, Proof};
use crate::status::{self, Board};
use data_dir::DataDir;
use process::Process;

/// Runs until `stop` or an end that needs no person, and returns the exit code. Its status is
/// published on `board`.
pub async fn run(
    config: Config,
    board: Arc<Board>,
    stop: CancellationToken,
) -> Result<Exit, Fatal> {
    let folder = DataDir::lock(&config.data_dir)?;
    if let Some(primary) = &config.primary {
        let theirs = primary.endpoints.iter();
        if let Some(url) = claim::in_both(&config.standby.endpoints, theirs) {
            let message = format!(
                "primary and standby are the same cluster: --primary-endpoints and \
                 --standby-endpoints both name {url}"
            );
            return Err(Fatal::new(Exit::SameCluster, message));
        }
    }
    if config.primary.is_some() && config.source.peers().is_some() {
        board.proof.send_replace(Some(Proof::default()));
    }
    let registry = prometheus::Registry::new();
    let metrics = Metrics::register(&registry)
        .map_err(|error| Fatal::new(Exit::Failed, format!("register metrics: {error}")))?;
    let status = std::net::TcpListener::bind(config.listen_status)
        .map_err(|error| listen_error("--listen-status", config.listen_status, &error))?;
    let status_tls = config.status_tls.clone();
    status::serve(status, status_tls, Arc::clone(&board), registry)
        .map_err(|error| Fatal::new(Exit::Failed, format!("serve the status page: {error}")))?;
    tracing::info!(
        version = env!("CARGO_PKG_VERSION"),
        status = %config.listen_status,
        source = %config.source.name(),
        peer = config.source.peers().map(|peers| tracing::field::display(peers.listen)),
        stream = %config.replica.stream,
        scope = %config.replica.scope.prefixes(),
        "started"
    );
    for tls in config.protected() {
        tokio::spawn(tls.watch());
    }
    let process = Process {
        config,
        board,
        metrics,
        stop,
        folder,
    };
    let ended = tokio::select! {
        ended = Box::pin(replicate_and_guard(&process)) => ended,
        Some(fatal) = Box::pin(zookeeper::name_clash(&process.config)) => Err(fatal),
    };
    ended.map_err(|fatal| fatal.completed(&process.board.connections))
}

async fn replicate_and_guard(process: &Process) -> Result<Exit, Fatal> {
    let mut is_first = true;
    loop {
        let polling = poll_clusters(process);
        let ended = Box::pin(take_turns(process, is_first)).await;
        drop(polling);
        match Box::pin(process.after_replication(ended)).await {
            guard::Next::Replicate => is_first = false,
            guard::Next::End(ended) => return ended,
        }
    }
}

/// Polls both clusters for the status page, and the member list for a watch, until the tasks are
/// dropped.
fn poll_clusters(Process { config, board, .. }: &Process) -> JoinSet<()> {
    let mut tasks = JoinSet::new();
    let primary = || {
        let primary = config.primary.as_ref();
        primary.map(|primary| primary.cluster(Role::PRIMARY, Duration::ZERO))
    };
    if let (Some(primary), Some(_)) = (primary(), config.source.peers()) {
        tasks.spawn(status::watch_log_kept(Arc::clone(board), primary));
    }
    if let SourceConfig::Watch(client, _) = &config.source {
        tasks.spawn(watch::follow_members((**client).clone(), Arc::clone(board)));
    }
    let scope = Arc::clone(&config.replica.scope);
    let standby = config.standby.cluster(Role::STANDBY, Duration::ZERO);
    tasks.spawn(status::count_keys(
        Arc::clone(board),
        scope,
        (standby, primary()),
    ));
    tasks
}

async fn take_turns(process: &Process, mut is_first: bool) -> Result<Exit, Fatal> {
    loop {
        process.board.clear();
        let over = match &process.config.source {
            SourceConfig::Watch(client, options) => {
                let live = |turn| watch::live(turn, (**client).clone(), *options);
                Box::pin(process.portless_turn(is_first, live)).await
            }
            SourceConfig::Raft(peers) => {
                Box::pin(raft::Learning { process, peers }.turn(is_first)).await
            }
            SourceConfig::ZooKeeper(settings) => {
                let live = |turn| zookeeper::live(turn, settings.clone());
                Box::pin(process.portless_turn(is_first, live)).await
            }
        };
        if let Some(exit) = process.after(over?).await {
            return Ok(exit);
        }
        is_first = false;
    }
}

fn panicked() -> Fatal {
    Fatal::new(Exit::Failed, "a task ended in a panic; see the log")
}

fn listen_error(option: &str, address: SocketAddr, error: &std::io::Error) -> Fatal {
    let message = format!(
        "{option} {address}: {error}; free the address (is another etcd-syncer running?) or name \
         another one"
    );
    Fatal::new(Exit::Listen, message)
}
