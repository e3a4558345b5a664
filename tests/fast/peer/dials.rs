//! Tests of the transport as a client: dialling streams, handling the responses, polling members,
//! and choosing between a stream and POST.

use std::time::{Duration, Instant};

use etcd_syncer_base::etcd::ids::{ClusterId, MemberId};
use etcd_syncer_fakes::peer::fake_member::{FakeMember, Reply};
use etcd_syncer_fakes::peer::harness::{
    CLUSTER, IDENTITY, Learner, NEVER, VERSIONS, append, config, entry, eventually, outgoing, skip,
    without_timers,
};
use etcd_syncer_harness::PATIENCE;
use etcd_syncer_net::peer::codec::encode_message;
use etcd_syncer_net::peer::member_lookup::{Enrollment, JoinError, Lookup, find_self};
use etcd_syncer_net::peer::member_queries::FetchError;
use etcd_syncer_net::peer::message_kind::MessageKind;
use etcd_syncer_net::peer::stats::Channel;
use etcd_syncer_net::peer::{Inbound, Refused, TransportConfig};
use etcd_syncer_net::tls::http_client::HttpError;
use prost::Message as _;
use tokio::time::timeout;

fn refusal(status: u16, cluster: Option<ClusterId>, body: &str) -> Reply {
    let header = cluster.map(|id| format!("X-Etcd-Cluster-Id: {id}\r\n"));
    Reply::Text(status, header.unwrap_or_default(), format!("{body}\n"))
}

/// How often the message stream was dialled.
fn dials(member: &FakeMember) -> usize {
    member.requests("/raft/stream/message/").len()
}

#[tokio::test]
async fn both_streams_are_dialled_with_etcds_headers() {
    let member = FakeMember::start(7).await;
    let learner = Learner::joined(&[&member]).await;
    for kind in ["msgapp", "message"] {
        member.await_streams(kind, 1).await;
        let path = format!("/raft/stream/{kind}/535bc51940892e3");
        let seen = member.requests(&path).pop().unwrap();
        assert_eq!((seen.method.as_str(), seen.path.as_str()), ("GET", path.as_str()));
        let headers = [
            ("x-server-from", Some("535bc51940892e3")),
            ("x-server-version", Some("3.5.1")),
            ("x-min-cluster-version", Some("3.0.0")),
            ("x-etcd-cluster-id", Some("1db583717a902f9c")),
            ("x-raft-to", Some("7")),
            ("x-peerurls", None),
        ];
        for (name, wanted) in headers {
            assert_eq!(seen.header(name), wanted, "{name}");
        }
        assert_eq!(seen.header("host"), Some(member.address.to_string().as_str()));
    }
    let up = || learner.transport.streams()[0];
    eventually(|| up().msgapp_dialled && up().message_dialled).await;
    learner.stop().await;
}

#[tokio::test]
async fn dial_is_retried_until_the_member_knows_the_learner() {
    let member = FakeMember::start(7).await;
    let not_yet = refusal(404, Some(CLUSTER), "error sender not found");
    member.set_reply("/raft/stream/", not_yet);
    let started = Instant::now();
    let learner = Learner::joined(&[&member]).await;
    eventually(|| dials(&member) >= 4).await;
    // Dials happen at 0, 100, 300 and 700 ms, plus jitter.
    assert!(started.elapsed() >= Duration::from_millis(700), "{:?}", started.elapsed());
    member.set_reply("/raft/stream/", Reply::Stream);
    member.await_streams("message", 1).await;
    drop(learner);
}

#[tokio::test]
async fn refused_dials_are_retried_and_removal_or_mismatch_is_reported() {
    let strange = Some(ClusterId(0xbad));
    let mismatch = |theirs| Some(Inbound::ClusterMismatch { at: MemberId(7), theirs });
    let removed = Some(Inbound::Removed { by: MemberId(7) });
    let moved = "Location: http://127.0.0.1:1/raft\r\n".to_owned();
    let cases = [
        (refusal(410, Some(CLUSTER), "removed member"), removed),
        (refusal(410, None, "removed member"), None),
        (refusal(410, strange, "removed member"), mismatch(strange)),
        (refusal(412, strange, "cluster ID mismatch"), mismatch(strange)),
        (refusal(412, Some(CLUSTER), "to field mismatch"), None),
        (refusal(412, Some(CLUSTER), "incompatible version"), None),
        (refusal(404, Some(CLUSTER), "invalid path"), None),
        (refusal(405, Some(CLUSTER), "Method Not Allowed"), None),
        (refusal(403, None, "who are you"), None),
        (refusal(500, None, "oh"), None),
        (Reply::Text(301, moved, String::new()), None),
        (Reply::Raw(b"SSH-2.0-x\r\n".to_vec()), None),
        (Reply::Raw(Vec::new()), None),
    ];
    for (reply, wanted) in cases {
        let member = FakeMember::start(7).await;
        member.set_reply("/raft/stream/", reply.clone());
        let mut learner = Learner::joined(&[&member]).await;
        if let Some(wanted) = wanted {
            // Reported once per stream.
            assert_eq!(learner.recv().await, wanted);
            assert_eq!(learner.recv().await, wanted);
        }
        if !matches!(&reply, Reply::Text(410, headers, _) if headers.contains("1db58")) {
            eventually(|| dials(&member) >= 3).await;
        }
        assert!(learner.inbox.try_recv().is_err(), "{reply:?}");
        assert_eq!(learner.transport.stats().streams_dialled.value(), 0);
    }
}

