//! The contents of a database, without values.

use super::bbolt::Meta;
use super::keys::{LiveKeys, Reputs};
use super::store::{ConfState, Downgrade, LeaseRecord};
use crate::etcd::ids::{MemberId, RaftIndex, Revision, Term};
use crate::etcd::member::Member;
use crate::pipeline::resolve::{AuthState, Position};

/// The state of a cluster at one log index.
#[derive(Clone, Debug)]
pub struct Contents {
    pub database: Meta,
    pub raft: Raft,
    pub cluster: ClusterInfo,
    pub revision: Revision,
    pub compaction: Compaction,
    /// Records in the keyspace: versions of keys, tombstones, and revision bumps of a restore.
    pub records: u64,
    pub keys: LiveKeys,
    /// The leases, ascending by id.
    pub leases: Vec<LeaseRecord>,
    /// How many keys name a lease that does not exist. etcd takes them as not attached.
    pub orphans: u64,
    pub auth: AuthState,
    /// The raised alarms, ascending: the member, and 1 no space, 2 corrupt.
    pub alarms: Vec<(MemberId, i32)>,
    /// The revisions above the compact revision that deleted keys and put them again.
    pub reputs: Reputs,
    /// Buckets that no known release makes; they were not read.
    pub unknown_buckets: Vec<Box<[u8]>>,
}

/// The position of a database in the primary's log.
///
/// # Source
/// etcd `server/storage/schema/cindex.go`, `confstate.go`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Raft {
    /// The last entry whose effect is certainly in the database, 0 for none. In a database of 3.4
    /// later grants, revokes, alarms and compactions may be in it too.
    pub index: RaftIndex,
    /// The term of that entry; stored since 3.5.
    pub term: Option<Term>,
    /// Stored since 3.5, with the first change of members.
    pub conf_state: Option<ConfState>,
}

/// The members and versions that a database records.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClusterInfo {
    /// The members, ascending by id.
    pub members: Vec<Member>,
    /// Members that were removed, ascending.
    pub removed: Vec<MemberId>,
    /// The cluster version: the lowest release among the members.
    pub version: Option<String>,
    /// The release whose format the database has; stored since 3.6.
    pub storage_version: Option<String>,
    /// The last downgrade that was asked for; stored since 3.5.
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
    /// The compact revision that entries are decided by, -1 before the first compaction. A member
    /// that starts takes a compaction as done that is only scheduled, too.
    ///
    /// # Source
    /// etcd `server/storage/mvcc/kvstore.go`, `updateCompactRev`, `restore`.
    #[must_use]
    pub fn revision(&self) -> Revision {
        self.scheduled.max(self.finished).unwrap_or(Revision(-1))
    }

    /// True if records below the compact revision are not deleted yet.
    #[must_use]
    pub fn is_pending(&self) -> bool {
        self.scheduled > self.finished
    }
}

impl Contents {
    /// The position from which the resolver continues.
    #[must_use]
    pub fn position(&self) -> Position {
        Position {
            index: self.raft.index,
            revision: self.revision,
            compact_revision: self.compaction.revision(),
        }
    }

    /// Voters and learners, as far as the database tells.
    #[must_use]
    pub fn conf_state(&self) -> (Vec<MemberId>, Vec<MemberId>) {
        if let Some(state) = &self.raft.conf_state {
            return (state.voters.clone(), state.learners.clone());
        }
        let of_kind = |is_learner| {
            let members = self.cluster.members.iter();
            let members = members.filter(|member| member.is_learner == is_learner);
            members.map(|member| member.id).collect()
        };
        (of_kind(false), of_kind(true))
    }

    /// The release whose format the database has, as far as it tells.
    #[must_use]
    pub fn format(&self) -> &str {
        match &self.cluster.storage_version {
            Some(version) => version,
            None if self.raft.term.is_some() || self.raft.conf_state.is_some() => "3.5",
            None => "3.4 or older",
        }
    }
}
