//! Decodes the bytes of one committed entry into its request, for the resolver. Pure.

use bytes::Bytes;
use etcd_syncer_base::etcd::pb::{etcdpb, raftpb};
use etcd_syncer_base::etcd::schema::{self, Schema, SchemaError};
use etcd_syncer_base::etcd::secret::Secret;
use etcd_syncer_base::etcd::version::Version;
use etcd_syncer_base::etcd::wire::{Wire, WireFields};
use etcd_syncer_base::text::{Message, message};
use prost::Message as _;

use super::{Committed, Entry, Header, Op, StrippedParts};

const CHECK_VERSION: &str =
    "check that this version of etcd-syncer supports the primary's etcd version";
const INSPECT: &str = "inspect the entry with etcd-dump-logs";

/// Decodes one committed entry.
///
/// Rejects an unknown entry type or request kind, an entry with no request or several, a request
/// without an id, and any encoding that etcd would not have produced. Unknown parts that a client
/// can add to its own request are dropped instead, and recorded in [`StrippedParts`].
///
/// # Errors
/// Reports the entry's index and the part that was not understood, but never a value, a name or a
/// secret from the entry. The stream must halt, because the entry may have changed anything.
///
/// # Source
/// etcd `server/etcdserver/server.go`, `applyEntryNormal`, 3.4 to 3.6; `apply/apply.go`, 3.7.
pub fn decode(committed: &Committed) -> Result<Entry, Message> {
    let index = committed.index;
    decode_payload(committed).map_err(|problem| message!["cannot decode entry {index}: ", problem])
}

fn decode_payload(committed: &Committed) -> Result<Entry, Message> {
    let data = &committed.data;
    let op = match committed.kind {
        ENTRY_NORMAL if data.is_empty() => Op::Empty,
        ENTRY_NORMAL if is_v2(data) => decode_v2(data)?,
        ENTRY_NORMAL => return decode_request(committed),
        ENTRY_CONF_CHANGE => decode_conf_change(committed)?,
        kind => {
            let name = if kind == ENTRY_CONF_CHANGE_V2 {
                "conf change v2"
            } else {
                "not a raft entry type"
            };
            return Err(message!["unknown entry type {kind} ({name})", hint = CHECK_VERSION]);
        }
    };
    Ok(Entry {
        index: committed.index,
        term: committed.term,
        header: Header::default(),
        op,
        left_out: StrippedParts::default(),
        password_hash: None,
    })
}

fn check(schema: &Schema, name: &str, data: &[u8]) -> Result<(), Message> {
    schema.check(name, data).map_err(|finding| found(&finding))
}

fn found(finding: &SchemaError) -> Message {
    if *finding == SchemaError::TooDeep {
        let levels = schema::DEPTH_MAX / 2;
        return message![
            "its transactions are nested more than {levels} levels deep, which etcd-syncer cannot \
             evaluate"
        ]
        .with_id("nested-too-deeply");
    }
    invalid_content(&finding.to_string())
}

/// `finding` is the location and kind of the problem, without any of the entry's content.
fn invalid_content(finding: &str) -> Message {
    message![
        finding,
        hint = "{CHECK_VERSION}. If it does, compare the entry across the primary's members with \
                etcd-dump-logs"
    ]
}

fn undecodable(what: &str, error: &prost::DecodeError) -> Message {
    invalid_content(&format!("{what} cannot be decoded: {error}"))
}

fn decode_conf_change(committed: &Committed) -> Result<Op, Message> {
    // etcd up to 3.6 encodes zero fields explicitly, so the length check for requests is no use
    // here.
    check(&schema::RAFTPB_CONFCHANGE, "conf change", &committed.data)?;
    let change = raftpb::ConfChange::decode(committed.data.clone())
        .map_err(|error| undecodable("the conf change", &error))?;
    if change.r#type > CONF_CHANGE_TYPE_LAST {
        let kind = change.r#type;
        return Err(message!["unknown conf change type {kind}", hint = CHECK_VERSION]);
    }
    Ok(Op::ConfChange(change))
}

/// True if the entry is a bare v2 API request, which starts with an id and a method name. A v3
/// request cannot have a string in that position.
fn is_v2(data: &[u8]) -> bool {
    let mut fields = WireFields::of(data);
    let id = fields.next_field();
    let method = fields.next_field();
    match (id, method) {
        (Ok(Some((1, Wire::Varint(_)))), Ok(Some((2, Wire::Delimited(method))))) => {
            V2_METHODS.iter().any(|known| known.as_bytes() == method)
        }
        _ => false,
    }
}

fn decode_v2(data: &Bytes) -> Result<Op, Message> {
    check(&schema::ETCDPB_V2REQUEST, "v2 request", data)?;
    let request = etcdpb::V2Request::decode(data.clone())
        .map_err(|error| undecodable("the v2 request", &error))?;
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    Ok(Op::V2 {
        method: text(&request.method),
        path: text(&request.path),
        version: Version::parse(&text(&request.val)).filter(|_| request.path == "/0/version"),
        name: member_name(&request.path, &request.val),
    })
}

