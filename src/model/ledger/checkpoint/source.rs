//! The checkpoint's record of which kind of source wrote it, and the table of what that implies.
//! Code outside `source/` reads the table, so a new source needs only a new row. Pure.

use etcd_syncer_base::etcd::ids::Term;
use etcd_syncer_base::etcd::pb::checkpointpb::{self, checkpoint};

use super::zookeeper::Mark;
use crate::pipeline::scope::{Mode, Scope};

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum RecordedSource {
    /// Also the source of a checkpoint that records none.
    #[default]
    Raft,
    /// Contains a lower bound for the primary's raft index minus its revision, which only a restore
    /// can lower.
    Watch(Option<i64>),
    ZooKeeper(Mark),
}

/// The properties of a source on which the replica and the commands depend.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(clippy::struct_excessive_bools, reason = "a row of a table")]
pub struct SourceTraits {
    /// The checkpoint's index is a position in the primary's raft log. Otherwise it counts the
    /// source's updates, and only revisions can be compared with the primary's.
    pub has_raft_index: bool,
    /// The source sees a liveness probe, which is a log entry without a revision.
    pub sees_probes: bool,
    /// The leader decides when to send a snapshot. Other sources fetch a copy when they need one.
    pub waits_for_snapshots: bool,
    /// TTLs are taken from grant requests, so the primary may have granted a different one.
    pub has_requested_ttls: bool,
    /// Users and leases without keys are known only as of the last poll.
    pub polls_users_and_leases: bool,
    /// The ledger contains only the keys in scope, not every key of the primary.
    pub has_scoped_ledger: bool,
    /// Keys were read through the client API, where a proxy may add a namespace to their names.
    pub may_have_namespace: bool,
    /// The value of `--source`, if no other option implies it.
    pub option_value: Option<&'static str>,
}

impl RecordedSource {
    pub fn traits(&self) -> SourceTraits {
        match self {
            Self::Raft => SourceTraits {
                has_raft_index: true,
                sees_probes: true,
                waits_for_snapshots: true,
                has_requested_ttls: true,
                polls_users_and_leases: false,
                has_scoped_ledger: false,
                may_have_namespace: false,
                option_value: None,
            },
            Self::Watch(_) => SourceTraits {
                has_raft_index: false,
                sees_probes: false,
                waits_for_snapshots: false,
                has_requested_ttls: false,
                polls_users_and_leases: true,
                has_scoped_ledger: true,
                may_have_namespace: true,
                option_value: Some("watch"),
            },
            Self::ZooKeeper(_) => SourceTraits {
                has_raft_index: false,
                sees_probes: false,
                waits_for_snapshots: false,
                has_requested_ttls: false,
                polls_users_and_leases: false,
                has_scoped_ledger: true,
                may_have_namespace: false,
                option_value: None,
            },
        }
    }

    /// The recorded lower bound for the primary's raft index minus its revision.
    pub fn index_lead(&self) -> Option<i64> {
        match self {
            Self::Watch(lead) => *lead,
            Self::Raft | Self::ZooKeeper(_) => None,
        }
    }

    /// A snapshot with a term came from raft, so the index is a raft index again.
    pub(super) fn note_installed(&mut self, term: Term) {
        if term > Term(0) {
            *self = Self::Raft;
        }
    }

    /// Discards the progress that was recorded for the stream's previous scope.
    pub fn rescope(&mut self, scope: &Scope) {
        if let Self::ZooKeeper(mark) = self {
            mark.anchors.retain(|anchor| scope.contains(&anchor.path));
            mark.is_copied = false;
            mark.began_at = 0;
            mark.peak = None;
        }
    }

    pub(super) fn encode(&self) -> Option<checkpoint::Source> {
        match self {
            Self::Raft => None,
            Self::ZooKeeper(mark) => Some(checkpoint::Source::ZooKeeper(mark.clone())),
            &Self::Watch(index_lead) => {
                Some(checkpoint::Source::Watch(checkpointpb::Watch { index_lead }))
            }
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

pub(super) fn decode_mode(scope: &checkpointpb::Scope) -> Mode {
    match (scope.is_of_nodes, scope.is_shared) {
        (true, _) => Mode::ZooKeeper,
        (false, true) => Mode::Shared,
        (false, false) => Mode::Exclusive,
    }
}

impl RecordedSource {
    pub fn is_watch(&self) -> bool {
        matches!(self, Self::Watch(_))
    }
}
