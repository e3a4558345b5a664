//! Short constructors for the requests that the tests send.

use bytes::Bytes;
use etcd_syncer_base::etcd::pb::etcdpb::compare::TargetUnion;
use etcd_syncer_base::etcd::pb::etcdpb::request_op::Request as Inner;
use etcd_syncer_base::etcd::pb::etcdpb::{
    self, Compare, InternalRaftRequest as Request, RequestOp,
};

/// The range end that means "all keys from the start key".
pub(crate) const OPEN: &str = "\0";

macro_rules! request {
    ($field:ident, $message:expr) => {
        Request { $field: Some($message), ..Request::default() }
    };
}

fn bytes(text: &str) -> Bytes {
    Bytes::copy_from_slice(text.as_bytes())
}

pub(crate) fn put(key: &str, value: &str) -> etcdpb::PutRequest {
    etcdpb::PutRequest { key: bytes(key), value: bytes(value), ..Default::default() }
}

pub(crate) fn leased(key: &str, lease: i64) -> etcdpb::PutRequest {
    etcdpb::PutRequest { lease, ..put(key, "leased") }
}

pub(crate) fn same_value(key: &str) -> etcdpb::PutRequest {
    etcdpb::PutRequest { ignore_value: true, ..put(key, "") }
}

pub(crate) fn same_lease(key: &str) -> etcdpb::PutRequest {
    etcdpb::PutRequest { ignore_lease: true, ..put(key, "other") }
}

pub(crate) fn with_prev(put: etcdpb::PutRequest) -> etcdpb::PutRequest {
    etcdpb::PutRequest { prev_kv: true, ..put }
}

pub(crate) fn delete(key: &str, end: &str) -> etcdpb::DeleteRangeRequest {
    etcdpb::DeleteRangeRequest { key: bytes(key), range_end: bytes(end), prev_kv: false }
}

pub(crate) fn range(key: &str, revision: i64) -> etcdpb::RangeRequest {
    etcdpb::RangeRequest { key: bytes(key), revision, ..Default::default() }
}

pub(crate) fn txn(
    compare: Vec<Compare>,
    success: Vec<RequestOp>,
    failure: Vec<RequestOp>,
) -> etcdpb::TxnRequest {
    etcdpb::TxnRequest { compare, success, failure }
}

/// A transaction without compares.
pub(crate) fn all(success: Vec<RequestOp>) -> etcdpb::TxnRequest {
    txn(vec![], success, vec![])
}

pub(crate) fn value_is(key: &str, value: &str) -> Compare {
    Compare {
        result: 0,
        target: 3,
        key: bytes(key),
        target_union: Some(TargetUnion::Value(bytes(value))),
        range_end: Bytes::new(),
    }
}

pub(crate) fn is_absent(key: &str) -> Compare {
    Compare {
        result: 0,
        target: 0,
        key: bytes(key),
        target_union: Some(TargetUnion::Version(0)),
        range_end: Bytes::new(),
    }
}

/// A request that can be an operation of a transaction or an entry of its own.
pub(crate) trait IntoRequest: Sized {
    fn op(self) -> RequestOp;
    fn into_request(self) -> Request;
}

macro_rules! impl_into_request {
    ($message:ident, $variant:ident, $field:ident) => {
        impl IntoRequest for etcdpb::$message {
            fn op(self) -> RequestOp {
                RequestOp { request: Some(Inner::$variant(self)) }
            }

            fn into_request(self) -> Request {
                request!($field, self)
            }
        }
    };
}

impl_into_request!(PutRequest, RequestPut, put);
impl_into_request!(DeleteRangeRequest, RequestDeleteRange, delete_range);
impl_into_request!(RangeRequest, RequestRange, range);
impl_into_request!(TxnRequest, RequestTxn, txn);

pub(crate) fn compact(revision: i64) -> Request {
    let physical = true;
    request!(compaction, etcdpb::CompactionRequest { revision, physical })
}

pub(crate) fn grant(id: i64, ttl: i64) -> Request {
    request!(lease_grant, etcdpb::LeaseGrantRequest { ttl, id })
}

pub(crate) fn revoke(id: i64) -> Request {
    request!(lease_revoke, etcdpb::LeaseRevokeRequest { id })
}