fn member_name(path: &[u8], attributes: &[u8]) -> Option<String> {
    if !path.starts_with(b"/0/members/") {
        return None;
    }
    let attributes: serde_json::Value = serde_json::from_slice(attributes).ok()?;
    Some(attributes["name"].as_str()?.to_owned())
}

fn decode_request(committed: &Committed) -> Result<Entry, Message> {
    let data = &committed.data;
    let (stripped, left_out) = schema::ETCDPB_INTERNALRAFTREQUEST
        .strip_ignored("request", data)
        .map_err(|finding| found(&finding))?;
    let data = stripped.map_or_else(|| data.clone(), Bytes::from);
    let mut request = etcdpb::InternalRaftRequest::decode(data.clone())
        .map_err(|error| undecodable("the request", &error))?;
    let (given_bytes, encoded_bytes) = (data.len(), request.encoded_len());
    if encoded_bytes != given_bytes {
        return Err(message![
            "the request is {given_bytes} bytes long, but {encoded_bytes} when re-encoded: a field \
             is repeated, or encoded in a way that etcd does not use",
            hint = INSPECT
        ]);
    }
    let proposed = request.header.take().unwrap_or_default();
    let header = Header {
        id: if request.id == 0 { proposed.id } else { request.id },
        username: proposed.username,
        auth_revision: proposed.auth_revision,
    };
    let password_hash = request.password_hash.take().map(Secret::new);
    let op = only_request(requests(request))?;
    if header.id == 0 {
        let kind = op.kind();
        return Err(message![
            "the {kind} request has no id, which crashes every etcd version",
            hint = INSPECT
        ]);
    }
    Ok(Entry { index: committed.index, term: committed.term, header, op, left_out, password_hash })
}

fn only_request(mut found: Vec<Op>) -> Result<Op, Message> {
    if found.len() > 1 {
        let kinds = found.iter().map(Op::kind).collect::<Vec<_>>().join(", ");
        return Err(message![
            "the entry contains several requests ({kinds}), which no etcd version proposes",
            hint = INSPECT
        ]);
    }
    found.pop().ok_or_else(|| message!["the entry contains no known request", hint = CHECK_VERSION])
}

/// All request fields that are set. A valid entry has exactly one.
fn requests(request: etcdpb::InternalRaftRequest) -> Vec<Op> {
    let r = request;
    [
        r.range.map(Op::Range),
        r.put.map(Op::Put),
        r.delete_range.map(Op::DeleteRange),
        r.txn.map(Op::Txn),
        r.compaction.map(Op::Compaction),
        r.lease_grant.map(Op::LeaseGrant),
        r.lease_revoke.map(Op::LeaseRevoke),
        r.alarm.map(Op::Alarm),
        r.lease_checkpoint.map(Op::LeaseCheckpoint),
        r.auth_enable.map(|_| Op::AuthEnable),
        r.auth_disable.map(|_| Op::AuthDisable),
        r.authenticate.map(Op::Authenticate),
        r.auth_status.map(|_| Op::AuthStatus),
        r.auth_user_add.map(Op::AuthUserAdd),
        r.auth_user_delete.map(Op::AuthUserDelete),
        r.auth_user_get.map(|_| Op::AuthUserGet),
        r.auth_user_change_password.map(Op::AuthUserChangePassword),
        r.auth_user_grant_role.map(Op::AuthUserGrantRole),
        r.auth_user_revoke_role.map(Op::AuthUserRevokeRole),
        r.auth_user_list.map(|_| Op::AuthUserList),
        r.auth_role_list.map(|_| Op::AuthRoleList),
        r.auth_role_add.map(Op::AuthRoleAdd),
        r.auth_role_delete.map(Op::AuthRoleDelete),
        r.auth_role_get.map(|_| Op::AuthRoleGet),
        r.auth_role_grant_permission.map(Op::AuthRoleGrantPermission),
        r.auth_role_revoke_permission.map(Op::AuthRoleRevokePermission),
        r.cluster_version_set.map(Op::ClusterVersionSet),
        r.cluster_member_attr_set.map(Op::ClusterMemberAttrSet),
        r.downgrade_info_set.map(Op::DowngradeInfoSet),
        r.downgrade_version_test.map(|_| Op::DowngradeVersionTest),
    ]
    .into_iter()
    .flatten()
    .collect()
}

const ENTRY_NORMAL: u32 = 0;
const ENTRY_CONF_CHANGE: u32 = 1;
const ENTRY_CONF_CHANGE_V2: u32 = 2;

/// The conf change types are 0 (add), 1 (remove), 2 (update) and 3 (add learner).
const CONF_CHANGE_TYPE_LAST: u32 = 3;

const V2_METHODS: [&str; 7] = ["PUT", "POST", "DELETE", "GET", "QGET", "HEAD", "SYNC"];
