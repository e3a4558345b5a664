//! The exit codes, one for each outcome that a script or a service manager may need to distinguish,
//! and the error types that carry them: `Fatal` exits the process, and `Halt` stops a stream.

use std::net::SocketAddr;

use crate::etcd::command_hints::Connections;
use crate::text::{Message, ToMessage};

/// The reason why the process exits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Exit {
    /// Success, or a shutdown after SIGTERM or SIGINT.
    Ok,
    /// A failure without a code of its own, or a negative result of `status` or a comparison.
    Failed,
    /// The result is unknown: no instance responds, or an input of the comparison cannot be read.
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
    /// The checkpoint belongs to another primary, scope or history, or cannot be read.
    ForeignCheckpoint,
    /// The checkpoint is valid, but this version cannot resume from it, or not with the given
    /// files.
    CannotResume,
    /// The learner was removed from the primary.
    Removed,
    /// A client deleted the stream's records in the standby. The next start reports the remedy.
    Emptied,
    /// Another instance or command has taken over the stream.
    Fenced,
    /// Like `Fenced`, when the new writer is another instance of the stream. An instance that can
    /// wait for the lock does so instead of exiting.
    TakenOver,
    /// The stream had halted before the process received SIGTERM or SIGINT.
    Halted,
    /// A listen address is in use or unusable.
    Listen,
    /// The data directory is unusable or locked by another process.
    DataDir,
    /// The standby rejects etcd-syncer's login or requests.
    StandbyRefuses,
    /// Invalid usage or configuration.
    Usage,
}

impl Exit {
    /// The numeric exit code.
    #[must_use]
    pub fn code(self) -> u8 {
        match self {
            Self::Ok => 0,
            Self::Failed | Self::Emptied => 1,
            Self::CannotTell => 2,
            Self::NotAPeer => 10,
            Self::ClusterMismatch => 11,
            Self::NotALearner => 12,
            Self::SameCluster => 13,
            Self::StandbyNotEmpty => 14,
            Self::ForeignCheckpoint => 15,
            Self::CannotResume => 16,
            Self::Removed => 17,
            Self::Fenced | Self::TakenOver => 18,
            Self::Halted => 19,
            Self::Listen => 20,
            Self::DataDir => 21,
            Self::StandbyRefuses => 22,
            Self::Usage => 64,
        }
    }
}

/// An error that makes the process exit with a specific code.
#[derive(Debug, thiserror::Error)]
#[error("{message}")]
pub struct Fatal {
    pub exit: Exit,
    /// What failed, where, and the remedy.
    pub message: Message,
}

impl Fatal {
    pub fn new(exit: Exit, message: impl ToMessage) -> Self {
        Self {
            exit,
            message: message.to_message(),
        }
    }

    /// See [`Message::with_id`].
    #[must_use]
    pub fn with_id(self, id: &'static str) -> Self {
        Self::new(self.exit, self.message.with_id(id))
    }

    #[must_use]
    pub fn panicked() -> Self {
        Self::new(Exit::Failed, "a task panicked; hint: see the log")
    }

    #[must_use]
    pub fn cannot_listen(option: &str, address: SocketAddr, error: &std::io::Error) -> Self {
        let message = format!(
            "{option} {address}: {error}; hint: free the address (is another etcd-syncer \
             running?), or specify a different one"
        );
        Self::new(Exit::Listen, message).with_id("cannot-listen")
    }

    /// Adds connection options to the commands that the message suggests.
    #[must_use]
    pub fn completed(self, connections: &Connections) -> Self {
        Self::new(self.exit, connections.complete(&self.message))
    }

    /// Inserts text between the cause and its hints. Suggested commands become plain text, so call
    /// this only on an error that is about to be printed.
    #[must_use]
    pub fn with_detail(self, detail: &str) -> Self {
        Self::new(self.exit, self.message.with_detail(detail))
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

/// Formats an error and its chain of causes on one line.
#[must_use]
pub fn with_causes(error: &dyn std::error::Error) -> String {
    let mut text = error.to_string();
    let mut cause = error.source();
    while let Some(error) = cause {
        text = format!("{text}: {error}");
        cause = error.source();
    }
    text
}

/// The reason why a stream has stopped and will not resume by itself.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize)]
pub struct Halt {
    /// What failed, where, and the remedy.
    pub reason: Message,
    /// The code with which the process exits when it is stopped.
    #[serde(rename = "exit_code", serialize_with = "code")]
    pub exit: Exit,
}

fn code<S: serde::Serializer>(exit: &Exit, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_u8(exit.code())
}

impl Halt {
    pub fn new(exit: Exit, reason: &impl ToMessage) -> Self {
        Self {
            reason: reason.to_message(),
            exit,
        }
    }

    /// True if the process should exit immediately, because no manual intervention could make this
    /// instance resume.
    #[must_use]
    pub fn ends_process(&self) -> bool {
        matches!(
            self.exit,
            Exit::Removed | Exit::Emptied | Exit::Fenced | Exit::TakenOver
        )
    }
}
