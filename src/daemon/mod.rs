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
//! Tasks are started only here, in the base of a stream and in the transport.

mod advice;
mod busy;
mod data_dir;
mod door;
mod history;
mod install;
mod meet;
mod promoted;
mod proof;
mod quorum;
mod record;
mod release;
mod spared;
mod stream;
mod turn;
mod voter;
mod waiting;

use std::future::Future;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{mpsc, watch};
use tokio_util::sync::CancellationToken;

use crate::client::Role;
use crate::config::Config;
use crate::daemon::data_dir::DataDir;
use crate::etcd::url::canonical;
use crate::exit::{Exit, Fatal};
use crate::ledger::checkpoint::Holder;
use crate::peer::{Inbound, Transport, join};
use crate::pipeline::Judge;
use crate::pipeline::resolve::Rules;
use crate::replica::standby::Etcd;
use crate::replica::{Found, Metrics, Proof, Replica, resync};
use crate::status::{self, Board, Joined, Phase};
use release::{Asking, Release};
pub use spared::until_spared;
use stream::Session;
use turn::Process;

/// How long client URLs may take to name their cluster when a stream begins.
const FIRST_PATIENCE: Duration = Duration::from_secs(2);
/// The same when it goes on: a host that is down must not hold up a takeover.
const PATIENCE: Duration = Duration::from_millis(500);

/// Everything that lives as long as we have the lock.
struct App {
    config: Config,
    board: Arc<Board>,
    /// Told when the process is, and when the lock is lost.
    stop: CancellationToken,
    /// Told when the process is, and when the standby was promoted.
    quit: CancellationToken,
    holder: Holder,
    /// One of the standby's that answered.
    endpoint: String,
    transport: Transport,
}

