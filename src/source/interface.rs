//! The traits through which the daemon runs a source.
//!
//! ```text
//! open -> stand_by -> (lock acquired) -> connect -> validate -> (claim) -> replicate -> close
//!                                           ^                                  |
//!                                           +-------- Stop::Reconnect ---------+
//! ```
//!
//! These traits carry control only. Data reaches the standby through the [`Replica`].

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use etcd_syncer_base::etcd::ids::{ClusterId, MemberId};
use etcd_syncer_base::exit::{Cause, Fatal, Halt, fatal};
use etcd_syncer_model::ledger::checkpoint::Checkpoint;
use etcd_syncer_model::pipeline::resolve::Rules;
use etcd_syncer_replica::Replica;
use etcd_syncer_replica::standby::EtcdStandby;

use super::context::Context;

#[async_trait]
pub trait OpenSource: Send + Sync {
    /// Opens a source for one attempt to acquire the lock and replicate. `is_first` is true for the
    /// first attempt of this process.
    async fn open(&self, context: &Context, is_first: bool) -> Result<Arc<dyn Source>, Fatal>;
}

/// A source, from before the lock is acquired until after it is released. Only the raft source
/// overrides the provided methods, because its peer port opens and closes with the lock.
#[async_trait]
pub trait Source: Send + Sync {
    /// Connects to the primary, and retries until it responds or `context.stop` is cancelled.
    async fn connect<'a>(&'a self, context: &'a Context) -> Result<Box<dyn Session + 'a>, Stop>;

    fn identity(&self) -> Identity {
        Identity::Client
    }

    /// Runs while the instance waits for the lock. If it returns, the source is opened again.
    async fn stand_by(&self) {
        std::future::pending().await
    }

    /// Called as soon as another instance may hold the lock, before replication has stopped.
    fn on_lock_lost(&self) {}

    /// Called last, after the lock is released. May replace the outcome.
    async fn close(&self, outcome: Result<Outcome, Fatal>) -> Result<Outcome, Fatal> {
        outcome
    }
}

/// A connection of the active instance to the primary. It is dropped only after a halt has ended.
#[async_trait]
pub trait Session: Send + Sync {
    fn primary(&self) -> Primary;

    /// Checks the stored checkpoint against the primary's history, before the first write. A source
    /// that checks on every request to the primary keeps the default.
    async fn validate(&self, _stored: &Checkpoint) -> Result<Option<NewHistory>, Stop> {
        Ok(None)
    }

    /// Writes the primary's changes to `replica` until it is cancelled or cannot continue. Called
    /// once.
    async fn replicate(&mut self, replica: &mut Replica<EtcdStandby>) -> Stop;

    /// Replaces `replicate` for an instance that has an archive and no standby.
    async fn archive(&mut self) -> Stop {
        fatal![Cause::Usage, "this source needs --standby-endpoints"].into()
    }
}

/// How the primary sees the instances of a stream. This decides how the lock changes hands.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Identity {
    /// Each instance is an independent client.
    Client,
    /// All instances are one member of the primary, so only one may be connected at a time.
    Member {
        /// The member has no peer URL other than this instance's.
        is_only_instance: bool,
    },
}

/// The facts about the primary that the daemon needs to claim the standby.
#[derive(Clone, Debug)]
pub struct Primary {
    pub cluster: ClusterId,
    /// The member id of etcd-syncer, if it is a member.
    pub member: Option<MemberId>,
    pub rules: Rules,
    /// False if the source does not see every revision, so the standby cannot be aligned.
    pub sees_all_revisions: bool,
    /// The URLs of the stream's other instances, if the primary lists them.
    pub other_instances: Vec<String>,
    /// The longest silence of a primary that accepts writes. `None` if the standby cannot be
    /// promoted, so that no command needs to know.
    pub silence_max: Option<Duration>,
}

/// Why a source stopped replicating.
#[derive(Debug)]
pub enum Stop {
    /// `context.stop` was cancelled.
    Cancelled,
    /// Replication can resume in a new session.
    Reconnect,
    /// This instance cannot use the lock now, but another one may.
    Yield,
    /// Replication needs an operator.
    Halt(Halt),
    NewHistory(NewHistory),
    /// The process exits, and the source has already reported why.
    Reported(Cause),
    Fatal(Fatal),
}

/// The primary was restored or rebuilt. `--on-new-history` decides how the daemon responds.
#[derive(Debug)]
pub struct NewHistory {
    /// For the log, if the standby becomes a copy of the new history.
    pub evidence: String,
    /// The halt, if the standby is kept as it is.
    pub halt: Halt,
    /// Only a new process can copy the new history.
    pub needs_restart: bool,
}

/// How one attempt to acquire the lock and replicate ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The process received SIGTERM or SIGINT.
    ShutDown,
    /// Replication has ended for a cause that is already logged.
    Ended(Cause),
    /// Another instance holds the lock, or may hold it.
    LockLost,
    /// This instance released the lock so that another one can try.
    Yielded,
}

impl From<Fatal> for Stop {
    fn from(fatal: Fatal) -> Self {
        Self::Fatal(fatal)
    }
}

impl From<Option<Halt>> for Stop {
    fn from(halt: Option<Halt>) -> Self {
        halt.map_or(Self::Cancelled, Self::Halt)
    }
}
