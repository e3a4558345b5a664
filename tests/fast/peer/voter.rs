//! Tests of the transport without a learner: before it has joined, and when it counts as a voter.

use etcd_syncer_base::etcd::pb::raftpb::Message;
use etcd_syncer_fakes::peer::fake_member::FakeMember;
use etcd_syncer_fakes::peer::harness::{
    IDENTITY, Learner, VERSIONS, append, borrowed, config, eventually, heartbeat, raft_headers,
};
use etcd_syncer_fakes::peer::raw_client::{get, header};
use etcd_syncer_net::peer::message_kind::MessageKind;
use prost::Message as _;

use crate::peer::snapshots::{body, database};

/// The messages POSTed to a member, as type, term and index.
fn posted_messages(member: &FakeMember) -> Vec<(u32, u64, u64)> {
    let seen = member.requests("/raft");
    let posted = seen.iter().filter(|seen| seen.path == "/raft");
    let messages = posted.map(|seen| Message::decode(seen.body.as_slice()).unwrap());
    messages.map(|m| (m.r#type, m.term, m.index)).collect()
}

#[tokio::test]
async fn a_muted_voter_acknowledges_everything_and_keeps_nothing() {
    let leader = FakeMember::start(7).await;
    let learner = Learner::joined(&[&leader]).await;
    learner.transport.set_muted(true);
    let post = async |message: Message| {
        let bytes = message.encode_to_vec();
        let reply = learner.posted_by(&leader, "/raft", &bytes).await;
        assert_eq!(reply.unwrap().status, 204);
    };
    learner.transport.set_voter();
    post(append(leader.id, 4, 9)).await;
    let acknowledgement = MessageKind::AppResp.number();
    eventually(|| posted_messages(&leader) == [(acknowledgement, 4, 9)]).await;
    post(append(leader.id, 3, 10)).await;
    post(heartbeat(leader.id, 4, b"12345678")).await;
    let echo = (MessageKind::HeartbeatResp.number(), 4, 0);
    eventually(|| posted_messages(&leader) == [(acknowledgement, 4, 9), echo]).await;

    let mut upload = learner.upload_by(&leader).await;
    // The request may be aborted before the whole body is sent.
    let _cut = upload.chunk(&body(&leader, 4, 285, &database(100_000))).await;
    eventually(|| posted_messages(&leader).last() == Some(&(acknowledgement, 4, 285))).await;
    assert!(upload.response().await.is_none());
    assert!(learner.spooled().is_empty());
}

#[tokio::test]
async fn passive_instance_serves_version_and_acks_only_as_a_voter() {
    let member = FakeMember::start(7).await;
    let learner = Learner::start(config()).await;
    member.list(&[&member], &learner.url());
    let listed = learner.roster(&[&member]);
    let transport = &learner.transport;
    transport.set_identity(IDENTITY, listed.clone(), Some(VERSIONS));
    let version = get(learner.address, "/version", &[]).await;
    assert_eq!(version.status, 200, "{version:?}");
    let headers = raft_headers(member.id);
    let headers = borrowed(&headers);
    let stream = get(learner.address, "/raft/stream/message/7", &headers).await;
    assert_eq!(stream.status, 503);
    let bytes = append(member.id, 4, 9).encode_to_vec();
    let refused = learner.posted_by(&member, "/raft", &bytes).await.unwrap();
    assert_eq!(refused.status, 503);
    assert!(member.requests("/raft/stream").is_empty(), "a passive instance dials no member");

    transport.set_voter();
    let taken = learner.posted_by(&member, "/raft", &bytes).await.unwrap();
    assert_eq!(taken.status, 204);
    eventually(|| posted_messages(&member) == [(MessageKind::AppResp.number(), 4, 9)]).await;
    assert!(header(&member.requests("/raft")[0].head, "X-Server-From").is_some());
    assert!(transport.was_contacted());
    transport.join(IDENTITY, listed, Some(VERSIONS));
    member.await_streams("message", 1).await;
}
