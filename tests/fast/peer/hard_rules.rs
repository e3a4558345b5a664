//! Tests of the hard rules: the ways in which a learner could damage real members.
//!
//! The rules are numbered as in the documentation of the transport's `filter` module. H13 is
//! covered by the snapshot tests, and H17 by the unit tests of `Membership`.

use std::time::{Duration, Instant};

use bytes::Bytes;
use etcd_syncer_base::etcd::ids::{RaftIndex, Term};
use etcd_syncer_base::etcd::pb::raftpb::Message;
use etcd_syncer_fakes::peer::fake_member::{FakeMember, Reply, version};
use etcd_syncer_fakes::peer::harness::{
    Learner, append, borrowed, config, entry, eventually, heartbeat, outgoing, raft_headers,
};
use etcd_syncer_fakes::peer::raw_client::{RawResponse, call, get, header};
use etcd_syncer_net::peer::codec::encode_message;
use etcd_syncer_net::peer::message_kind::MessageKind;
use etcd_syncer_net::peer::version::Version;
use etcd_syncer_net::peer::{Inbound, Refused};
use prost::Message as _;
use tokio::time::timeout;

/// Every status that the peer port may return.
const STATUSES: [u16; 9] = [200, 204, 400, 404, 405, 412, 413, 500, 503];

/// Requests every path with every method, omitting each header in turn, and returns the responses.
async fn request_everything(learner: &Learner, member: &FakeMember) -> Vec<(String, RawResponse)> {
    let paths = [
        "/raft/stream/msgapp/7",
        "/raft/stream/message/7",
        "/raft/stream/message/8",
        "/raft/stream/",
        "/raft",
        "/raft/probing",
        "/version",
        "/members",
        "/members/hashkv",
        "/members/promote/1",
        "/downgrade/enabled",
        "/leases",
        "/nothing",
    ];
    let full = raft_headers(member.id);
    let mut responses = Vec::new();
    for path in paths {
        for method in ["GET", "POST", "PUT", "DELETE", "HEAD", "OPTIONS"] {
            for missing in 0..=full.len() {
                // Only these headers are required for a stream.
                let fits = ![1, 3, 4].contains(&missing);
                let served = method == "GET" && path.ends_with("/7") && fits;
                if served && !learner.transport.members().is_empty() {
                    continue;
                }
                let mut headers = full.clone();
                if missing < full.len() {
                    headers.remove(missing);
                }
                let what = format!("{method} {path} without header {missing}");
                let headers = borrowed(&headers);
                let response = call(learner.address, method, path, &headers, b"x").await;
                responses.push((what.clone(), response.expect(&what)));
            }
        }
    }
    responses
}

#[tokio::test]
async fn h01_and_h02_no_response_has_status_410_or_403() {
    let member = FakeMember::start(7).await;
    let mut learner = Learner::start(config()).await;
    let before = request_everything(&learner, &member).await;
    learner.join(&[&member]);
    let joined = request_everything(&learner, &member).await;
    // Also after the learner, and then the member, has been removed.
    let gone = "X-Etcd-Cluster-Id: 1db583717a902f9c\r\n";
    let removed = Reply::Text(410, gone.into(), "removed member\n".into());
    member.set_reply("/raft/stream/", removed);
    member.hang_up("msgapp");
    member.hang_up("message");
    assert_eq!(learner.recv().await, Inbound::Removed { by: member.id });
    let removed = request_everything(&learner, &member).await;
    member.set_reply("/members", Reply::Hang);
    learner.transport.set_members(learner.roster(&[]));
    let without = request_everything(&learner, &member).await;
    for (what, response) in [before, joined, removed, without].into_iter().flatten() {
        assert!(STATUSES.contains(&response.status), "{what}: {}", response.head);
        assert!(![403, 410].contains(&response.status), "{what}");
    }
}

