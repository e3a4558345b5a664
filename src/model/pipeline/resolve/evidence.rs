//! What the primary's members can report about the outcome of an entry, and how each report is
//! compared with a primary state. Pure.

use bytes::Bytes;
use etcd_syncer_base::etcd::ids::{LeaseId, RaftIndex, Revision};

use super::auth::AdminRequest;
use super::request_class::RequestClass;
use super::{Change, Permission, PrimaryState, ROOT};
use crate::pipeline::entry::Op;

/// The reports that have been collected for one entry.
#[derive(Clone, Debug, Default)]
pub struct Evidence {
    pub writes: Vec<WriteReport>,
    /// One for each member that has responded. Empty until the members are queried.
    pub readings: Vec<Reading>,
}

#[derive(Clone, Debug, PartialEq)]
pub enum Question {
    /// Whether the primary's history contains this write.
    Write(Box<PredictedWrite>),
    /// The current revision, and the current state of these subjects.
    Current(Vec<Subject>),
}

#[derive(Clone, Debug, PartialEq)]
pub struct PredictedWrite {
    pub revision: Revision,
    pub change: Change,
}

/// The response to [`Question::Write`], on which all responding members agree.
#[derive(Clone, Debug)]
pub struct WriteReport {
    pub write: PredictedWrite,
    pub presence: Presence,
}

/// Whether the keys of a write, at its revision, are as the write would leave them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Presence {
    Compacted,
    Absent,
    Present {
        /// An upper bound for the index of the entry that created the revision.
        committed: RaftIndex,
    },
}

/// One member's response to [`Question::Current`]. Each fact was true at some index from `first` to
/// `last`.
#[derive(Clone, Debug)]
pub struct Reading {
    pub first: RaftIndex,
    pub last: RaftIndex,
    pub facts: Vec<Fact>,
}

/// Something that an entry can change without creating a revision. etcd keeps no history of it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Subject {
    Lease(LeaseId),
    Compaction(Revision),
    /// etcd 3.4 does not report this.
    AuthStatus,
    User(String),
    Role(String),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Fact {
    Revision(Revision),
    Lease {
        id: LeaseId,
        exists: bool,
    },
    Compaction {
        revision: Revision,
        is_reached: bool,
    },
    AuthStatus {
        is_enabled: bool,
        revision: u64,
    },
    /// `None` if the user does not exist.
    User {
        name: String,
        roles: Option<Vec<String>>,
    },
    /// `None` if the role does not exist.
    Role {
        name: String,
        permissions: Option<Vec<Permission>>,
    },
}

impl Subject {
    /// The subjects that `op` changes if it succeeds.
    pub(super) fn of(op: &Op) -> Vec<Self> {
        match RequestClass::of(op) {
            RequestClass::LeaseGrant(grant) => vec![Self::Lease(LeaseId(grant.id))],
            RequestClass::LeaseRevoke(revoke) => vec![Self::Lease(LeaseId(revoke.id))],
            // A compaction shows in a read of the revision before it, and revisions start at 1.
            RequestClass::Compaction(compaction) if compaction.revision > 1 => {
                vec![Self::Compaction(Revision(compaction.revision))]
            }
            RequestClass::Admin(request) => {
                // From 3.5, etcd does not report the stored permissions of role root.
                let named = Self::named_by(request)
                    .filter(|subject| !matches!(subject, Self::Role(name) if name == ROOT));
                [Self::AuthStatus].into_iter().chain(named).collect()
            }
            RequestClass::Put(_)
            | RequestClass::DeleteRange(_)
            | RequestClass::Txn(_)
            | RequestClass::Compaction(_)
            | RequestClass::LeaseCheckpoint
            | RequestClass::Alarm(_)
            | RequestClass::Range
            | RequestClass::MemberStarted
            | RequestClass::Nothing(_) => Vec::new(),
        }
    }

    pub(super) fn named_by(request: AdminRequest<'_>) -> Option<Self> {
        let user = |name: &str| Some(Self::User(name.to_owned()));
        let role = |name: &str| Some(Self::Role(name.to_owned()));
        match request {
            AdminRequest::Enable | AdminRequest::Disable | AdminRequest::ChangePassword(_) => None,
            AdminRequest::AddUser(request) => user(&request.name),
            AdminRequest::DeleteUser(request) => user(&request.name),
            AdminRequest::GrantRole(request) => user(&request.user),
            AdminRequest::RevokeRole(request) => user(&request.name),
            AdminRequest::AddRole(request) => role(&request.name),
            AdminRequest::DeleteRole(request) => role(&request.role),
            AdminRequest::GrantPermission(request) => role(&request.name),
            AdminRequest::RevokePermission(request) => role(&request.role),
        }
    }
}

impl Fact {
    pub(super) fn holds_in(&self, state: &PrimaryState) -> bool {
        match self {
            Self::Revision(revision) => state.position.revision == *revision,
            Self::Lease { id, exists } => state.lease(*id).is_some() == *exists,
            Self::Compaction { revision, is_reached } => {
                (state.position.compact_revision >= *revision) == *is_reached
            }
            Self::AuthStatus { is_enabled, revision } => {
                state.auth.is_enabled() == *is_enabled && state.auth.revision() == *revision
            }
            Self::User { name, roles } => {
                let user = state.auth.users().get(name);
                has_same_items(user.map(|user| user.roles.as_slice()), roles.as_deref())
            }
            Self::Role { name, permissions } => {
                let role = state.auth.roles().get(name);
                has_same_items(role.map(super::Role::permissions), permissions.as_deref())
            }
        }
    }
}

fn has_same_items<T: PartialEq>(ours: Option<&[T]>, reported: Option<&[T]>) -> bool {
    let is_subset = |part: &[T], all: &[T]| part.iter().all(|item| all.contains(item));
    match (ours, reported) {
        (Some(ours), Some(reported)) => is_subset(ours, reported) && is_subset(reported, ours),
        (ours, reported) => ours.is_none() && reported.is_none(),
    }
}

impl Evidence {
    pub(super) fn has_report_on(&self, write: &PredictedWrite) -> bool {
        self.writes.iter().any(|report| report.write == *write)
    }

    /// True if `write` cannot be the revision that follows `state`.
    pub(super) fn contradicts(&self, state: &PrimaryState, write: &PredictedWrite) -> bool {
        let reports = self.writes.iter();
        let mut reports = reports.filter(|report| report.write.revision == write.revision);
        reports.any(|report| {
            let is_predicted = includes(state, &write.change, &report.write.change);
            match report.presence {
                Presence::Compacted => false,
                Presence::Absent => is_predicted,
                Presence::Present { .. } => !is_predicted,
            }
        })
    }

    /// True if the primary had a higher revision than `revision` after the entry at `index`.
    pub(super) fn is_ahead_of(&self, index: RaftIndex, revision: Revision) -> bool {
        self.writes.iter().any(|report| match report.presence {
            Presence::Present { committed } => {
                committed <= index && revision < report.write.revision
            }
            Presence::Compacted | Presence::Absent => false,
        })
    }
}

/// True if applying `write` to `state` leaves the keys of `part` as `part` would leave them.
fn includes(state: &PrimaryState, write: &Change, part: &Change) -> bool {
    let mut deleted = part.deletes.iter().flat_map(|range| state.keys_in(range));
    let meta = |key| write.puts.get::<Bytes>(key).map(|row| row.meta);
    let mut puts = part.puts.iter();
    deleted.all(|(key, _)| write.deletes.contains(key))
        && !write.puts.keys().any(|key| part.deletes.contains(key))
        && puts.all(|(key, row)| meta(key) == Some(row.meta))
}