pub(crate) fn checkpoint(id: i64, remaining_ttl: i64) -> Request {
    let checkpoints = vec![etcdpb::LeaseCheckpoint { id, remaining_ttl }];
    request!(lease_checkpoint, etcdpb::LeaseCheckpointRequest { checkpoints })
}

/// Actions: 0 GET, 1 ACTIVATE, 2 DEACTIVATE. Types: 1 NOSPACE, 2 CORRUPT.
pub(crate) fn alarm(action: i32, member_id: u64, alarm: i32) -> Request {
    request!(alarm, etcdpb::AlarmRequest { action, member_id, alarm })
}

pub(crate) fn enable() -> Request {
    request!(auth_enable, etcdpb::AuthEnableRequest {})
}

pub(crate) fn disable() -> Request {
    request!(auth_disable, etcdpb::AuthDisableRequest {})
}

pub(crate) fn auth_status() -> Request {
    request!(auth_status, etcdpb::AuthStatusRequest {})
}

pub(crate) fn user_list() -> Request {
    request!(auth_user_list, etcdpb::AuthUserListRequest {})
}

pub(crate) fn role_list() -> Request {
    request!(auth_role_list, etcdpb::AuthRoleListRequest {})
}

pub(crate) fn user_get(name: &str) -> Request {
    request!(auth_user_get, etcdpb::AuthUserGetRequest { name: name.to_owned() })
}

pub(crate) fn role_get(role: &str) -> Request {
    request!(auth_role_get, etcdpb::AuthRoleGetRequest { role: role.to_owned() })
}

pub(crate) fn user_add(name: &str, password: &str) -> Request {
    let no_password = password.is_empty();
    request!(
        auth_user_add,
        etcdpb::AuthUserAddRequest {
            name: name.to_owned(),
            password: password.to_owned(),
            options: Some(etcdpb::UserAddOptions { no_password }),
            hashed_password: String::new(),
        }
    )
}

pub(crate) fn user_delete(name: &str) -> Request {
    request!(auth_user_delete, etcdpb::AuthUserDeleteRequest { name: name.to_owned() })
}

pub(crate) fn password(name: &str, password: &str, hashed: &str) -> Request {
    request!(
        auth_user_change_password,
        etcdpb::AuthUserChangePasswordRequest {
            name: name.to_owned(),
            password: password.to_owned(),
            hashed_password: hashed.to_owned(),
        }
    )
}

pub(crate) fn give_role(user: &str, role: &str) -> Request {
    let user = user.to_owned();
    let role = role.to_owned();
    request!(auth_user_grant_role, etcdpb::AuthUserGrantRoleRequest { user, role })
}

pub(crate) fn take_role(name: &str, role: &str) -> Request {
    let name = name.to_owned();
    let role = role.to_owned();
    request!(auth_user_revoke_role, etcdpb::AuthUserRevokeRoleRequest { name, role })
}

pub(crate) fn role_add(name: &str) -> Request {
    request!(auth_role_add, etcdpb::AuthRoleAddRequest { name: name.to_owned() })
}

pub(crate) fn role_delete(role: &str) -> Request {
    request!(auth_role_delete, etcdpb::AuthRoleDeleteRequest { role: role.to_owned() })
}

/// Types: 0 READ, 1 WRITE, 2 READWRITE.
pub(crate) fn permit(role: &str, perm_type: i32, key: &str, end: &str) -> Request {
    let perm = etcdpb::Permission { perm_type, key: bytes(key), range_end: bytes(end) };
    let name = role.to_owned();
    let perm = Some(perm);
    request!(auth_role_grant_permission, etcdpb::AuthRoleGrantPermissionRequest { name, perm })
}

pub(crate) fn forbid(role: &str, key: &str, end: &str) -> Request {
    request!(
        auth_role_revoke_permission,
        etcdpb::AuthRoleRevokePermissionRequest {
            role: role.to_owned(),
            key: bytes(key),
            range_end: bytes(end),
        }
    )
}

pub(crate) fn login(name: &str, password: &str) -> Request {
    request!(
        authenticate,
        etcdpb::AuthenticateRequest {
            name: name.to_owned(),
            password: password.to_owned(),
            simple_token: String::new(),
        }
    )
}
