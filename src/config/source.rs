//! The kinds of source that a stream can follow.

use super::Peers;
use crate::tls::Tls;
use crate::zookeeper;

#[derive(Clone, Debug)]
pub enum Source {
    /// The primary's raft log, received as a learner.
    Raft(Peers),
    ZooKeeper(zookeeper::Settings),
}

impl Source {
    /// The name in options, on the status page and in metrics.
    #[must_use]
    pub fn name(&self) -> &'static str {
        match self {
            Self::Raft(_) => "raft",
            Self::ZooKeeper(_) => "zookeeper",
        }
    }

    #[must_use]
    pub fn peers(&self) -> Option<&Peers> {
        match self {
            Self::Raft(peers) => Some(peers),
            Self::ZooKeeper(_) => None,
        }
    }

    /// Protects the source's own link.
    pub(super) fn tls(&self) -> Option<&Tls> {
        if let Self::ZooKeeper(settings) = self {
            return settings.ensemble.tls.as_ref();
        }
        self.peers()?.tls.as_ref()
    }
}