#[tokio::test]
async fn next_peer_url_is_tried_after_a_failure() {
    let member = FakeMember::start(7).await;
    let wrong = FakeMember::start(8).await;
    wrong.set_reply("/raft/stream/", refusal(412, Some(CLUSTER), "to field mismatch"));
    wrong.set_reply("/members", Reply::Hang);
    member.set_reply("/members", Reply::Hang);
    let learner = Learner::start(config()).await;
    let mut listed = member.member();
    let dead = "http://127.0.0.1:1".into();
    listed.peer_urls = vec![dead, wrong.url(), "https://tls:1".into(), member.url()];
    learner.transport.join(IDENTITY, vec![listed], Some(VERSIONS));
    member.await_streams("msgapp", 1).await;
    member.await_streams("message", 1).await;
}

#[tokio::test]
async fn idle_and_closed_streams_are_redialled() {
    let member = FakeMember::start(7).await;
    let idle_timeout = Duration::from_secs(30);
    let config = TransportConfig { stream_idle_timeout: idle_timeout, ..config() };
    let started = tokio::time::Instant::now();
    let learner = Learner::joined_with(config, &[&member]).await;
    let received = || learner.transport.stats().bytes_received(Channel::Message);
    // Only the message stream gets link heartbeats.
    while member.streams_begun("msgapp") < 2 {
        let before = received();
        member.write("message", b"\0\0\0\0\0\0\0\x02\x08\x08").await;
        eventually(|| received() > before).await;
        skip(Duration::from_secs(1)).await;
        assert!(started.elapsed() < NEVER, "the idle stream stays open");
    }
    assert!(started.elapsed() >= idle_timeout);
    assert_eq!(member.streams_begun("message"), 1);
    member.hang_up("message");
    member.await_streams("message", 2).await;
}

#[tokio::test]
async fn corrupt_stream_is_redialled_but_an_unknown_field_stops_it() {
    let member = FakeMember::start(7).await;
    let mut learner = Learner::joined(&[&member]).await;
    for (kind, bytes) in [("msgapp", &[3][..]), ("message", &[0xff; 8])] {
        member.write(kind, bytes).await;
        member.await_streams(kind, 2).await;
    }
    assert!(learner.inbox.try_recv().is_err());
    assert_eq!(learner.transport.stats().stream_errors.value(), 2);
    let frame = b"\x02\0\0\0\0\0\0\0\x06\x08\x03\x3a\x02\x30\x00";
    member.write("msgapp", frame).await;
    let Inbound::Unknown { from, what } = learner.recv().await else {
        panic!("nothing is reported");
    };
    assert_eq!(from, member.id);
    assert!(what.starts_with("unknown field 6 in raftpb.Message.entries"), "{what}");
    member.hang_up("message");
    member.await_streams("message", 3).await;
    assert_eq!(member.streams_begun("msgapp"), 2);
}

#[tokio::test]
async fn compact_msgapp_frames_are_delivered() {
    let member = FakeMember::start(7).await;
    let mut learner = Learner::joined(&[&member]).await;
    let mut first = append(member.id, 2, 10);
    first.entries = vec![entry(2, 11, b"one")];
    let mut bytes = vec![2];
    bytes.extend_from_slice(&encode_message(&first));
    let second = entry(2, 12, b"two").encode_to_vec();
    bytes.push(1);
    bytes.extend(1_u64.to_be_bytes());
    bytes.extend((second.len() as u64).to_be_bytes());
    bytes.extend(&second);
    bytes.extend(12_u64.to_be_bytes());
    // Chunk boundaries are unrelated to frames.
    for chunk in bytes.chunks(7) {
        member.write("msgapp", chunk).await;
    }
    assert_eq!(learner.recv_message().await, first);
    let message = learner.recv_message().await;
    assert_eq!((message.index, message.log_term, message.commit), (11, 2, 12));
    assert_eq!(message.entries, [entry(2, 12, b"two")]);
    let stats = learner.transport.stats();
    assert_eq!(stats.bytes_received(Channel::MsgApp), bytes.len() as u64);
    assert_eq!(stats.messages_delivered.value(), 2);
}

