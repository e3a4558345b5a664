//! Why a process or a stream stops. Code decides by the typed [`Cause`], and the exit code follows
//! from it. `Fatal` exits the process, and `Halt` stops a stream.

use std::net::SocketAddr;
use std::sync::Arc;

use crate::command_hints::Connections;
use crate::text::{Message, ToMessage};

/// Builds a [`Fatal`] from its [`Cause`] and the arguments of [`message!`](crate::text::message):
/// `fatal![Cause::Usage, "{path} does not exist", hint = "create it"]`.
#[macro_export]
macro_rules! build_fatal {
    ($cause:expr, $($parts:tt)+) => {
        $crate::exit::Fatal::new($cause, $crate::text::message![$($parts)+])
    };
}
pub use build_fatal as fatal;

/// The kind of an error.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[cfg_attr(test, derive(strum::EnumIter))]
pub enum Cause {
    /// A failure that nothing needs to distinguish.
    Failed,
    /// No instance responds, or an input of a comparison cannot be read.
    CannotTell,
    /// One of the primary's peer URLs responds, but not as an etcd peer.
    NotAPeer,
    /// URLs that should belong to one cluster belong to different clusters.
    ClusterMismatch,
    /// The advertised peer URL belongs to a voter.
    NotALearner,
    /// The primary and the standby are the same cluster.
    SameCluster,
    /// The standby has keys in scope but no checkpoint, or its keys belong to another stream.
    StandbyNotEmpty,
    /// The standby was promoted before this process read the stream's record.
    AlreadyPromoted,
    /// The checkpoint belongs to another primary, scope or history, or cannot be read.
    ForeignCheckpoint,
    /// The checkpoint is valid, but this version cannot resume from it, or not with the given
    /// files.
    CannotResume,
    /// The checkpoint is valid, but its ledger is not.
    LedgerDamaged,
    /// The learner was removed from the primary.
    Removed,
    /// A client deleted the stream's records in the standby. The next start reports the remedy.
    Emptied,
    /// A promotion has replaced the checkpoint that this process relied on.
    Promoted,
    /// A command, or an instance without the lock, has written the checkpoint.
    Overwritten,
    /// Another instance has taken the lock and written the checkpoint. An instance that can wait
    /// for the lock does so instead of exiting.
    TakenOver,
    /// Another command is moving the clients, or has just done so.
    ConcurrentMove,
    /// The stream had halted before the process received SIGTERM or SIGINT.
    Halted,
    /// A listen address is in use or unusable.
    Listen,
    /// The data directory is unusable or locked by another process.
    DataDir,
    /// The standby rejects etcd-syncer's login or requests.
    StandbyRefuses,
    /// The same for a running instance that the standby has served before. The instance waits.
    AccessLost,
    /// A step of a move has passed its deadline, or the standby has stopped responding during one.
    Deadline,
    /// Invalid usage or configuration.
    Usage,
}

impl Cause {
    /// True if a command, or an instance without the lock, now writes the stream.
    pub fn is_fenced(self) -> bool {
        matches!(self, Self::Promoted | Self::Overwritten | Self::ConcurrentMove)
    }

    /// True if the standby rejects etcd-syncer, which is also how a promotion may first appear.
    pub fn is_refusal(self) -> bool {
        matches!(self, Self::StandbyRefuses | Self::AccessLost)
    }

    pub fn exit_code(self) -> u8 {
        match self {
            Self::Failed | Self::Emptied => 1,
            Self::CannotTell => 2,
            Self::NotAPeer => 10,
            Self::ClusterMismatch => 11,
            Self::NotALearner => 12,
            Self::SameCluster => 13,
            Self::StandbyNotEmpty | Self::AlreadyPromoted => 14,
            Self::ForeignCheckpoint => 15,
            Self::CannotResume | Self::LedgerDamaged => 16,
            Self::Removed => 17,
            Self::Promoted | Self::Overwritten | Self::TakenOver | Self::ConcurrentMove => 18,
            Self::Halted => 19,
            Self::Listen => 20,
            Self::DataDir => 21,
            Self::StandbyRefuses | Self::AccessLost | Self::Deadline => 22,
            Self::Usage => 64,
        }
    }
}

/// The result of a subcommand that has nothing left to print. It deliberately has no `PartialEq`.
#[derive(Clone, Copy, Debug)]
pub enum Exit {
    /// Success, or a shutdown after SIGTERM or SIGINT.
    Ok,
    /// `status` or a comparison has found a problem.
    Negative,
    /// `status` or a comparison has no result.
    Unknown,
    /// An instance has stopped, and has logged why.
    Stopped(Cause),
}

impl Exit {
    pub fn code(self) -> u8 {
        match self {
            Self::Ok => 0,
            Self::Negative => 1,
            Self::Unknown => 2,
            Self::Stopped(cause) => cause.exit_code(),
        }
    }

