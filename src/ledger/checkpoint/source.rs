//! The checkpoint's record of which kind of source wrote it: raft, a watch or ZooKeeper. Pure.

use super::zookeeper::Mark;
use crate::etcd::pb::checkpointpb::{self, checkpoint};

/// The checkpoint's index is an index of the primary's raft log only for `Raft`. Other sources use
/// it to count their updates.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RecordedSource {
    Raft,
    /// Contains a lower bound for the primary's raft index minus its revision, which only a restore
    /// can lower.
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
