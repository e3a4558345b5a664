//! A decoded entry, and the closed set of requests that it can contain.

use etcd_syncer_base::etcd::ids::{MemberId, RaftIndex, Term};
use etcd_syncer_base::etcd::pb::{etcdpb, raftpb};
use etcd_syncer_base::etcd::schema::StrippedParts;
use etcd_syncer_base::etcd::secret::Secret;
use etcd_syncer_base::etcd::version::Version;

#[derive(Clone, Debug, PartialEq)]
pub struct Entry {
    pub index: RaftIndex,
    pub term: Term,
    /// All fields are empty if the entry contains no v3 request.
    pub header: Header,
    pub op: Op,
    pub left_out: StrippedParts,
    /// Set in an archive, where the request has only a placeholder for its plaintext password.
    pub password_hash: Option<Secret>,
}

/// The request id and the client's credentials, as recorded by the proposing member.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Header {
    /// The top 16 bits are the low 16 bits of the proposing member's id.
    pub id: u64,
    /// The authenticated user, or empty.
    pub username: String,
    /// The auth revision of the credentials, or 0. For a JWT it is the revision at login; for a
    /// simple token or a certificate, the proposing member's current revision.
    pub auth_revision: u64,
}

#[derive(Clone, Debug, PartialEq, strum::IntoStaticStr)]
#[strum(serialize_all = "snake_case")]
#[allow(missing_docs, reason = "each variant is named after the request it holds")]
pub enum Op {
    /// The empty entry with which a new leader starts its term.
    Empty,
    /// A membership change. The learner handles it, and it has no effect on keys.
    ConfChange(raftpb::ConfChange),
    /// A v2 API request, which etcd up to 3.5 still uses for member attributes and the cluster
    /// version. It has no effect on the v3 keyspace.
    V2 {
        /// The HTTP method.
        method: String,
        /// The path in the v2 store.
        path: String,
        /// The cluster version, if the request sets it.
        version: Option<Version>,
        /// The member's name, if the request sets a member's attributes.
        name: Option<String>,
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
    /// The cluster version (the minor version of the oldest member), if the entry sets it.
    pub fn cluster_version(&self) -> Option<Version> {
        if let Self::ClusterVersionSet(request) = self {
            return Version::parse(&request.ver);
        }
        let Self::V2 { version, .. } = self else {
            return None;
        };
        *version
    }

    /// The member whose attributes the entry publishes, if any. Every member does that when it
    /// starts.
    pub fn started_member(&self) -> Option<MemberId> {
        if let Self::ClusterMemberAttrSet(request) = self {
            return Some(MemberId(request.member_id));
        }
        let Self::V2 { path, .. } = self else {
            return None;
        };
        let id = path.strip_prefix("/0/members/")?.strip_suffix("/attributes")?;
        u64::from_str_radix(id, 16).ok().map(MemberId)
    }

    /// True if a client sets a key with the v2 API. etcd's own keys lie under `/0`.
    pub fn writes_v2_key(&self) -> bool {
        matches!(self, Self::V2 { method, path, .. }
            if path.starts_with("/1/") && (method == "PUT" || method == "POST"))
    }

    /// The name of [`Self::started_member`].
    pub fn started_member_name(&self) -> Option<&str> {
        if let Self::ClusterMemberAttrSet(request) = self {
            return Some(&request.member_attributes.as_ref()?.name);
        }
        let Self::V2 { name, .. } = self else {
            return None;
        };
        name.as_deref()
    }

    /// The name of the request kind, for messages and counters.
    pub fn kind(&self) -> &'static str {
        self.into()
    }
}
