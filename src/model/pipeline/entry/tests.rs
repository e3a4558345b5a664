//! Tests the decoder with bytes from real logs, entries that it must reject, and random bytes.

use bytes::Bytes;
use etcd_syncer_base::etcd::pb::{etcdpb, raftpb};
use etcd_syncer_base::etcd::schema;
use proptest::prelude::*;
use prost::Message as _;

use super::*;

type Request = etcdpb::InternalRaftRequest;

fn committed(kind: u32, data: impl Into<Bytes>) -> Committed {
    Committed { index: RaftIndex(1042), term: Term(3), kind, data: data.into() }
}

fn problem(kind: u32, data: impl Into<Bytes>) -> String {
    let error = decode(&committed(kind, data)).expect_err("is refused");
    error.cause().strip_prefix("cannot decode entry 1042: ").expect("names the entry").to_owned()
}

fn header() -> etcdpb::RequestHeader {
    etcdpb::RequestHeader { id: 7, username: "alice".into(), auth_revision: 9 }
}

fn with_header(request: Request) -> Request {
    Request { header: Some(header()), ..request }
}

fn decode_op(request: &Request) -> Op {
    let entry = decode(&committed(0, request.encode_to_vec())).expect("is understood");
    assert_eq!(entry.header, Header { id: 7, username: "alice".into(), auth_revision: 9 });
    entry.op
}

/// One request of each kind with every field set, and the op that it must decode to.
fn every_request() -> Vec<(Request, Op)> {
    let mut all = Vec::new();
    macro_rules! with {
        ($field:ident, $variant:ident, $message:expr) => {{
            let message = $message;
            all.push((
                with_header(Request { $field: Some(message.clone()), ..Request::default() }),
                Op::$variant(message),
            ));
        }};
        ($field:ident, $variant:ident, $message:expr, ()) => {{
            all.push((
                with_header(Request { $field: Some($message), ..Request::default() }),
                Op::$variant,
            ));
        }};
    }
    let name = || "n".to_owned();
    let key = || Bytes::from_static(b"k");
    let end = || Bytes::from_static(b"z");
    with!(range, Range, range_request());
    with!(put, Put, put_request());
    with!(delete_range, DeleteRange, delete_request());
    with!(txn, Txn, txn_request());
    with!(compaction, Compaction, etcdpb::CompactionRequest { revision: 5, physical: true });
    with!(lease_grant, LeaseGrant, etcdpb::LeaseGrantRequest { ttl: -1, id: -7 });
    with!(lease_revoke, LeaseRevoke, etcdpb::LeaseRevokeRequest { id: i64::MAX });
    with!(
        lease_checkpoint,
        LeaseCheckpoint,
        etcdpb::LeaseCheckpointRequest {
            checkpoints: vec![
                etcdpb::LeaseCheckpoint { id: 1, remaining_ttl: 0 },
                etcdpb::LeaseCheckpoint { id: 2, remaining_ttl: 30 },
            ]
        }
    );
    with!(alarm, Alarm, etcdpb::AlarmRequest { action: 7, member_id: u64::MAX, alarm: -1 });
    with!(auth_enable, AuthEnable, etcdpb::AuthEnableRequest {}, ());
    with!(auth_disable, AuthDisable, etcdpb::AuthDisableRequest {}, ());
    with!(auth_status, AuthStatus, etcdpb::AuthStatusRequest {}, ());
    with!(
        authenticate,
        Authenticate,
        etcdpb::AuthenticateRequest {
            name: name(),
            password: "p".into(),
            simple_token: "t".into()
        }
    );
    with!(
        auth_user_add,
        AuthUserAdd,
        etcdpb::AuthUserAddRequest {
            name: name(),
            password: "p".into(),
            options: Some(etcdpb::UserAddOptions { no_password: true }),
            hashed_password: "h".into(),
        }
    );
    with!(auth_user_delete, AuthUserDelete, etcdpb::AuthUserDeleteRequest { name: name() });
    with!(auth_user_get, AuthUserGet, etcdpb::AuthUserGetRequest { name: name() }, ());
    with!(
        auth_user_change_password,
        AuthUserChangePassword,
        etcdpb::AuthUserChangePasswordRequest {
            name: name(),
            password: "p".into(),
            hashed_password: "h".into(),
        }
    );
    with!(
        auth_user_grant_role,
        AuthUserGrantRole,
        etcdpb::AuthUserGrantRoleRequest { user: name(), role: "r".into() }
    );
    with!(
        auth_user_revoke_role,
        AuthUserRevokeRole,
        etcdpb::AuthUserRevokeRoleRequest { name: name(), role: "r".into() }
    );
    with!(auth_user_list, AuthUserList, etcdpb::AuthUserListRequest {}, ());
    with!(auth_role_list, AuthRoleList, etcdpb::AuthRoleListRequest {}, ());
    with!(auth_role_add, AuthRoleAdd, etcdpb::AuthRoleAddRequest { name: name() });
    with!(auth_role_delete, AuthRoleDelete, etcdpb::AuthRoleDeleteRequest { role: name() });
    with!(auth_role_get, AuthRoleGet, etcdpb::AuthRoleGetRequest { role: name() }, ());
    with!(
        auth_role_grant_permission,
        AuthRoleGrantPermission,
        etcdpb::AuthRoleGrantPermissionRequest {
            name: name(),
            perm: Some(etcdpb::Permission { perm_type: 2, key: key(), range_end: end() })
        }
    );
    with!(
        auth_role_revoke_permission,
        AuthRoleRevokePermission,
        etcdpb::AuthRoleRevokePermissionRequest { role: name(), key: key(), range_end: end() }
    );
    with!(
        cluster_version_set,
        ClusterVersionSet,
        etcdpb::ClusterVersionSetRequest { ver: "3.6.0".into() }
    );
    with!(
        cluster_member_attr_set,
        ClusterMemberAttrSet,
        etcdpb::ClusterMemberAttrSetRequest {
            member_id: 1,
            member_attributes: Some(etcdpb::MemberAttributes {
                name: name(),
                client_urls: vec!["http://a".into(), "http://b".into()]
            })
        }
    );
    with!(
        downgrade_info_set,
        DowngradeInfoSet,
        etcdpb::DowngradeInfoSetRequest { enabled: true, ver: "3.5.0".into() }
    );
    with!(
        downgrade_version_test,
        DowngradeVersionTest,
        etcdpb::DowngradeVersionTestRequest { ver: "x".into() },
        ()
    );
    all
}