    /// The result of two checks together. A known problem outweighs a missing result.
    #[must_use]
    pub fn or_worse(self, other: Self) -> Self {
        match (self, other) {
            (Self::Ok, worse) | (Self::Unknown, worse @ (Self::Negative | Self::Stopped(_))) => {
                worse
            }
            _ => self,
        }
    }
}

/// An error that makes the process exit.
#[derive(Debug, thiserror::Error)]
#[error("{message}")]
pub struct Fatal {
    pub cause: Cause,
    /// What failed, where, and the remedy.
    pub message: Message,
    /// What the message states about the clusters after a failed move.
    pub aftermath: Option<Aftermath>,
    /// The option that is at fault, without its leading dashes. Most results contain this type, so
    /// the name is behind a thin pointer.
    pub option: Option<Arc<String>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Aftermath {
    /// The primary accepts writes, and the standby has its checkpoint.
    RolledBack,
    /// The primary accepts writes, but replication may be stopped.
    UnfrozenOnly,
    PrimaryFrozen,
    PrimaryMayBeFrozen,
    StandbyOpen,
}

impl Fatal {
    pub fn new(cause: Cause, message: impl ToMessage) -> Self {
        Self { cause, message: message.to_message(), aftermath: None, option: None }
    }

    /// Lets the error show the line of the configuration file that sets `option`.
    #[must_use]
    pub fn about_option(self, option: &str) -> Self {
        let option = Some(Arc::new(option.trim_start_matches('-').to_owned()));
        Self { option, ..self }
    }

    #[must_use]
    pub fn with_aftermath(self, aftermath: Aftermath) -> Self {
        let aftermath = Some(aftermath);
        Self { aftermath, ..self }
    }

    /// See [`Message::with_id`].
    #[must_use]
    pub fn with_id(self, id: &'static str) -> Self {
        let message = self.message.with_id(id);
        Self { message, ..self }
    }

    pub fn panicked() -> Self {
        Self::new(Cause::Failed, "a task panicked").with_hint("see the log")
    }

    pub fn cannot_listen(option: &str, address: SocketAddr, error: &std::io::Error) -> Self {
        fatal![
            Cause::Listen,
            "{option} {address}: {error}",
            hint = "free the address (is another etcd-syncer running?), or specify a different one"
        ]
        .with_id("cannot-listen")
    }

    /// Adds connection options to the commands that the message suggests.
    #[must_use]
    pub fn completed(self, connections: &Connections) -> Self {
        let message = connections.complete(&self.message);
        Self { message, ..self }
    }

    /// Appends text to the cause, before the hints.
    #[must_use]
    pub fn with_detail(self, detail: &str) -> Self {
        let message = self.message.with_detail(detail);
        Self { message, ..self }
    }

    #[must_use]
    pub fn with_hint(self, hint: impl ToMessage) -> Self {
        let message = self.message.with_hint(hint);
        Self { message, ..self }
    }

    /// Appends text to the message.
    #[must_use]
    pub fn followed_by(mut self, more: impl ToMessage) -> Self {
        self.message.push(&more);
        self
    }
}

impl ToMessage for Fatal {
    fn to_message(&self) -> Message {
        self.message.clone()
    }
}

/// The reason why a stream has stopped and will not resume by itself.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize)]
pub struct Halt {
    /// What failed, where, and the remedy.
    pub reason: Message,
    /// Determines the code with which the process exits when it is stopped.
    #[serde(rename = "exit_code", serialize_with = "code")]
    pub cause: Cause,
}

fn code<S: serde::Serializer>(cause: &Cause, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_u8(cause.exit_code())
}

impl Halt {
    pub fn new(cause: Cause, reason: &impl ToMessage) -> Self {
        Self { reason: reason.to_message(), cause }
    }

    /// True if the process should exit immediately, because no manual intervention could make this
    /// instance resume.
    pub fn ends_process(&self) -> bool {
        self.cause.is_fenced()
            || matches!(self.cause, Cause::Removed | Cause::Emptied | Cause::TakenOver)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use strum::IntoEnumIterator as _;

    use super::*;

    #[test]
    fn the_manual_lists_exactly_the_exit_codes_that_occur() {
        let page = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/reference/errors.md");
        let page = std::fs::read_to_string(page).unwrap();
        let first_cells = page.lines().filter_map(|row| row.split('|').nth(1));
        let listed: BTreeSet<u8> =
            first_cells.filter_map(|cell| cell.trim().parse().ok()).collect();
        let exits = [Exit::Ok, Exit::Negative, Exit::Unknown].into_iter();
        let exits = exits.chain(Cause::iter().map(Exit::Stopped));
        assert_eq!(listed, exits.map(Exit::code).collect());
    }
}
