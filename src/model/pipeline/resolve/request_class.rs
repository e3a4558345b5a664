//! Groups decoded operations into the request classes that the apply rules distinguish. This is the
//! only place in the resolver that lists every kind of operation.

use etcd_syncer_base::etcd::pb::etcdpb;

use super::auth::AdminRequest;
use super::error::READ_ONLY;
use crate::pipeline::entry::Op;

/// A request, classified by the checks that it must pass and the state that it changes.
#[derive(Clone, Copy, Debug)]
pub(super) enum RequestClass<'a> {
    Put(&'a etcdpb::PutRequest),
    DeleteRange(&'a etcdpb::DeleteRangeRequest),
    Txn(&'a etcdpb::TxnRequest),
    Compaction(&'a etcdpb::CompactionRequest),
    LeaseGrant(&'a etcdpb::LeaseGrantRequest),
    LeaseRevoke(&'a etcdpb::LeaseRevokeRequest),
    LeaseCheckpoint,
    Alarm(&'a etcdpb::AlarmRequest),
    /// Changes users or roles, or enables or disables auth.
    Admin(AdminRequest<'a>),
    Range,
    /// A member publishes its attributes, which it does whenever it starts.
    MemberStarted,
    /// Has no effect on the primary state, for the given reason.
    Nothing(&'static str),
}

impl<'a> RequestClass<'a> {
    pub(super) fn of(op: &'a Op) -> Self {
        if op.started_member().is_some() {
            return Self::MemberStarted;
        }
        match op {
            Op::Put(request) => Self::Put(request),
            Op::DeleteRange(request) => Self::DeleteRange(request),
            Op::Txn(request) => Self::Txn(request),
            Op::Compaction(request) => Self::Compaction(request),
            Op::LeaseGrant(request) => Self::LeaseGrant(request),
            Op::LeaseRevoke(request) => Self::LeaseRevoke(request),
            Op::LeaseCheckpoint(_) => Self::LeaseCheckpoint,
            Op::Alarm(request) => Self::Alarm(request),
            Op::AuthEnable => Self::Admin(AdminRequest::Enable),
            Op::AuthDisable => Self::Admin(AdminRequest::Disable),
            Op::AuthUserAdd(r) => Self::Admin(AdminRequest::AddUser(r)),
            Op::AuthUserDelete(r) => Self::Admin(AdminRequest::DeleteUser(r)),
            Op::AuthUserChangePassword(r) => Self::Admin(AdminRequest::ChangePassword(r)),
            Op::AuthUserGrantRole(r) => Self::Admin(AdminRequest::GrantRole(r)),
            Op::AuthUserRevokeRole(r) => Self::Admin(AdminRequest::RevokeRole(r)),
            Op::AuthRoleAdd(r) => Self::Admin(AdminRequest::AddRole(r)),
            Op::AuthRoleDelete(r) => Self::Admin(AdminRequest::DeleteRole(r)),
            Op::AuthRoleGrantPermission(r) => Self::Admin(AdminRequest::GrantPermission(r)),
            Op::AuthRoleRevokePermission(r) => Self::Admin(AdminRequest::RevokePermission(r)),
            Op::Range(_) => Self::Range,
            Op::V2 { .. }
            | Op::ClusterMemberAttrSet(_)
            | Op::ClusterVersionSet(_)
            | Op::DowngradeInfoSet(_)
            | Op::DowngradeVersionTest => Self::Nothing(CLUSTER_INFORMATION),
            Op::Empty => Self::Nothing("a term opens"),
            Op::ConfChange(_) => Self::Nothing("membership"),
            Op::Authenticate(_)
            | Op::AuthStatus
            | Op::AuthUserGet
            | Op::AuthUserList
            | Op::AuthRoleGet
            | Op::AuthRoleList => Self::Nothing(READ_ONLY),
        }
    }
}

/// False if the request cannot change a key, a lease, a user or a role.
pub fn may_change_data(op: &Op) -> bool {
    match RequestClass::of(op) {
        RequestClass::Put(_)
        | RequestClass::DeleteRange(_)
        | RequestClass::Txn(_)
        | RequestClass::LeaseGrant(_)
        | RequestClass::LeaseRevoke(_)
        | RequestClass::Admin(_) => true,
        RequestClass::Compaction(_)
        | RequestClass::LeaseCheckpoint
        | RequestClass::Alarm(_)
        | RequestClass::Range
        | RequestClass::MemberStarted
        | RequestClass::Nothing(_) => false,
    }
}

pub(super) const CLUSTER_INFORMATION: &str = "cluster information";
