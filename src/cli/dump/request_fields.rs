//! Converts the request in a raft entry to named fields for `dump wal`. Values and secrets are
//! included only on request.

use bytes::Bytes;
use etcd_syncer_base::etcd::ids::{LeaseId, MemberId};
use etcd_syncer_base::etcd::pb::etcdpb::compare::TargetUnion;
use etcd_syncer_base::etcd::pb::etcdpb::request_op::Request;
use etcd_syncer_base::etcd::pb::etcdpb::{Compare, Permission, PutRequest, RequestOp, TxnRequest};
use etcd_syncer_base::etcd::pb::raftpb::ConfChange;
use etcd_syncer_model::pipeline::entry::Op;
use serde_json::{Value, json};

use super::items::{Fields, HIDDEN, Show, fields, text};

/// Like `fields`, but also omits those that are false, zero or an empty string.
fn filled(object: Value) -> Fields {
    let mut shown = fields(object);
    shown.retain(|_, value| *value != false && *value != 0 && *value != "");
    shown
}

/// A key range, in the form of a request.
pub(super) fn keys(key: &Bytes, range_end: &Bytes) -> Fields {
    let range_end = (!range_end.is_empty()).then(|| text(range_end));
    fields(json!({"key": text(key), "range_end": range_end}))
}

fn lease(id: i64) -> Value {
    match id {
        0 => Value::Null,
        id => LeaseId(id).to_string().into(),
    }
}

fn member(id: u64) -> Value {
    MemberId(id).to_string().into()
}

impl Show {
    /// The fields of `op`.
    pub(super) fn op(self, op: &Op) -> Fields {
        match op {
            Op::Empty
            | Op::AuthEnable
            | Op::AuthDisable
            | Op::AuthStatus
            | Op::AuthUserGet
            | Op::AuthUserList
            | Op::AuthRoleList
            | Op::AuthRoleGet
            | Op::DowngradeVersionTest => Fields::new(),
            Op::ConfChange(change) => conf_change(change),
            Op::V2 { method, path, .. } => fields(json!({"method": method, "path": path})),
            Op::Range(request) => keys(&request.key, &request.range_end),
            Op::Put(put) => self.put(put),
            Op::DeleteRange(request) => keys(&request.key, &request.range_end),
            Op::Txn(txn) => self.txn(txn),
            Op::Compaction(request) => fields(json!({"revision": request.revision})),
            Op::LeaseGrant(request) => {
                filled(json!({"lease": lease(request.id), "ttl": request.ttl}))
            }
            Op::LeaseRevoke(request) => filled(json!({"lease": lease(request.id)})),
            Op::LeaseCheckpoint(request) => {
                let checkpoints = request.checkpoints.iter().map(
                    |entry| json!({"lease": lease(entry.id), "remaining_ttl": entry.remaining_ttl}),
                );
                fields(json!({"checkpoints": checkpoints.collect::<Vec<_>>()}))
            }
            Op::Alarm(request) => fields(json!({
                "action": numbered(&["get", "activate", "deactivate"], request.action),
                "alarm": numbered(&["none", "no_space", "corrupt"], request.alarm),
                "member": member(request.member_id),
            })),
            Op::ClusterVersionSet(request) => fields(json!({"version": request.ver})),
            Op::ClusterMemberAttrSet(request) => {
                let attributes = request.member_attributes.clone().unwrap_or_default();
                fields(json!({
                    "member": member(request.member_id),
                    "name": attributes.name,
                    "client_urls": attributes.client_urls,
                }))
            }
            Op::DowngradeInfoSet(request) => {
                fields(json!({"enabled": request.enabled, "version": request.ver}))
            }
            Op::Authenticate(request) => filled(json!({
                "name": request.name,
                "password": self.secret(&request.password),
                "simple_token": self.secret(&request.simple_token),
            })),
            Op::AuthUserAdd(request) => filled(json!({
                "name": request.name,
                "password": self.secret(&request.password),
                "hashed_password": self.secret(&request.hashed_password),
                "no_password": request.options.as_ref().map(|options| options.no_password),
            })),
            Op::AuthUserChangePassword(request) => filled(json!({
                "name": request.name,
                "password": self.secret(&request.password),
                "hashed_password": self.secret(&request.hashed_password),
            })),
            Op::AuthUserDelete(request) => fields(json!({"name": request.name})),
            Op::AuthUserGrantRole(request) => {
                fields(json!({"user": request.user, "role": request.role}))
            }
            Op::AuthUserRevokeRole(request) => {
                fields(json!({"user": request.name, "role": request.role}))
            }
            Op::AuthRoleAdd(request) => fields(json!({"role": request.name})),
            Op::AuthRoleDelete(request) => fields(json!({"role": request.role})),
            Op::AuthRoleGrantPermission(request) => {
                with_role(request.perm.as_ref().map(permission).unwrap_or_default(), &request.name)
            }
            Op::AuthRoleRevokePermission(request) => {
                with_role(keys(&request.key, &request.range_end), &request.role)
            }
        }
    }

