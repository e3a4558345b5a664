//! The kind of source that wrote a checkpoint. Pure.

use super::zookeeper::Mark;
use crate::etcd::pb::checkpointpb::{self, checkpoint};

/// Only for `Raft` is the checkpoint's index one of the primary's log. Other sources count their
/// updates with it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RecordedSource {
    Raft,
    /// With a lower bound of the primary's raft index less its revision.
    Watch(Option<i64>),
    ZooKeeper(Mark),
}

impl RecordedSource {
    pub(super) fn encode(&self) -> Option<checkpoint::Source> {
        match self {
            Self::Raft => None,
            Self::ZooKeeper(mark) => Some(checkpoint::Source::ZooKeeper(mark.clone())),
            &Self::Watch(index_lead) => Some(checkpoint::Source::Watch(checkpointpb::Watch {
                index_lead,
            })),
        }
    }

    pub(super) fn decode(source: Option<checkpoint::Source>) -> Self {
        match source {
            None => Self::Raft,
            Some(checkpoint::Source::ZooKeeper(mark)) => Self::ZooKeeper(mark),
            Some(checkpoint::Source::Watch(watch)) => Self::Watch(watch.index_lead),
        }
    }
}