#[tokio::test]
async fn responses_are_posted_while_the_member_has_no_stream() {
    let member = FakeMember::start(7).await;
    let mut learner = Learner::joined(&[&member]).await;
    learner.receive_append_from(&member, 2, 10).await;
    let ack = |index| outgoing(member.id, MessageKind::AppResp, 2, index);
    let posted = || -> Vec<Vec<u8>> {
        let seen = member.requests("/raft").into_iter();
        seen.filter(|seen| seen.path == "/raft").map(|seen| seen.body).collect()
    };
    learner.transport.send(member.id, &ack(1)).unwrap();
    learner.transport.send(member.id, &ack(2)).unwrap();
    eventually(|| posted().len() == 2).await;
    assert_eq!(posted(), [ack(1).encode_to_vec(), ack(2).encode_to_vec()]);
    let seen = member.requests("/raft").into_iter().find(|seen| seen.path == "/raft").unwrap();
    assert_eq!(seen.header("content-type"), Some("application/protobuf"));
    assert_eq!(seen.header("x-server-from"), Some("535bc51940892e3"));
    assert_eq!(seen.header("x-raft-to"), None);
    let mut stream = learner.dialled_by(&member, "message").await;
    learner.transport.send(member.id, &ack(3)).unwrap();
    assert_eq!(stream.take_message().await, ack(3).encode_to_vec());
    drop(stream);
    eventually(|| !learner.transport.streams()[0].message_served).await;
    learner.transport.send(member.id, &ack(4)).unwrap();
    eventually(|| posted().len() == 3).await;
    assert_eq!(learner.transport.stats().send_failures.value(), 0);
    member.set_reply("/raft", Reply::Text(200, String::new(), String::new()));
    learner.transport.send(member.id, &ack(5)).unwrap();
    eventually(|| learner.transport.stats().send_failures.value() == 1).await;
}

#[tokio::test]
async fn the_post_queue_is_bounded() {
    let member = FakeMember::start(7).await;
    member.set_reply("/raft", Reply::Hang);
    member.set_reply("/raft/stream/", Reply::Stream);
    let mut learner = Learner::joined(&[&member]).await;
    learner.receive_append_from(&member, 2, 10).await;
    let ack = outgoing(member.id, MessageKind::AppResp, 2, 1);
    let refused = (0..200)
        .map(|_| learner.transport.send(member.id, &ack))
        .filter(|sent| *sent == Err(Refused::QueueFull { to: member.id }))
        .count();
    assert!(refused >= 200 - 66, "{refused}");
    learner.stop().await;
}

#[tokio::test]
async fn added_removed_and_moved_members_are_followed() {
    let a = FakeMember::start(7).await;
    let b = FakeMember::start(8).await;
    let config = TransportConfig { poll_interval: NEVER, ..config() };
    let learner = Learner::joined_with(config, &[&a]).await;
    a.await_streams("message", 1).await;
    // The first poll gets the old list, so only the refresh can find the new member.
    eventually(|| !a.requests("/members").is_empty()).await;
    a.list(&[&a, &b], &learner.url());
    learner.transport.refresh();
    b.await_streams("message", 1).await;
    let mut stream = learner.dialled_by(&b, "message").await;
    learner.transport.set_members(learner.roster(&[&a]));
    // All four streams of the removed member close.
    timeout(PATIENCE, async { while stream.read().await.is_some() {} })
        .await
        .expect("the task exits");
    eventually(|| learner.transport.stats().streams_dialled.value() == 2).await;
    let unknown = outgoing(b.id, MessageKind::HeartbeatResp, 2, 0);
    let refused = Err(Refused::UnknownMember { to: b.id });
    assert_eq!(learner.transport.send(b.id, &unknown), refused);
    // A member with a new URL is dialled there once its streams close.
    let moved = FakeMember::start(7).await;
    learner.transport.set_members(learner.roster(&[&moved]));
    a.hang_up("message");
    moved.await_streams("message", 1).await;
}

/// After the learner has stopped, streams must still be read so that members are unaffected.
#[tokio::test]
async fn streams_are_still_read_after_the_learner_stops() {
    let member = FakeMember::start(7).await;
    let mut learner = Learner::joined(&[&member]).await;
    drop(learner.take_inbox());
    for index in 0..1000 {
        let message = append(member.id, 2, 10 + index);
        member.write("message", &encode_message(&message)).await;
    }
    let stats = learner.transport.stats();
    eventually(|| stats.messages_delivered.value() == 1000).await;
    assert_eq!(member.streams_begun("message"), 1);
}