fn range_request() -> etcdpb::RangeRequest {
    etcdpb::RangeRequest {
        key: "k".into(),
        range_end: "z".into(),
        limit: 1,
        revision: -1,
        sort_order: 2,
        sort_target: 4,
        serializable: true,
        keys_only: true,
        count_only: true,
        min_mod_revision: 1,
        max_mod_revision: 2,
        min_create_revision: 3,
        max_create_revision: 4,
    }
}

fn put_request() -> etcdpb::PutRequest {
    etcdpb::PutRequest {
        key: "k".into(),
        value: "v".into(),
        lease: -5,
        prev_kv: true,
        ignore_value: true,
        ignore_lease: true,
    }
}

fn delete_request() -> etcdpb::DeleteRangeRequest {
    etcdpb::DeleteRangeRequest {
        key: "k".into(),
        range_end: Bytes::from_static(&[0]),
        prev_kv: true,
    }
}

fn op(request: etcdpb::request_op::Request) -> etcdpb::RequestOp {
    etcdpb::RequestOp { request: Some(request) }
}

fn txn_request() -> etcdpb::TxnRequest {
    use etcdpb::compare::TargetUnion;
    use etcdpb::request_op::Request as Inner;
    let compare = |target_union| etcdpb::Compare {
        result: 3,
        target: 9,
        key: "k".into(),
        range_end: "z".into(),
        target_union,
    };
    etcdpb::TxnRequest {
        compare: vec![
            compare(Some(TargetUnion::Version(0))),
            compare(Some(TargetUnion::CreateRevision(-1))),
            compare(Some(TargetUnion::ModRevision(1))),
            compare(Some(TargetUnion::Value(Bytes::new()))),
            compare(Some(TargetUnion::Lease(0))),
            compare(None),
        ],
        success: vec![
            op(Inner::RequestRange(range_request())),
            op(Inner::RequestPut(put_request())),
            etcdpb::RequestOp { request: None },
        ],
        failure: vec![
            op(Inner::RequestDeleteRange(delete_request())),
            op(Inner::RequestTxn(etcdpb::TxnRequest::default())),
        ],
    }
}