#[tokio::test]
async fn h03_stream_response_always_has_a_valid_semver() {
    let member = FakeMember::start(7).await;
    let learner = Learner::joined(&[&member]).await;
    for (theirs, shown) in [("3.7.0-rc.1+build", "3.7.0"), ("3.6.14", "3.6.14")] {
        member.set_reply("/version", version(theirs, "3.6.0"));
        let wanted = Version::parse(theirs);
        eventually(|| learner.transport.versions().map(|v| v.server) == wanted).await;
        let stream = learner.dialled_by(&member, "message").await;
        assert_eq!(header(&stream.head, "x-server-version"), Some(shown));
    }
    // An invalid version from a member is not adopted.
    for theirs in ["3.4", "v3.4.0", "", "3.4.0\\u0000", "latest"] {
        let polls = member.requests("/version").len();
        member.set_reply("/version", version(theirs, "3.4.0"));
        eventually(|| member.requests("/version").len() > polls + 2).await;
        let stream = learner.dialled_by(&member, "message").await;
        assert_eq!(header(&stream.head, "x-server-version"), Some("3.6.14"));
    }
}

#[tokio::test]
async fn h04_the_msgapp_stream_carries_zeros_only() {
    let member = FakeMember::start(7).await;
    let mut learner = Learner::joined(&[&member]).await;
    learner.receive_append_from(&member, 2, 10).await;
    let mut msgapp = learner.dialled_by(&member, "msgapp").await;
    let mut message = learner.dialled_by(&member, "message").await;
    for index in 1..=10 {
        let ack = outgoing(member.id, MessageKind::AppResp, 2, index);
        learner.transport.send(member.id, &ack).unwrap();
        assert_eq!(message.take_message().await, ack.encode_to_vec());
    }
    assert_eq!(msgapp.take(5).await, [0; 5]);
    // Without a message stream, messages are POSTed, and never use the msgapp stream.
    drop(message);
    eventually(|| !learner.transport.streams()[0].message_served).await;
    let ack = outgoing(member.id, MessageKind::AppResp, 2, 7);
    learner.transport.send(member.id, &ack).unwrap();
    eventually(|| !member.requests("/raft").iter().all(|seen| seen.path != "/raft")).await;
    assert_eq!(msgapp.take(5).await, [0; 5]);
}

/// Asserts that each message is refused, and that none reaches the member.
async fn assert_refused(learner: &Learner, member: &FakeMember, messages: Vec<Message>) {
    let mut stream = learner.dialled_by(member, "message").await;
    for message in messages {
        let refused = learner.transport.send(member.id, &message);
        assert!(refused.is_err(), "{message:?} was sent");
    }
    let allowed = outgoing(member.id, MessageKind::HeartbeatResp, 2, 0);
    learner.transport.send(member.id, &allowed).unwrap();
    // The allowed message must be the first to arrive.
    assert_eq!(stream.take_message().await, allowed.encode_to_vec());
    let posted = member.requests("/raft").into_iter().filter(|seen| seen.path == "/raft");
    assert_eq!(posted.count(), 0);
}

#[tokio::test]
async fn h05_proposals_are_never_sent() {
    let member = FakeMember::start(7).await;
    let mut learner = Learner::joined(&[&member]).await;
    learner.receive_append_from(&member, 2, 10).await;
    let empty = outgoing(member.id, MessageKind::Prop, 2, 0);
    let mut conf_change = empty.clone();
    conf_change.entries = vec![entry(0, 0, b"not a conf change")];
    conf_change.entries[0].r#type = 1;
    assert_refused(&learner, &member, vec![empty, conf_change]).await;
}

#[tokio::test]
async fn h06_read_index_requests_are_never_sent() {
    let member = FakeMember::start(7).await;
    let mut learner = Learner::joined(&[&member]).await;
    learner.receive_append_from(&member, 2, 10).await;
    let mut request = outgoing(member.id, MessageKind::ReadIndex, 0, 0);
    let none = request.clone();
    request.entries = vec![entry(0, 0, b"context")];
    assert_refused(&learner, &member, vec![none, request]).await;
}

