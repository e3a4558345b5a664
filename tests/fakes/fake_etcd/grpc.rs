//! Serves etcd's gRPC API for the fake cluster, without HTTP/2. Each request passes a [`Route`],
//! which may delay or lose it.

use std::convert::Infallible;
use std::sync::Arc;

use async_trait::async_trait;
use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};
use etcd_client::proto as pb;
use etcd_client::{AlarmAction, AlarmType};
use etcd_syncer_base::etcd::pb::etcdpb;
use etcd_syncer_base::etcd::pb::etcdpb::request_op::Request;
use etcd_syncer_net::client::grpc_channel::GrpcService;
use futures_util::stream::{self, Stream, StreamExt as _};
use http_body_util::{BodyExt as _, StreamBody};
use hyper::body::Frame;
use prost::Message;
use tokio::time::Instant;
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::http::{self, HeaderMap, Response};

use super::auth::Auth;
use super::{FakeEtcd, MEMBER, Member, Renewal, snapshot, store, watch};

/// As on a real stream, a message does not wait for the response to the previous one.
const MESSAGES_IN_FLIGHT: usize = 64;

/// An encoded response or an error. `None` if etcd never responds.
pub type Reply = Option<Result<Bytes, Status>>;

/// One request, or one message of a stream.
pub struct Call {
    etcd: FakeEtcd,
    /// The gRPC method, such as `Txn`.
    pub method: String,
    pub request: Bytes,
}

/// The way between a client and the cluster.
#[async_trait]
pub trait Route: Send + Sync {
    async fn carry(&self, call: Call) -> Reply;

    /// Waits until a response of a watch has reached the client.
    async fn carry_event(&self);
}

/// The messages in a request's body.
pub(super) struct Requests {
    body: Body,
    buffer: BytesMut,
}

impl Requests {
    /// Cancel safe.
    pub(super) async fn next(&mut self) -> Option<Bytes> {
        loop {
            let length = self.buffer.get(1..5).map(|mut it| it.get_u32() as usize);
            if let Some(length) = length.filter(|length| self.buffer.len() >= 5 + length) {
                return Some(self.buffer.split_to(5 + length).freeze().slice(5..));
            }
            let frame = self.body.frame().await?.ok()?;
            self.buffer.put(frame.into_data().ok()?);
        }
    }
}

pub(super) fn not_running() -> Status {
    Status::unavailable("tcp connect error: Connection refused")
}

pub fn service(etcd: FakeEtcd, route: Arc<dyn Route>) -> GrpcService {
    GrpcService::new(tower::service_fn(move |request: http::Request<Body>| {
        let etcd = etcd.clone();
        let route = Arc::clone(&route);
        async move {
            let method = request.uri().path().rsplit('/').next().unwrap().to_owned();
            let requests = Requests { body: request.into_body(), buffer: BytesMut::new() };
            if method == "Watch" {
                return Ok(respond(watch::serve(etcd, route, requests)));
            }
            let requests = stream::unfold(requests, async |mut requests| {
                Some((requests.next().await?, requests))
            });
            let replies = requests.map(move |request| {
                let call = Call { etcd: etcd.clone(), method: method.clone(), request };
                let route = Arc::clone(&route);
                async move {
                    match route.carry(call).await {
                        Some(reply) => reply,
                        None => std::future::pending().await,
                    }
                }
            });
            Ok(respond(replies.buffered(MESSAGES_IN_FLIGHT)))
        }
    }))
}

fn respond(replies: impl Stream<Item = Result<Bytes, Status>> + Send + 'static) -> Response<Body> {
    let replies = replies.chain(stream::iter([Err(Status::ok(""))]));
    let frames = replies.map(|reply| {
        Ok::<_, Infallible>(match reply {
            Ok(message) => {
                let length = (message.len() as u32).to_be_bytes();
                Frame::data(Bytes::from([&[0], &length[..], &message].concat()))
            }
            Err(status) => {
                let mut trailers = HeaderMap::new();
                status.add_header(&mut trailers).unwrap();
                Frame::trailers(trailers)
            }
        })
    });
    Response::new(Body::new(StreamBody::new(frames)))
}

