//! The requests that an entry can carry, as a closed set.

use crate::etcd::ids::{MemberId, RaftIndex, Term};
use crate::etcd::pb::{etcdpb, raftpb};
use crate::etcd::schema::LeftOut;
use crate::etcd::version::Version;

#[derive(Clone, Debug, PartialEq)]
pub struct Entry {
    pub index: RaftIndex,
    pub term: Term,
    /// On whose behalf it was proposed; all empty when the entry carries no request.
    pub header: Header,
    pub op: Op,
    pub left_out: LeftOut,
}

/// Who proposed a request, as the proposing member noted it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Header {
    /// Request id; its top 16 bits are the low 16 bits of the proposing member's id.
    pub id: u64,
    /// Authenticated user, empty if none.
    pub username: String,
    /// Auth revision that goes with the credentials, 0 if none.
    pub auth_revision: u64,
}

#[derive(Clone, Debug, PartialEq)]
#[allow(
    missing_docs,
    reason = "each variant is named after the request it holds"
)]
pub enum Op {
    /// No payload: a new leader opens its term with it.
    Empty,
    /// Membership of the primary changes; handled by the learner, no effect on keys.
    ConfChange(raftpb::ConfChange),
    /// A request of the v2 API, which 3.5 and earlier still use for member attributes and the
    /// cluster version. No effect on the v3 keyspace.
    V2 {
        /// HTTP method as logged.
        method: String,
        /// Path in the v2 tree.
        path: String,
        /// The cluster version, if the request sets it.
        version: Option<Version>,
    },
    Range(etcdpb::RangeRequest),
    Put(etcdpb::PutRequest),
    DeleteRange(etcdpb::DeleteRangeRequest),
    Txn(etcdpb::TxnRequest),
    Compaction(etcdpb::CompactionRequest),
    LeaseGrant(etcdpb::LeaseGrantRequest),
    LeaseRevoke(etcdpb::LeaseRevokeRequest),
    LeaseCheckpoint(etcdpb::LeaseCheckpointRequest),
    Alarm(etcdpb::AlarmRequest),
    AuthEnable,
    AuthDisable,
    Authenticate(etcdpb::AuthenticateRequest),
    AuthStatus,
    AuthUserAdd(etcdpb::AuthUserAddRequest),
    AuthUserDelete(etcdpb::AuthUserDeleteRequest),
    AuthUserGet,
    AuthUserChangePassword(etcdpb::AuthUserChangePasswordRequest),
    AuthUserGrantRole(etcdpb::AuthUserGrantRoleRequest),
    AuthUserRevokeRole(etcdpb::AuthUserRevokeRoleRequest),
    AuthUserList,
    AuthRoleList,
    AuthRoleAdd(etcdpb::AuthRoleAddRequest),
    AuthRoleDelete(etcdpb::AuthRoleDeleteRequest),
    AuthRoleGet,
    AuthRoleGrantPermission(etcdpb::AuthRoleGrantPermissionRequest),
    AuthRoleRevokePermission(etcdpb::AuthRoleRevokePermissionRequest),
    ClusterVersionSet(etcdpb::ClusterVersionSetRequest),
    ClusterMemberAttrSet(etcdpb::ClusterMemberAttrSetRequest),
    DowngradeInfoSet(etcdpb::DowngradeInfoSetRequest),
    DowngradeVersionTest,
}

impl Op {
    /// The minor release of the oldest member, if the entry announces it.
    #[must_use]
    pub fn cluster_version(&self) -> Option<Version> {
        if let Self::ClusterVersionSet(request) = self {
            return Version::parse(&request.ver);
        }
        let Self::V2 { version, .. } = self else {
            return None;
        };
        *version
    }

    /// The member that tells its name, as each does when it starts; none if this is something else.
    #[must_use]
    pub fn started_member(&self) -> Option<MemberId> {
        if let Self::ClusterMemberAttrSet(request) = self {
            return Some(MemberId(request.member_id));
        }
        let Self::V2 { path, .. } = self else {
            return None;
        };
        let (_, id) = path.strip_suffix("/attributes")?.rsplit_once('/')?;
        u64::from_str_radix(id, 16).ok().map(MemberId)
    }

    /// The kind's name, for messages and counters.
    #[must_use]
    pub fn kind(&self) -> &'static str {
        match self {
            Self::Empty => "empty",
            Self::ConfChange(_) => "conf_change",
            Self::V2 { .. } => "v2",
            Self::Range(_) => "range",
            Self::Put(_) => "put",
            Self::DeleteRange(_) => "delete_range",
            Self::Txn(_) => "txn",
            Self::Compaction(_) => "compaction",
            Self::LeaseGrant(_) => "lease_grant",
            Self::LeaseRevoke(_) => "lease_revoke",
            Self::LeaseCheckpoint(_) => "lease_checkpoint",
            Self::Alarm(_) => "alarm",
            Self::AuthEnable => "auth_enable",
            Self::AuthDisable => "auth_disable",
            Self::Authenticate(_) => "authenticate",
            Self::AuthStatus => "auth_status",
            Self::AuthUserAdd(_) => "auth_user_add",
            Self::AuthUserDelete(_) => "auth_user_delete",
            Self::AuthUserGet => "auth_user_get",
            Self::AuthUserChangePassword(_) => "auth_user_change_password",
            Self::AuthUserGrantRole(_) => "auth_user_grant_role",
            Self::AuthUserRevokeRole(_) => "auth_user_revoke_role",
            Self::AuthUserList => "auth_user_list",
            Self::AuthRoleList => "auth_role_list",
            Self::AuthRoleAdd(_) => "auth_role_add",
            Self::AuthRoleDelete(_) => "auth_role_delete",
            Self::AuthRoleGet => "auth_role_get",
            Self::AuthRoleGrantPermission(_) => "auth_role_grant_permission",
            Self::AuthRoleRevokePermission(_) => "auth_role_revoke_permission",
            Self::ClusterVersionSet(_) => "cluster_version_set",
            Self::ClusterMemberAttrSet(_) => "cluster_member_attr_set",
            Self::DowngradeInfoSet(_) => "downgrade_info_set",
            Self::DowngradeVersionTest => "downgrade_version_test",
        }
    }
}
