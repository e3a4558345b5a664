//! The steps of a turn that every source shares: wait for the lock, run the stream, give the lock
//! away. IO.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use super::data_dir::DataDir;
use super::presence::Presence;
use super::turn::Turn;
use super::{panicked, promotion_watch};
use crate::config::Config;
use crate::exit::{Exit, Fatal};
use crate::replica::Metrics;
use crate::replica::lock::{Lock, Shortcut, WaitsFor, Wanted};
use crate::standby::Etcd;
use crate::status::{Board, Phase};

/// How long the lock is free for others, if we cannot make use of it.
const ASIDE: Duration = Duration::from_secs(1);

pub(super) enum Over {
    Process(Exit),
    /// Another replica has the lock, or may have it.
    Lost,
    /// The primary is out of our reach.
    CutOff,
}

/// The state that outlives a turn.
pub(super) struct Process {
    pub(super) config: Config,
    pub(super) board: Arc<Board>,
    pub(super) metrics: Metrics,
    pub(super) stop: CancellationToken,
    pub(super) folder: DataDir,
}

impl Process {
    /// Waits for the lock. The turn is over without it on a stop, or when `beside` ends.
    pub(super) async fn lock(
        &self,
        is_first: bool,
        shortcut: Shortcut,
        beside: impl Future<Output = ()>,
    ) -> Result<Result<Box<Lock<Etcd>>, Over>, Fatal> {
        let wanted = Wanted {
            stream: self.config.replica.stream.clone(),
            replica: self.folder.replica(),
            shortcut,
            url: self.config.url(),
            is_first,
            ttl: self.config.lock_ttl,
        };
        let standby = self.config.standby_client(None);
        let show = |what| {
            self.board.phase.send_replace(match what {
                WaitsFor::Standby(what) => Phase::Contacting(what.into()),
                WaitsFor::Holder(what) => Phase::Waiting(what.into()),
            });
        };
        let mut presence = Presence::new(&self.config);
        let taken = tokio::select! {
            taken = Box::pin(Lock::take(standby, &wanted, &self.stop, show)) => {
                taken.map(|lock| lock.map(Box::new).ok_or(Over::Process(Exit::Ok)))
            }
            never = Box::pin(presence.keep(&self.board)) => match never {},
            () = beside => Ok(Err(Over::Lost)),
        };
        Box::pin(presence.end()).await;
        self.board.barred.send_replace(None);
        taken
    }

    pub(super) fn begin(&self, lock: &Lock<Etcd>) -> Turn {
        let quit = self.stop.child_token();
        Turn {
            config: self.config.clone(),
            board: Arc::clone(&self.board),
            metrics: self.metrics.clone(),
            stop: quit.child_token(),
            quit,
            holder: lock.holder().clone(),
            endpoint: lock.standby().endpoint().to_owned(),
        }
    }

    /// Runs a stream in a task of its own, until it ends or the standby is promoted.
    pub(super) async fn live(
        &self,
        quit: CancellationToken,
        stream: impl Future<Output = Result<Exit, Fatal>> + Send + 'static,
    ) -> Result<Exit, Fatal> {
        let mut living = tokio::spawn(stream);
        tokio::select! {
            ended = &mut living => ended.map_err(|_| panicked())?,
            why = Box::pin(promotion_watch::wait(&self.config, &self.board)) => {
                quit.cancel();
                living.await.map_err(|_| panicked())?.and(Err(why))
            }
        }
    }

    /// The exit code of the process; none if another turn follows.
    pub(super) async fn after(&self, over: Over) -> Option<Exit> {
        match over {
            Over::Lost => None,
            Over::CutOff => {
                self.stop.run_until_cancelled(sleep(ASIDE)).await;
                None
            }
            Over::Process(exit) => Some(exit),
        }
    }
}

/// Releases the lock if it is still ours. `over`: why the stream was told to stop, if it was.
pub(super) async fn finish(
    lock: &mut Lock<Etcd>,
    ended: Result<Exit, Fatal>,
    over: Option<Over>,
) -> Result<Over, Fatal> {
    let over = match ended {
        Ok(Exit::TakenOver) => Ok(Over::Lost),
        Ok(Exit::Ok) => Ok(over.unwrap_or(Over::Process(Exit::Ok))),
        Ok(exit) => Ok(Over::Process(exit)),
        Err(fatal) if fatal.exit == Exit::TakenOver => {
            tracing::warn!("{fatal}");
            Ok(Over::Lost)
        }
        Err(fatal) => Err(fatal),
    };
    if !matches!(over, Ok(Over::Lost)) {
        lock.release().await;
    }
    over
}