/// Any response whose other fields are empty.
#[derive(Clone, PartialEq, Message)]
struct HeaderOnly {
    #[prost(message, optional, tag = "1")]
    header: Option<pb::PbResponseHeader>,
}

fn encode(response: &impl Message) -> Bytes {
    response.encode_to_vec().into()
}

impl Call {
    pub fn can_change(&self) -> bool {
        match self.method.as_str() {
            "Txn" => !store::is_read_only(&self.decode()),
            "Alarm" => self.decode::<etcdpb::AlarmRequest>().action != AlarmAction::Get as i32,
            "Put" | "DeleteRange" | "Compact" | "MemberAdd" | "MemberRemove" => true,
            "RoleAdd" | "RoleGrantPermission" | "RoleRevokePermission" => true,
            method => ["LeaseGrant", "LeaseKeepAlive", "LeaseRevoke"].contains(&method),
        }
    }

    /// Lets the request arrive at the cluster.
    pub fn apply(&self) -> Reply {
        let mut member = self.etcd.lock();
        if !member.is_running {
            return Some(Err(not_running()));
        }
        if self.method != "LeaseKeepAlive" {
            return Some(self.apply_to_keys(&mut member));
        }
        let id = self.decode::<etcdpb::LeaseRevokeRequest>().id;
        let ttl = match member.renew(id) {
            Renewal::Renewed { ttl } => ttl,
            Renewal::NotFound => 0,
            Renewal::Hangs => return None,
        };
        let header = member.header();
        let response = pb::PbLeaseKeepAliveResponse { header, id, ttl };
        Some(Ok(encode(&response)))
    }

    fn decode<T: Message + Default>(&self) -> T {
        T::decode(self.request.clone()).unwrap()
    }

    fn apply_to_keys(&self, member: &mut Member) -> Result<Bytes, Status> {
        match self.method.as_str() {
            "Range" => {
                let found = member.store.range(&self.decode())?;
                let header = member.header();
                return Ok(encode(&pb::PbRangeResponse { header, ..found }));
            }
            "Txn" => return Ok(encode(&member.txn(&self.decode())?)),
            "Put" => drop(member.apply(Request::RequestPut(self.decode()))?),
            "DeleteRange" => drop(member.apply(Request::RequestDeleteRange(self.decode()))?),
            "Compact" => member.compact(self.decode::<etcdpb::CompactionRequest>().revision)?,
            "LeaseRevoke" => member.revoke(self.decode::<etcdpb::LeaseRevokeRequest>().id)?,
            "RoleAdd" => member.add_role(self.decode())?,
            "RoleGrantPermission" => member.grant_permission(self.decode())?,
            "RoleRevokePermission" => member.revoke_permission(&self.decode())?,
            "Downgrade" => {}
            _ => return self.apply_to_leases(member),
        }
        let header = member.header();
        Ok(encode(&HeaderOnly { header }))
    }

    fn apply_to_leases(&self, member: &mut Member) -> Result<Bytes, Status> {
        let header = member.header();
        Ok(match self.method.as_str() {
            "LeaseGrant" => {
                let etcdpb::LeaseGrantRequest { id, ttl } = self.decode();
                let ttl = member.grant(id, ttl)?;
                let error = String::new();
                encode(&pb::PbLeaseGrantResponse { header, id, ttl, error })
            }
            "LeaseLeases" => {
                let leases = member.leases.keys().map(|id| pb::PbLeaseStatus { id: *id });
                let leases = leases.collect();
                encode(&pb::PbLeaseLeasesResponse { header, leases })
            }
            "LeaseTimeToLive" => {
                let etcdpb::LeaseTimeToLiveRequest { id, keys } = self.decode();
                let lease = member.leases.get(&id);
                let now = Instant::now();
                let ttl = lease.map_or(-1, |lease| {
                    let left = lease.expires_at - now;
                    let over = now - lease.expires_at;
                    left.as_secs().cast_signed() - over.as_secs().cast_signed()
                });
                encode(&pb::PbLeaseTimeToLiveResponse {
                    header,
                    id,
                    ttl,
                    granted_ttl: lease.map_or(0, |lease| lease.ttl),
                    keys: Vec::from_iter(keys.then(|| member.store.leased(id))).concat(),
                })
            }
            _ => return self.read_auth(member),
        })
    }