fn nested(levels: usize) -> Request {
    let mut txn = etcdpb::TxnRequest::default();
    for _ in 1..levels {
        txn = etcdpb::TxnRequest {
            success: vec![op(etcdpb::request_op::Request::RequestTxn(txn))],
            ..etcdpb::TxnRequest::default()
        };
    }
    with_header(Request { txn: Some(txn), ..Request::default() })
}

#[test]
fn every_request_keeps_every_field() {
    let all = every_request();
    assert_eq!(all.len(), 30);
    for (request, expected) in all {
        assert_eq!(decode_op(&request), expected);
    }
}

#[test]
fn an_empty_entry_opens_a_term() {
    let entry = decode(&committed(0, "")).unwrap();
    assert_eq!(entry.op, Op::Empty);
    assert_eq!((entry.index, entry.term), (RaftIndex(1042), Term(3)));
}

#[test]
fn put_from_a_real_log_is_decoded() {
    let bytes = b"\x22\x08\x0a\x02k0\x12\x02v0\xa2\x06\x0a\x08\x85\xf8\xad\xcf\x82\xbf\xa8\x87\x6b";
    let entry = decode(&committed(0, bytes.as_slice())).unwrap();
    assert_eq!(entry.header.id, 0x6b0e_a1f8_29eb_7c05);
    assert_eq!(
        entry.op,
        Op::Put(etcdpb::PutRequest {
            key: "k0".into(),
            value: "v0".into(),
            ..etcdpb::PutRequest::default()
        })
    );
}

/// Encodes the id, method, path and value, followed by the zero fields that v2 writes explicitly.
fn v2_entry(method: &str, path: &str, value: &str) -> Vec<u8> {
    let mut bytes = b"\x08\x81\xf8\xad\xcf\x82\xbf\xa8\x87\x6b".to_vec();
    for (tag, text) in [(0x12, method), (0x1a, path), (0x22, value)] {
        bytes.push(tag);
        bytes.push(u8::try_from(text.len()).unwrap());
        bytes.extend_from_slice(text.as_bytes());
    }
    bytes.extend_from_slice(&[0x28, 0, 0x32, 0, 0x38, 0, 0x48, 0, 0x50, 0]);
    bytes.extend_from_slice(&[0x58, 0, 0x60, 0, 0x68, 0, 0x70, 0, 0x78, 0, 0x80, 1, 0]);
    bytes
}

#[test]
fn v2_requests_are_recognized() {
    let path = "/0/members/2d273ed66ea46b0e/attributes";
    let value = r#"{"name":"m1","clientURLs":["http://127.0.0.1:12002"]}"#;
    let cases = [
        ("PUT", path, value),
        ("PUT", "/0/version", "3.4.0"),
        ("SYNC", "", ""),
        ("QGET", "/1/k", ""),
        ("POST", "/1/k", "v"),
        ("DELETE", "/1/k", ""),
        ("GET", "/1/k", ""),
        ("HEAD", "/1/k", ""),
    ];
    for (method, path, value) in cases {
        let entry = decode(&committed(0, v2_entry(method, path, value))).unwrap();
        assert_eq!(
            entry.op,
            Op::V2 {
                name: path.ends_with("/attributes").then(|| "m1".to_owned()),
                version: etcd_syncer_base::etcd::version::Version::parse(value),
                method: method.into(),
                path: path.into()
            }
        );
    }
}

#[test]
fn malformed_v2_request_is_rejected() {
    let method = problem(0, v2_entry("PATCH", "/0/version", "3.4.0"));
    assert_eq!(method, "unknown field 2 in request");
    let unknown = [v2_entry("PUT", "/0/version", "3.4.0"), vec![0x90, 1, 0]].concat();
    assert_eq!(problem(0, unknown), "unknown field 18 in v2 request");
}

#[test]
fn a_wrapped_v2_request_is_refused() {
    let inner = v2_entry("PUT", "/0/version", "3.4.0");
    let mut bytes = vec![0x08, 0x01, 0x12, u8::try_from(inner.len()).unwrap()];
    bytes.extend_from_slice(&inner);
    assert_eq!(problem(0, bytes), "unknown field 2 in request");
}