    fn secret(self, secret: &str) -> &str {
        if self.secrets || secret.is_empty() { secret } else { HIDDEN }
    }

    fn value(self, value: &Bytes) -> (&'static str, Value) {
        if self.values {
            ("value", text(value).into())
        } else {
            ("value_bytes", value.len().into())
        }
    }

    fn put(self, put: &PutRequest) -> Fields {
        let mut shown = filled(json!({
            "lease": lease(put.lease),
            "ignore_value": put.ignore_value,
            "ignore_lease": put.ignore_lease,
        }));
        let (name, value) = self.value(&put.value);
        shown.insert(name.to_owned(), value);
        shown.insert("key".to_owned(), text(&put.key).into());
        shown
    }

    fn txn(self, txn: &TxnRequest) -> Fields {
        let compares = txn.compare.iter().map(|compare| self.compare(compare));
        let ops = |ops: &[RequestOp]| Value::from_iter(ops.iter().map(|op| self.request_op(op)));
        fields(json!({
            "compare": compares.collect::<Vec<_>>(),
            "success": ops(&txn.success),
            "failure": ops(&txn.failure),
        }))
    }

    fn request_op(self, op: &RequestOp) -> Value {
        match &op.request {
            None => json!({}),
            Some(Request::RequestRange(request)) => {
                json!({"range": keys(&request.key, &request.range_end)})
            }
            Some(Request::RequestPut(put)) => json!({"put": self.put(put)}),
            Some(Request::RequestDeleteRange(request)) => {
                json!({"delete_range": keys(&request.key, &request.range_end)})
            }
            // The decoder has limited the nesting depth.
            Some(Request::RequestTxn(txn)) => json!({"txn": self.txn(txn)}),
        }
    }

    fn compare(self, compare: &Compare) -> Value {
        let mut shown = keys(&compare.key, &compare.range_end);
        let result = numbered(&["equal", "greater", "less", "not_equal"], compare.result);
        let targets = ["version", "create_revision", "mod_revision", "value", "lease"];
        shown.insert("result".to_owned(), result);
        shown.insert("target".to_owned(), numbered(&targets, compare.target));
        let (name, operand) = match &compare.target_union {
            None => return shown.into(),
            Some(TargetUnion::Value(value)) => self.value(value),
            Some(TargetUnion::Lease(id)) => ("operand", LeaseId(*id).to_string().into()),
            Some(
                TargetUnion::Version(number)
                | TargetUnion::CreateRevision(number)
                | TargetUnion::ModRevision(number),
            ) => ("operand", (*number).into()),
        };
        shown.insert(name.to_owned(), operand);
        shown.into()
    }
}

fn conf_change(change: &ConfChange) -> Fields {
    let types = ["add_node", "remove_node", "update_node", "add_learner_node"];
    let change_type = i32::try_from(change.r#type).unwrap_or(i32::MAX);
    let mut shown = fields(json!({
        "change": numbered(&types, change_type),
        "member": member(change.node_id),
    }));
    if let Ok(context) = serde_json::from_slice::<Fields>(&change.context) {
        let wanted = ["name", "peerURLs", "clientURLs", "isLearner", "isPromote"];
        let named = context.into_iter();
        shown.extend(
            named.filter(|(name, value)| wanted.contains(&name.as_str()) && !value.is_null()),
        );
    }
    shown
}

fn with_role(mut shown: Fields, role: &str) -> Fields {
    shown.insert("role".to_owned(), role.into());
    shown
}

fn permission(permission: &Permission) -> Fields {
    let mut shown = keys(&permission.key, &permission.range_end);
    let kind = numbered(&["read", "write", "readwrite"], permission.perm_type);
    shown.insert("permission".to_owned(), kind);
    shown
}

/// The name of an enum value, or the number itself if it is unknown.
fn numbered(names: &[&str], number: i32) -> Value {
    let name = usize::try_from(number).ok().and_then(|at| names.get(at));
    name.map_or_else(|| number.into(), |name| (*name).into())
}