#[tokio::test]
async fn h07_and_h08_hashkv_always_returns_404() {
    let member = FakeMember::start(7).await;
    let learner = Learner::joined(&[&member]).await;
    let headers = raft_headers(member.id);
    for body in [&b""[..], b"{}", br#"{"revision":5}"#] {
        for method in ["GET", "POST"] {
            let path = "/members/hashkv";
            let response = call(learner.address, method, path, &borrowed(&headers), body).await;
            let response = response.unwrap();
            assert_eq!((response.status, response.body.as_str()), (404, "404 page not found\n"));
        }
    }
}

#[tokio::test]
async fn h09_no_member_attributes_are_proposed() {
    let member = FakeMember::start(7).await;
    let mut learner = Learner::joined(&[&member]).await;
    learner.receive_append_from(&member, 2, 10).await;
    let mut proposal = outgoing(member.id, MessageKind::Prop, 0, 0);
    proposal.entries = vec![entry(0, 0, br#"{"name":"us","clientURLs":[]}"#)];
    // The entry is also refused inside an allowed message type.
    let mut disguised = proposal.clone();
    disguised.r#type = MessageKind::AppResp.number();
    disguised.term = 2;
    let mut heartbeat = disguised.clone();
    heartbeat.r#type = MessageKind::HeartbeatResp.number();
    assert_refused(&learner, &member, vec![proposal, disguised, heartbeat]).await;
}

#[tokio::test]
async fn h10_term_above_the_leaders_is_never_sent() {
    let member = FakeMember::start(7).await;
    let mut learner = Learner::joined(&[&member]).await;
    let response = |term| outgoing(member.id, MessageKind::HeartbeatResp, term, 0);
    let refused = learner.transport.send(member.id, &response(1));
    let highest = Term(0);
    assert_eq!(refused, Err(Refused::Term { term: Term(1), highest }));
    learner.receive_append_from(&member, 2, 10).await;
    let kinds = [MessageKind::AppResp, MessageKind::HeartbeatResp];
    let mut messages: Vec<Message> = kinds
        .into_iter()
        .flat_map(|kind| [3, 7, u64::MAX].map(|term| outgoing(member.id, kind, term, 0)))
        .collect();
    // A candidate's term does not count as a leader's term.
    let mut vote = heartbeat(member.id, 9, b"");
    vote.r#type = MessageKind::Vote.number();
    member.write("message", &encode_message(&vote)).await;
    let dropped = || learner.transport.stats().messages_dropped.value() == 1;
    eventually(dropped).await;
    messages.push(response(9));
    assert_refused(&learner, &member, messages).await;
    learner.receive_append_from(&member, 3, 10).await;
    assert_eq!(learner.transport.send(member.id, &response(3)), Ok(()));
}

#[tokio::test]
async fn h11_advertised_version_is_the_lowest_among_voters() {
    let a = FakeMember::start(7).await;
    let b = FakeMember::start(8).await;
    let mut other_learner = FakeMember::start(6).await;
    other_learner.is_learner = true;
    other_learner.set_reply("/version", version("3.4.23", "3.4.0"));
    a.set_reply("/version", version("3.6.14", "3.6.0"));
    b.set_reply("/version", version("3.5.33", "3.5.0"));
    let learner = Learner::joined(&[&a, &b, &other_learner]).await;
    let wanted = "{\"etcdcluster\":\"3.5.0\",\"etcdserver\":\"3.5.33\"}\n";
    let shows = |wanted| {
        let wanted = Version::parse(wanted);
        eventually_version(&learner, wanted)
    };
    shows("3.5.33").await;
    assert_eq!(get(learner.address, "/version", &[]).await.body, wanted);
    // The last reported version of an unreachable member still counts.
    b.set_reply("/version", Reply::Raw(Vec::new()));
    let polls = b.requests("/version").len();
    eventually(|| b.requests("/version").len() > polls + 3).await;
    assert_eq!(get(learner.address, "/version", &[]).await.body, wanted);
    // The advertised version follows an upgrade.
    b.set_reply("/version", version("3.7.1", "3.6.0"));
    shows("3.6.14").await;
}

async fn eventually_version(learner: &Learner, wanted: Option<Version>) {
    eventually(|| learner.transport.versions().map(|v| v.server) == wanted).await;
}

#[tokio::test]
async fn h12_version_responds_immediately_even_if_members_hang() {
    let member = FakeMember::start(7).await;
    member.set_reply("/version", Reply::Hang);
    let learner = Learner::joined(&[&member]).await;
    eventually(|| !member.requests("/version").is_empty()).await;
    // The member's response never arrives, and the request for it never times out.
    for _ in 0..20 {
        assert_eq!(get(learner.address, "/version", &[]).await.status, 200);
    }
}

#[tokio::test]
async fn h14_member_list_is_never_served() {
    let a = FakeMember::start(7).await;
    let b = FakeMember::start(8).await;
    let learner = Learner::start(config()).await;
    let is_json =
        |response: &RawResponse| serde_json::from_str::<serde_json::Value>(&response.body).is_ok();
    assert!(!is_json(&get(learner.address, "/members", &[]).await));
    learner.join(&[&a, &b]);
    let response = get(learner.address, "/members", &[]).await;
    assert!(response.status == 503 && !is_json(&response));
    // An empty list from a member is not adopted.
    let cluster = "X-Etcd-Cluster-Id: 1db583717a902f9c\r\n";
    for member in [&a, &b] {
        member.set_reply("/members", Reply::Text(200, cluster.into(), "[]".into()));
    }
    let polls = a.requests("/members").len();
    eventually(|| a.requests("/members").len() > polls + 3).await;
    assert_eq!(learner.transport.members().len(), 3);
}

#[tokio::test]
async fn h15_downgrade_returns_404_and_cluster_version_is_mirrored() {
    let member = FakeMember::start(7).await;
    let learner = Learner::joined(&[&member]).await;
    let response = get(learner.address, "/downgrade/enabled", &[]).await;
    assert_eq!((response.status, response.body.as_str()), (404, "404 page not found\n"));
    for theirs in ["3.4.0", "not_decided", "3.5.0"] {
        member.set_reply("/version", version("3.5.2", theirs));
        let shown = || learner.transport.versions().map(|v| v.cluster.to_string());
        eventually(|| shown().as_deref() == Some(theirs)).await;
        let body = get(learner.address, "/version", &[]).await.body;
        let wanted = format!("{{\"etcdcluster\":\"{theirs}\",\"etcdserver\":\"3.5.2\"}}\n");
        assert_eq!(body, wanted);
    }
}

#[tokio::test]
async fn h16_acks_are_durable_and_rejections_are_rate_limited() {
    let member = FakeMember::start(7).await;
    let mut learner = Learner::joined(&[&member]).await;
    learner.receive_append_from(&member, 2, 10).await;
    let more = append(member.id, 2, 20);
    learner.posted_by(&member, "/raft", &more.encode_to_vec()).await;
    let ack = |index| outgoing(member.id, MessageKind::AppResp, 2, index);
    assert_refused(&learner, &member, vec![ack(11), ack(20)]).await;
    assert_eq!(learner.transport.send(member.id, &ack(10)), Ok(()));
    learner.transport.set_durable(RaftIndex(20));
    assert_eq!(learner.transport.send(member.id, &ack(20)), Ok(()));
    let mut reject = ack(2000);
    reject.reject = true;
    let started = Instant::now();
    let mut passed = 0;
    while passed < 3 {
        passed += u32::from(learner.transport.send(member.id, &reject).is_ok());
        tokio::task::yield_now().await;
    }
    assert!(started.elapsed() >= Duration::from_millis(200), "{:?}", started.elapsed());
}

#[tokio::test]
async fn h18_a_heartbeat_context_is_echoed_exactly_or_not_at_all() {
    let member = FakeMember::start(7).await;
    let other = FakeMember::start(8).await;
    let mut learner = Learner::joined(&[&member, &other]).await;
    learner.receive_append_from(&member, 2, 10).await;
    let beat = heartbeat(member.id, 2, b"8 bytes.");
    member.write("message", &encode_message(&beat)).await;
    assert_eq!(learner.recv_message().await, beat);
    let response = |to, context: &[u8]| {
        let mut response = outgoing(to, MessageKind::HeartbeatResp, 2, 0);
        response.context = Bytes::copy_from_slice(context);
        response
    };
    let mut wrong: Vec<Message> = (1..8).map(|n| response(member.id, &b"8 bytes."[..n])).collect();
    wrong.push(response(member.id, b"8 bytes.9"));
    wrong.push(response(member.id, b"8 bytes,"));
    assert_refused(&learner, &member, wrong).await;
    let strange = response(other.id, b"8 bytes.");
    assert_eq!(learner.transport.send(other.id, &strange), Err(Refused::Context));
    assert_eq!(learner.transport.send(member.id, &response(member.id, b"8 bytes.")), Ok(()));
}

#[tokio::test]
async fn h19_nothing_above_the_leaders_last_index_is_acknowledged() {
    let member = FakeMember::start(7).await;
    let other = FakeMember::start(8).await;
    let mut learner = Learner::joined(&[&member, &other]).await;
    learner.receive_append_from(&member, 2, 10).await;
    learner.transport.set_durable(RaftIndex(1_000_000));
    let ack = |to, index| outgoing(to, MessageKind::AppResp, 2, index);
    let above = vec![ack(member.id, 11), ack(member.id, 102_015)];
    assert_refused(&learner, &member, above).await;
    let shown = RaftIndex(0);
    let index = RaftIndex(10);
    let refused = learner.transport.send(other.id, &ack(other.id, 10));
    assert_eq!(refused, Err(Refused::BeyondLeaderLog { index, shown }));
    assert_eq!(learner.transport.send(member.id, &ack(member.id, 10)), Ok(()));
}

/// The leader may have restarted from an old data directory, in the same term as before.
#[tokio::test]
async fn h19_leaders_last_index_is_forgotten_on_disconnect() {
    let member = FakeMember::start(7).await;
    let mut learner = Learner::joined(&[&member]).await;
    eventually(|| learner.transport.streams()[0].msgapp_dialled).await;
    learner.transport.set_durable(RaftIndex(10));
    learner.receive_append_from(&member, 2, 10).await;
    let ack = outgoing(member.id, MessageKind::AppResp, 2, 10);
    assert_eq!(learner.transport.send(member.id, &ack), Ok(()));
    member.hang_up("msgapp");
    eventually(|| learner.transport.send(member.id, &ack).is_err()).await;
    learner.receive_append_from(&member, 2, 9).await;
    learner.transport.set_durable(RaftIndex(10));
    let index = RaftIndex(10);
    let shown = RaftIndex(9);
    let refused = Err(Refused::BeyondLeaderLog { index, shown });
    assert_eq!(learner.transport.send(member.id, &ack), refused);
}

#[tokio::test]
async fn nothing_is_sent_before_joining_or_while_muted() {
    let member = FakeMember::start(7).await;
    let mut learner = Learner::start(config()).await;
    let response = outgoing(member.id, MessageKind::HeartbeatResp, 2, 0);
    assert_eq!(learner.transport.send(member.id, &response), Err(Refused::NotJoined));
    learner.join(&[&member]);
    learner.receive_append_from(&member, 2, 10).await;
    learner.transport.set_muted(true);
    let mut stream = learner.dialled_by(&member, "message").await;
    assert_eq!(learner.transport.send(member.id, &response), Err(Refused::Muted));
    assert!(timeout(Duration::from_millis(300), stream.take_message()).await.is_err());
    learner.transport.set_muted(false);
    assert_eq!(learner.transport.send(member.id, &response), Ok(()));
    let unknown =
        outgoing(etcd_syncer_base::etcd::ids::MemberId(77), MessageKind::HeartbeatResp, 2, 0);
    let to = etcd_syncer_base::etcd::ids::MemberId(77);
    assert_eq!(learner.transport.send(to, &unknown), Err(Refused::UnknownMember { to }));
}