#[test]
fn unknown_entry_types_are_rejected_and_reported() {
    assert_eq!(problem(2, ""), "unknown entry type 2 (conf change v2)");
    assert_eq!(problem(3, ""), "unknown entry type 3 (not a raft entry type)");
}

#[test]
fn conf_changes_are_read_with_and_without_zeros() {
    let with_zeros = [0x08, 0x05, 0x10, 0x00, 0x18, 0x00, 0x22, 0x02, b'{', b'}'];
    let without_zeros = [0x08, 0x05, 0x22, 0x02, b'{', b'}'];
    for bytes in [with_zeros.as_slice(), without_zeros.as_slice()] {
        assert_eq!(
            decode(&committed(1, bytes.to_vec())).unwrap().op,
            Op::ConfChange(raftpb::ConfChange {
                id: 5,
                r#type: 0,
                node_id: 0,
                context: "{}".into()
            })
        );
    }
    assert_eq!(problem(1, vec![0x10, 4]), "unknown conf change type 4");
    assert_eq!(problem(1, vec![0x28, 4]), "unknown field 5 in conf change");
}

#[test]
fn exactly_one_request_with_an_id_is_accepted() {
    assert_eq!(
        problem(0, with_header(Request::default()).encode_to_vec()),
        "the entry contains no known request"
    );
    let two = with_header(Request {
        put: Some(etcdpb::PutRequest::default()),
        auth_status: Some(etcdpb::AuthStatusRequest {}),
        ..Request::default()
    });
    assert_eq!(
        problem(0, two.encode_to_vec()),
        "the entry contains several requests (put, auth_status), which no etcd version proposes"
    );
    let nameless = Request { put: Some(etcdpb::PutRequest::default()), ..Request::default() };
    assert_eq!(
        problem(0, nameless.encode_to_vec()),
        "the put request has no id, which crashes every etcd version"
    );
    let old_style = Request { id: 4, ..nameless };
    let entry = decode(&committed(0, old_style.encode_to_vec())).unwrap();
    assert_eq!(entry.header.id, 4);
}

#[test]
fn fields_that_no_client_can_send_are_rejected() {
    let finding = |bytes: &[u8]| problem(0, bytes.to_vec());
    let (put, _) = &every_request()[1];
    let top = [put.encode_to_vec(), vec![0xba, 0x06, 0x01, 0x00]].concat();
    assert_eq!(finding(&top), "unknown field 103 in request");
    assert_eq!(finding(&[0x20, 0x01]), "field 4 in request has the wrong wire type");
    assert_eq!(
        finding(&[0x22, 0x05, 0x0a, 0x01]),
        "request cannot be read: the data ends inside a field"
    );
    assert_eq!(
        finding(&[0x22, 0x02, 0x0a, 0x01]),
        "request.put cannot be read: the data ends inside a field"
    );
}

/// Entries from real logs whose requests contain a field 15, a group, a field 2^30, an overlong
/// varint, a number in place of a string, and invalid UTF-8.
#[test]
fn fields_that_etcd_ignores_are_dropped() {
    let fields = StrippedParts { fields: true, text: false };
    let text = StrippedParts { fields: false, text: true };
    let put =
        etcdpb::PutRequest { key: "a".into(), value: "v".into(), ..etcdpb::PutRequest::default() };
    let txn = etcdpb::TxnRequest {
        success: vec![op(etcdpb::request_op::Request::RequestPut(put.clone()))],
        ..etcdpb::TxnRequest::default()
    };
    let cases: [(&[u8], _, _); 8] = [
        (b"\xf2\x44\x05\x0a\x01x\x78\x01", Op::AuthUserGet, fields),
        (b"\xf2\x44\x07\x0a\x01x\x7b\x08\x01\x7c", Op::AuthUserGet, fields),
        (b"\xf2\x44\x09\x0a\x01x\x80\x80\x80\x80\x20\x01", Op::AuthUserGet, fields),
        (
            b"\xf2\x44\x0e\x0a\x01x\x78\xff\xff\xff\xff\xff\xff\xff\xff\xff\x7f",
            Op::AuthUserGet,
            fields,
        ),
        (b"\x92\x4b\x02\x08\x01", Op::AuthRoleGet, fields),
        (b"\xf2\x44\x03\x0a\x01\xff", Op::AuthUserGet, text),
        (b"\x22\x08\x0a\x01a\x12\x01v\x78\x01", Op::Put(put), fields),
        (b"\x32\x0c\x12\x0a\x12\x08\x0a\x01a\x12\x01v\x78\x05", Op::Txn(txn), fields),
    ];
    let header = b"\xa2\x06\x0a\x08\x84\x82\xff\xda\xa6\xd2\xe8\x92\x64";
    for (request, op, left_out) in cases {
        let entry = decode(&committed(0, [header, request].concat())).unwrap();
        assert_eq!(entry.header.id, 0x6425_a292_6b5f_c104);
        assert_eq!((entry.op, entry.left_out), (op, left_out));
    }
}

