//! The exit codes: one for each end that a script or a service manager may want to tell apart.

use crate::etcd::commands::Connections;
use crate::text::{Message, ToMessage};

/// How a process ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Exit {
    /// Done, or stopped by SIGTERM or SIGINT.
    Ok,
    /// A failure that has no code of its own, or a condition that was asked about does not hold.
    Failed,
    /// No process answers that could tell, or an input of the comparison cannot be read.
    CannotTell,
    /// A member of the primary's URLs answers, but not as an etcd peer.
    NotAPeer,
    /// URLs that are to be of one cluster belong to different ones.
    ClusterMismatch,
    /// The advertised peer URL belongs to a voter.
    NotALearner,
    /// Primary and standby are one cluster.
    SameCluster,
    /// The standby holds keys in scope and no checkpoint, or they belong to another stream.
    StandbyNotEmpty,
    /// The checkpoint belongs to another primary, scope or history, or cannot be read.
    ForeignCheckpoint,
    /// The checkpoint is sound, and this version cannot go on from it, or not with these files.
    CannotResume,
    /// This member was removed from the primary.
    Removed,
    /// A client deleted the stream's records in the standby: the next process names the remedy.
    Emptied,
    /// Another process took the stream over.
    Fenced,
    /// The same, and it is a replica: one that can wait does so instead of ending.
    TakenOver,
    /// The stream had halted before the process was told to stop.
    Halted,
    /// An address to listen on is taken or unusable.
    Listen,
    /// The data directory is unusable or another process holds it.
    DataDir,
    /// The standby refuses us.
    StandbyRefuses,
    /// Bad usage or configuration.
    Usage,
}

impl Exit {
    /// The number that the process ends with.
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

/// An error that ends the process with a code of its own.
#[derive(Debug, thiserror::Error)]
#[error("{message}")]
pub struct Fatal {
    /// The code.
    pub exit: Exit,
    /// The error, its place, and the remedy.
    pub message: Message,
}

impl Fatal {
    /// Ends the process with `exit`.
    pub fn new(exit: Exit, message: impl ToMessage) -> Self {
        Self {
            exit,
            message: message.to_message(),
        }
    }

    /// The same error, with connection options in the commands that it suggests.
    #[must_use]
    pub fn completed(self, connections: &Connections) -> Self {
        Self::new(self.exit, connections.complete(&self.message))
    }

    /// The same error, with more text at the end.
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

/// An error with its causes, on one line.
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

/// A stream that will not go on by itself.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize)]
pub struct Halt {
    /// The error, its place, and the remedy.
    pub reason: Message,
    /// The code with which the process ends when it is told to.
    #[serde(rename = "exit_code", serialize_with = "code")]
    pub exit: Exit,
}

fn code<S: serde::Serializer>(exit: &Exit, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_u8(exit.code())
}

impl Halt {
    /// Halts with `exit`, for this reason.
    pub fn new(exit: Exit, reason: &impl ToMessage) -> Self {
        Self {
            reason: reason.to_message(),
            exit,
        }
    }

    /// True if the process is to end by itself: nothing that a person does brings this one back.
    #[must_use]
    pub fn ends_process(&self) -> bool {
        matches!(
            self.exit,
            Exit::Removed | Exit::Emptied | Exit::Fenced | Exit::TakenOver
        )
    }
}