/// Up to etcd 3.5, a restarted member replays its old member lists.
#[tokio::test]
async fn briefly_missing_from_the_member_list_is_not_a_removal() {
    let member = FakeMember::start(7).await;
    let mut learner = Learner::joined(&[&member]).await;
    let polls = || member.requests("/members").len();
    eventually(|| polls() >= 2).await;
    let header = format!("X-Etcd-Cluster-Id: {CLUSTER}\r\n");
    let list = serde_json::json!([member.member()]).to_string();
    member.set_reply("/members", Reply::Text(200, header, list));
    let before = polls();
    eventually(|| polls() >= before + 3).await;
    assert!(learner.inbox.try_recv().is_err());
    assert_eq!(learner.transport.members().len(), 2);
}

#[tokio::test]
async fn another_cluster_at_a_members_url_is_reported_by_the_poll() {
    let member = FakeMember::start(7).await;
    let mut learner = Learner::joined(&[&member]).await;
    let strange = ClusterId(0xbad);
    let header = format!("X-Etcd-Cluster-Id: {strange}\r\n");
    member.set_reply("/members", Reply::Text(200, header, "[]".into()));
    let theirs = Some(strange);
    let at = member.id;
    assert_eq!(learner.recv().await, Inbound::ClusterMismatch { at, theirs });
}

#[tokio::test]
async fn find_self_returns_the_learner_or_a_specific_error() {
    let member = FakeMember::start(7).await;
    let silent = FakeMember::start(8).await;
    silent.set_reply("/members", Reply::Hang);
    let no_etcd = FakeMember::start(9).await;
    no_etcd.set_reply("/members", Reply::Text(200, String::new(), "<html>".into()));
    let cause = async |url: &str, limit| {
        let error = find_self(None, &[url.to_owned()], "http://us:1", limit).await;
        let error = error.unwrap_err();
        assert!(error.to_string().contains(url), "{error}");
        let JoinError::NoAnswer(mut causes) = error else {
            panic!("{error:?}");
        };
        causes.0.remove(0).error
    };
    let error = cause(&silent.url(), Duration::from_millis(300)).await;
    let is_timeout = matches!(error, FetchError::Http(HttpError::Timeout { .. }));
    assert!(is_timeout, "{error:?}");
    let limit = PATIENCE;
    let urls = [no_etcd.url(), "http://127.0.0.1:1".into(), "etcd:2380".into()];
    let errors =
        [cause(&urls[0], limit).await, cause(&urls[1], limit).await, cause(&urls[2], limit).await];
    let is_expected = matches!(
        errors,
        [
            FetchError::Implausible(_),
            FetchError::Http(HttpError::Connect(_)),
            FetchError::Http(HttpError::Url(_)),
        ]
    );
    assert!(is_expected, "{errors:?}");
    assert!(errors[0].to_string().ends_with("it has no cluster id"), "{errors:?}");
    let error = find_self(None, &urls, "http://us:1", limit).await.unwrap_err();
    assert!(error.to_string().contains("Connection refused"), "{error}");
    assert!(matches!(error, JoinError::NoAnswer(causes) if causes.0.len() == 3));
    // A member that lists the learner ends the wait for a silent one.
    let all = [silent.url(), member.url()];
    member.list(&[&member], "http://us:1");
    let lookup = timeout(PATIENCE, find_self(None, &all, "http://us:1/", NEVER)).await;
    let lookup = lookup.unwrap().unwrap();
    let Lookup::Found(Enrollment { identity, members, versions }) = lookup else {
        panic!("{lookup:?}");
    };
    assert_eq!((identity, members.len(), versions), (IDENTITY, 2, Some(VERSIONS)));
    let all = [no_etcd.url(), member.url()];
    let lookup = find_self(None, &all, "http://other:1", limit).await.unwrap();
    assert!(matches!(lookup, Lookup::NotListed { cluster, .. } if cluster == CLUSTER));
    let voter = find_self(None, &all, &member.url(), limit).await.unwrap_err();
    assert!(voter.to_string().contains("is the URL of m7, a running member"), "{voter}");
}

#[tokio::test]
async fn queued_messages_are_flushed_at_shutdown() {
    let member = FakeMember::start(7).await;
    let mut learner = Learner::joined(&[&member]).await;
    learner.receive_append_from(&member, 2, 1000).await;
    let mut stream = learner.dialled_by(&member, "message").await;
    let ack = |index| outgoing(member.id, MessageKind::AppResp, 2, index);
    for index in 1..=1000 {
        learner.transport.send(member.id, &ack(index)).unwrap();
    }
    let read = async {
        for _ in 1..1000 {
            stream.take_message().await;
        }
        stream.take_message().await
    };
    // The time for the flush is limited.
    let (last, ()) = without_timers(async { tokio::join!(read, learner.stop()) }).await;
    assert_eq!(last, ack(1000).encode_to_vec());
    // The stream ends with a final chunk, not with a reset.
    assert_eq!(stream.read().await, None);
}
