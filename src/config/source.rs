//! The kinds of source that a stream can follow.

use super::Peers;

#[derive(Clone, Debug)]
pub enum Source {
    /// The primary's raft log, received as a learner.
    Raft(Peers),
}

impl Source {
    /// The name in options, on the status page and in metrics.
    #[must_use]
    pub fn name(&self) -> &'static str {
        match self {
            Self::Raft(_) => "raft",
        }
    }

    #[must_use]
    pub fn peers(&self) -> Option<&Peers> {
        match self {
            Self::Raft(peers) => Some(peers),
        }
    }
}