    fn read_auth(&self, member: &mut Member) -> Result<Bytes, Status> {
        let Auth { is_enabled, revision, roles } = member.auth.clone();
        Ok(match self.method.as_str() {
            "AuthStatus" => {
                encode(&etcdpb::AuthStatusResponse { enabled: is_enabled, auth_revision: revision })
            }
            "Authenticate" if is_enabled => {
                let text = "auth: authentication failed, password was given for no password user";
                return Err(Status::unknown(text));
            }
            "Authenticate" => {
                let text = "etcdserver: authentication is not enabled";
                return Err(Status::failed_precondition(text));
            }
            "UserList" => encode(&etcdpb::AuthUserListResponse { users: member.auth.users() }),
            "UserGet" => encode(&etcdpb::AuthUserGetResponse { roles: member.auth.users() }),
            "RoleList" => {
                encode(&etcdpb::AuthRoleListResponse { roles: roles.into_keys().collect() })
            }
            "RoleGet" => {
                let perm = member.permissions(&self.decode::<etcdpb::AuthRoleGetRequest>().role)?;
                encode(&etcdpb::AuthRoleGetResponse { perm })
            }
            _ => return self.apply_to_member(member),
        })
    }

    fn apply_to_member(&self, member: &mut Member) -> Result<Bytes, Status> {
        let header = member.header();
        Ok(match self.method.as_str() {
            "Status" => {
                let describe = |(id, kind): &(u64, AlarmType)| {
                    format!("memberID:{id} alarm:{}", kind.as_str_name())
                };
                let quota = 2 << 30;
                let is_full = member.alarms.contains(&(MEMBER, AlarmType::Nospace));
                encode(&pb::PbStatusResponse {
                    header,
                    version: member.version.to_owned(),
                    leader: MEMBER,
                    raft_index: member.log.len() as u64,
                    raft_applied_index: member.log.len() as u64,
                    raft_term: member.term,
                    db_size_quota: quota,
                    db_size: if is_full { quota } else { 0 },
                    errors: member.alarms.iter().map(describe).collect(),
                    ..pb::PbStatusResponse::default()
                })
            }
            "Alarm" => {
                let request: etcdpb::AlarmRequest = self.decode();
                let action = AlarmAction::try_from(request.action).unwrap();
                let kind = AlarmType::try_from(request.alarm).unwrap();
                let alarms = member.alarm(action, request.member_id, kind).into_iter();
                let alarms = alarms
                    .map(|(member_id, kind)| pb::PbAlarmMember { member_id, alarm: kind as i32 });
                let alarms = alarms.collect();
                encode(&pb::PbAlarmResponse { header, alarms })
            }
            "MemberList" => encode(&pb::PbMemberListResponse { header, members: member.members() }),
            "MemberAdd" => {
                member.add_learner(self.decode())?;
                let members = member.members();
                let member = members.last().cloned();
                encode(&pb::PbMemberAddResponse { header, member, members })
            }
            "MemberRemove" => {
                member.remove_learner(&self.decode())?;
                encode(&HeaderOnly { header })
            }
            "Snapshot" => encode(&pb::PbSnapshotResponse {
                blob: snapshot::save(member),
                ..pb::PbSnapshotResponse::default()
            }),
            // Only ever asked for a future revision, to test for role root.
            "HashKV" => {
                let text = "etcdserver: mvcc: required revision is a future revision";
                return Err(Status::out_of_range(text));
            }
            other => panic!("the fake has no method {other}"),
        })
    }
}