#[test]
fn non_canonical_encoding_is_rejected() {
    // The `put` field occurs twice; protobuf decoders merge the two.
    let (put, _) = &every_request()[1];
    let twice = [vec![0x22, 0x03, 0x0a, 0x01, b'a'], put.encode_to_vec()].concat();
    let lengths =
        format!("the request is {} bytes long, but {} when", twice.len(), twice.len() - 5);
    assert!(problem(0, twice).starts_with(&lengths));
}

#[test]
fn nesting_has_a_limit() {
    let deepest = schema::DEPTH_MAX / 2;
    assert!(decode(&committed(0, nested(deepest).encode_to_vec())).is_ok());
    let error = decode(&committed(0, nested(deepest + 1).encode_to_vec())).unwrap_err();
    assert_eq!(error.id(), Some("nested-too-deeply"));
}

#[test]
fn error_messages_contain_no_entry_content() {
    let secret = "hunter2";
    let mut request = every_request().remove(13).0;
    let add = request.auth_user_add.as_mut().unwrap();
    add.password = secret.into();
    add.name = secret.into();
    let op = decode_op(&request);
    request.put = Some(etcdpb::PutRequest {
        key: secret.into(),
        value: secret.into(),
        ..etcdpb::PutRequest::default()
    });
    let several = decode(&committed(0, request.encode_to_vec())).expect_err("is refused");
    let unknown = [request.encode_to_vec(), vec![0x80, 0x7d, 0x00]].concat();
    let unknown = decode(&committed(0, unknown)).expect_err("is refused");
    for text in
        [several.to_string(), format!("{several:?}"), unknown.to_string(), format!("{unknown:?}")]
    {
        assert!(!text.contains(secret), "{text}");
    }
    let Op::AuthUserAdd(add) = op else {
        panic!("another op");
    };
    assert!(
        !format!(
            "{:?}",
            Op::AuthUserAdd(etcdpb::AuthUserAddRequest { name: String::new(), ..add })
        )
        .contains(secret)
    );
}

fn mutated() -> impl Strategy<Value = Vec<u8>> {
    let originals: Vec<Vec<u8>> = every_request()
        .iter()
        .map(|(request, _)| request.encode_to_vec())
        .chain([v2_entry("PUT", "/0/version", "3.4.0"), nested(60).encode_to_vec()])
        .collect();
    let change = (any::<prop::sample::Index>(), any::<u8>(), 0_u8..3);
    (prop::sample::select(originals), prop::collection::vec(change, 0..4)).prop_map(
        |(mut bytes, changes)| {
            for (place, byte, how) in changes {
                if bytes.is_empty() {
                    break;
                }
                let place = place.index(bytes.len());
                match how {
                    0 => bytes[place] = byte,
                    1 => bytes.insert(place, byte),
                    _ => bytes.truncate(place),
                }
            }
            bytes
        },
    )
}

proptest! {
    #[test]
    fn any_bytes_are_decoded_or_refused(kind in 0_u32..4, data: Vec<u8>) {
        let _ = decode(&committed(kind, data));
    }

    /// An entry that is accepted without omissions is either a v2 request or survives re-encoding.
    #[test]
    fn mutated_entries_are_decoded_or_rejected(data in mutated()) {
        if let Ok(entry) = decode(&committed(0, data.clone())) {
            let again = Request::decode(data.as_slice()).map(|request| request.encoded_len());
            let known = matches!(entry.op, Op::V2 { .. } | Op::Empty);
            let is_whole = entry.left_out == StrippedParts::default();
            prop_assert!(known || !is_whole || again == Ok(data.len()));
        }
    }
}
