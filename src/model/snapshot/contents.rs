//! The result of reading a database: raft position, members, keys, leases, auth and alarms, but no
//! values. Pure.

use etcd_syncer_base::etcd::ids::{MemberId, RaftIndex, Revision, Term};
use etcd_syncer_base::etcd::log_position::MemberIds;
use etcd_syncer_base::etcd::member::Member;

use super::bbolt::Meta;
use super::keys::{LiveKeys, Reputs};
use super::store::{ConfState, Downgrade, LeaseRecord};
use crate::pipeline::resolve::{AuthState, Position};

/// The state of a cluster at one log index.
#[derive(Clone, Debug)]
pub struct Contents {
    pub database: Meta,
    pub raft: RaftPosition,
    pub cluster: ClusterInfo,
    pub revision: Revision,
    pub compaction: Compaction,
    /// The number of records in bucket `key`: key versions, tombstones, and revision bumps of a
    /// restore.
    pub records: u64,
    /// How many revisions after the compaction have no record. etcd leaves no such gap.
    pub missing_revisions: u64,
    pub keys: LiveKeys,
    /// Sorted by id.
    pub leases: Vec<LeaseRecord>,
    /// The number of keys that refer to a nonexistent lease. etcd treats them as not attached.
    pub orphans: u64,
    pub auth: AuthState,
    /// The active alarms, sorted: the member, and the type (1 for NOSPACE, 2 for CORRUPT).
    pub alarms: Vec<(MemberId, i32)>,
    /// The keys that were deleted and put again within one revision, above the compact revision.
    pub reputs: Reputs,
    /// Buckets that no known etcd version creates. They were not read.
    pub unknown_buckets: Vec<Box<[u8]>>,
}

/// The position of a database in the primary's log.
///
/// # Source
/// etcd `server/storage/schema/cindex.go`, `confstate.go`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RaftPosition {
    /// The consistent index: the last entry whose effect is certainly in the database; 0 for none.
    /// A 3.4 database may also contain later lease grants, revocations, alarms and compactions.
    pub index: RaftIndex,
    /// The term of that entry; stored since 3.5.
    pub term: Option<Term>,
    /// Stored since 3.5, with the first membership change.
    pub conf_state: Option<ConfState>,
}

/// The members and versions that a database records.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClusterInfo {
    /// Sorted by id.
    pub members: Vec<Member>,
    /// The ids of removed members, sorted.
    pub removed: Vec<MemberId>,
    /// The cluster version, which is the lowest etcd version among the members.
    pub version: Option<String>,
    /// The etcd version whose storage format the database uses; stored since 3.6.
    pub storage_version: Option<String>,
    /// The last requested downgrade; stored since 3.5.
    pub downgrade: Option<Downgrade>,
}

/// A compaction takes effect, and is stored as scheduled, when its entry is applied. It is stored
/// as finished once its records are deleted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Compaction {
    pub scheduled: Option<Revision>,
    pub finished: Option<Revision>,
}

impl Compaction {
    /// The effective compact revision for evaluating entries; -1 before the first compaction. A
    /// compaction that is only scheduled counts as well, also after a member restarts.
    ///
    /// # Source
    /// etcd `server/storage/mvcc/kvstore.go`, `updateCompactRev`, `restore`.
    pub fn revision(&self) -> Revision {
        self.scheduled.max(self.finished).unwrap_or(Revision(-1))
    }

    /// True if records below the compact revision are not deleted yet.
    pub fn is_pending(&self) -> bool {
        self.scheduled > self.finished
    }
}

impl Contents {
    /// The position from which the resolver continues.
    pub fn position(&self) -> Position {
        Position {
            index: self.raft.index,
            revision: self.revision,
            compact_revision: self.compaction.revision(),
        }
    }

    /// Returns the voters and the learners: from the conf state if one is stored, otherwise from
    /// the member records.
    pub fn member_ids(&self) -> MemberIds {
        if let Some(state) = &self.raft.conf_state {
            return MemberIds { voters: state.voters.clone(), learners: state.learners.clone() };
        }
        MemberIds::of(&self.cluster.members)
    }

    /// The etcd version of the storage format. Before 3.6 it is inferred from the records that
    /// exist.
    pub fn format(&self) -> &str {
        match &self.cluster.storage_version {
            Some(version) => version,
            None if self.raft.term.is_some() || self.raft.conf_state.is_some() => "3.5",
            None => "3.4 or older",
        }
    }
}