/// Runs until `stop` or an end that needs no person, and returns the exit code. What it does is
/// shown on `board`.
///
/// # Errors
/// [`Fatal`] for whatever prevents the stream from beginning.
pub async fn run(
    config: Config,
    board: Arc<Board>,
    stop: CancellationToken,
) -> Result<Exit, Fatal> {
    let folder = DataDir::lock(&config.data_dir)?;
    if let Some(primary) = &config.primary {
        let theirs = primary.endpoints.iter();
        if let Some(url) = meet::in_both(&config.standby.endpoints, theirs) {
            let message = format!(
                "primary and standby are the same cluster: --primary-endpoints and \
                 --standby-endpoints both name {url}"
            );
            return Err(Fatal::new(Exit::SameCluster, message));
        }
        board.proof.send_replace(Some(Proof::default()));
        let primary = primary.cluster(Role::PRIMARY, Duration::ZERO);
        tokio::spawn(status::watch_log_kept(Arc::clone(&board), primary));
    }
    let registry = prometheus::Registry::new();
    let metrics = Metrics::register(&registry)
        .map_err(|error| Fatal::new(Exit::Failed, format!("register metrics: {error}")))?;
    let status = std::net::TcpListener::bind(config.listen_status)
        .map_err(|error| listen_error("--listen-status", config.listen_status, &error))?;
    let status_tls = config.status_tls.clone();
    status::serve(status, status_tls, Arc::clone(&board), registry)
        .map_err(|error| Fatal::new(Exit::Failed, format!("serve the status page: {error}")))?;
    let scope = Arc::clone(&config.replica.scope);
    let primary = config.primary.as_ref();
    let clusters = (
        config.standby.cluster(Role::STANDBY, Duration::ZERO),
        primary.map(|primary| primary.cluster(Role::PRIMARY, Duration::ZERO)),
    );
    tokio::spawn(status::count_keys(Arc::clone(&board), scope, clusters));
    tracing::info!(
        version = env!("CARGO_PKG_VERSION"),
        status = %config.listen_status,
        peer = %config.peers.listen,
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
        replica: folder.replica(),
    };
    let mut is_first = true;
    loop {
        let turn = Box::pin(process.turn(is_first)).await;
        let turn = turn.map_err(|fatal| Fatal {
            message: process.board.commands.complete(&fatal.message),
            ..fatal
        });
        if let Some(exit) = turn? {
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

impl App {
    async fn live(self, inbox: mpsc::Receiver<Inbound>, metrics: Metrics) -> Result<Exit, Fatal> {
        let Some(found) = self.join().await? else {
            return Ok(Exit::Ok);
        };
        self.transport
            .introduce(found.identity, found.members.clone(), found.versions);
        if *self.transport.is_voter().borrow() {
            return Box::pin(self.join_as_voter(found)).await;
        }
        let (primary, member) = (found.identity.cluster, found.identity.us);
        tracing::info!(cluster = %primary, %member, "joined the primary");
        let joined = Joined {
            primary,
            member,
            standby: None,
            transport: self.transport.clone(),
        };
        self.board.joined.send_replace(Some(joined));
        let release = Release::of(&found)?;
        let claimed = Box::pin(self.claim(&found, release.rules, metrics)).await?;
        let Some(replica) = claimed else {
            return Ok(Exit::Ok);
        };
        if *self.transport.is_voter().borrow() {
            return Box::pin(self.join_as_voter(found)).await;
        }
        let watching = self.primary().map(|clients| {
            let watching = proof::watch(clients, primary, Arc::clone(&self.board));
            tokio::spawn(watching)
        });
        let (judge_in, judge) = watch::channel(Ok(Judge::Seen(release.seen())));
        let mut session = Session {
            us: member,
            judge,
            capture: None,
            found_new_history: false,
        };
        self.transport
            .join(found.identity, found.members, found.versions);
        let unknown = self.board.replica.unknown.subscribe();
        let asking = Asking {
            transport: self.transport.clone(),
            learner: self.board.learner.subscribe(),
        };
        tokio::spawn(release.follow(asking, unknown, judge_in));
        let exit = Box::pin(self.stream(&mut session, replica, inbox)).await;
        if let Some(capture) = session.capture {
            capture.finish().await;
        }
        if let Some(watching) = watching {
            watching.abort();
        }
        exit
    }

    /// The standby, and the right to write to it; none if told to stop.
    async fn claim(
        &self,
        joined: &join::Found,
        rules: Rules,
        metrics: Metrics,
    ) -> Result<Option<Replica<Etcd>>, Fatal> {
        match Box::pin(self.try_claim(joined, rules, metrics.clone())).await {
            Err(fatal) if fatal.exit == Exit::Fenced => {
                tracing::warn!(reason = %fatal, "taking the stream from a process without the lock");
                let (mut standby, stream) = (self.standby(), &self.config.replica.stream);
                let superseding = resync::supersede(&mut standby, stream, &self.holder);
                // If that is impossible, the first error says more.
                superseding.await.map_err(|_| fatal)?;
                Box::pin(self.try_claim(joined, rules, metrics)).await
            }
            claimed => claimed,
        }
    }

    async fn try_claim(
        &self,
        joined: &join::Found,
        rules: Rules,
        metrics: Metrics,
    ) -> Result<Option<Replica<Etcd>>, Fatal> {
        self.check_other_urls(joined)?;
        let (primary, stop) = (joined.identity.cluster, &self.stop);
        let found = loop {
            let options = self.config.replica.clone();
            let show = |what: &str| self.contacting(what);
            let searching = Found::search(self.standby(), options, (primary, rules), stop, show);
            let Some(found) = Box::pin(searching).await? else {
                return Ok(None);
            };
            match Box::pin(self.has_new_history(joined, found.checkpoint())).await? {
                Some(false) => break found,
                Some(true) => {}
                None => return Ok(None),
            }
        };
        self.board.joined.send_modify(|joined| {
            if let Some(joined) = joined {
                joined.standby = Some(found.cluster());
            }
        });
        let (cluster, patience) = if found.is_first() {
            (found.cluster(), FIRST_PATIENCE)
        } else {
            (found.cluster(), PATIENCE)
        };
        self.check_endpoints(primary, cluster, patience).await?;
        let mut shown = self.board.replica.clone();
        shown.metrics = Some(metrics);
        let found = found
            .of_member(joined.identity.us)
            .held_by(self.holder_among(joined));
        let taking = found.take(shown, stop);
        Box::pin(taking).await
    }

    /// We, as checkpoints are to name us, and where the other replicas are.
    fn holder_among(&self, joined: &join::Found) -> Holder {
        let mut members = joined.members.iter();
        let us = members.find(|member| member.id == joined.identity.us);
        let ours = self.config.peers.advertise.as_str();
        let others = us.into_iter().flat_map(|us| &us.peer_urls);
        let others = others.map(|url| canonical(url)).filter(|url| url != ours);
        Holder {
            others: others.collect(),
            ..self.holder.clone()
        }
    }

    /// Shows what is done before the stream begins.
    fn contacting(&self, what: &str) {
        let phase = Phase::Contacting(what.to_owned());
        self.board.phase.send_replace(phase);
    }

    async fn unless_stopped<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        tokio::select! {
            done = work => Some(done),
            () = self.stop.cancelled() => None,
        }
    }
}
