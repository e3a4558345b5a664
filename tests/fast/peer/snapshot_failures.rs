//! Tests of snapshot requests that fail: truncated, too large, too slow, malformed, or without disk
//! space.

use std::time::{Duration, Instant};

use bytes::Bytes;
use etcd_syncer_base::etcd::pb::raftpb::Message;
use etcd_syncer_fakes::peer::fake_member::FakeMember;
use etcd_syncer_fakes::peer::harness::{
    CLUSTER, Learner, borrowed, config, eventually, raft_headers, snapshot_message,
};
use etcd_syncer_fakes::peer::raw_client::{RawResponse, Upload, call, exchange, parse, request};
use etcd_syncer_harness::PATIENCE;
use etcd_syncer_net::peer::codec::encode_message;
use etcd_syncer_net::peer::snapshot::TransferPhase;
use etcd_syncer_net::peer::{Inbound, TransportConfig};
use prost::Message as _;

use crate::peer::snapshots::{begin, body, database, patient};

type Posted = (Option<RawResponse>, Duration);

/// POSTs a snapshot, and measures the time until the response or the end of the connection.
async fn post(learner: &Learner, member: &FakeMember, body: &[u8]) -> Posted {
    let started = Instant::now();
    let reply = learner.posted_by(member, "/raft/snapshot", body).await;
    (reply, started.elapsed())
}

fn failure_reason(learner: &Learner) -> String {
    let progress = learner.transport.snapshot_progress();
    match progress.unwrap().phase {
        TransferPhase::Failed { why, .. } => why.to_string(),
        other => panic!("{other:?}"),
    }
}

/// A configuration whose backoff a test can wait out.
fn recovering() -> TransportConfig {
    TransportConfig { snapshot_retry_min: Duration::from_secs(2), ..config() }
}

/// Like [`assert_discarded`], and asserts that the leader is in backoff.
async fn assert_failed(learner: &mut Learner, leader: &FakeMember, reason: &str) {
    assert_discarded(learner, reason).await;
    assert!(learner.is_paused(leader));
}

/// Asserts that the transfer failed, the spool is empty, and nothing was delivered.
async fn assert_discarded(learner: &mut Learner, reason: &str) {
    let stats = learner.transport.stats();
    eventually(|| stats.snapshots_failed.value() == 1).await;
    assert!(failure_reason(learner).contains(reason), "{}", failure_reason(learner));
    learner.await_spooled(&[]).await;
    assert!(learner.inbox.try_recv().is_err());
    let stats = learner.transport.stats();
    assert_eq!(stats.snapshots_received.value(), 0);
}

/// Asserts that a failure after `since` caused a full backoff, and that the next snapshot succeeds.
async fn assert_recovers(learner: &mut Learner, leader: &FakeMember, since: Instant) {
    eventually(|| !learner.is_paused(leader)).await;
    assert!(since.elapsed() >= recovering().snapshot_retry_min);
    let mut upload = begin(learner, leader, 4, 285).await;
    upload.end().await;
    learner.recv_snapshot().await.installed();
    assert_eq!(upload.response().await.unwrap().status, 204);
}

#[tokio::test]
async fn interrupted_chunked_transfer_leaves_no_file() {
    let leader = FakeMember::start(7).await;
    let mut learner = Learner::joined_with(recovering(), &[&leader]).await;
    let started = Instant::now();
    let upload = begin(&learner, &leader, 4, 285).await;
    learner.await_spooled(&["4-285-7-0.part"]).await;
    // Disconnect at a chunk boundary, without the final chunk.
    drop(upload);
    assert_discarded(&mut learner, "").await;
    assert_recovers(&mut learner, &leader, started).await;
}

#[tokio::test]
async fn transfer_shorter_than_content_length_leaves_no_file() {
    let leader = FakeMember::start(7).await;
    let mut learner = Learner::joined(&[&leader]).await;
    let headers = raft_headers(leader.id);
    let bytes = body(&leader, 4, 285, &database(100_000));
    let whole = request("POST", "/raft/snapshot", &borrowed(&headers), &bytes);
    let mut tcp = tokio::net::TcpStream::connect(learner.address).await.unwrap();
    let most = &whole[..whole.len() - 1];
    tokio::io::AsyncWriteExt::write_all(&mut tcp, most).await.unwrap();
    learner.await_spooled(&["4-285-7-0.part"]).await;
    drop(tcp);
    assert_failed(&mut learner, &leader, "").await;
}

#[tokio::test]
async fn full_disk_fails_the_transfer_and_is_reported() {
    let leader = FakeMember::start(7).await;
    let settings = TransportConfig { spool_free_bytes_min: u64::MAX, ..config() };
    let mut learner = Learner::joined_with(settings, &[&leader]).await;
    let bytes = body(&leader, 4, 285, &database(30_000_000));
    let (reply, elapsed) = post(&learner, &leader, &bytes).await;
    assert!(reply.is_none());
    assert!(elapsed >= config().hold_after_mute, "{elapsed:?}");
    assert_failed(&mut learner, &leader, "free enough space there").await;
}

#[tokio::test]
async fn unwritable_spool_is_reported_and_works_once_repaired() {
    let leader = FakeMember::start(7).await;
    let mut learner = Learner::joined_with(recovering(), &[&leader]).await;
    let started = Instant::now();
    eventually(|| learner.spool.exists()).await;
    std::fs::remove_dir(&learner.spool).unwrap();
    std::fs::write(&learner.spool, "not a directory").unwrap();
    let bytes = body(&leader, 4, 285, &database(3_000_000));
    let (reply, elapsed) = post(&learner, &leader, &bytes).await;
    assert!(reply.is_none());
    assert!(elapsed >= config().hold_after_mute, "{elapsed:?}");
    let stats = learner.transport.stats();
    assert_eq!(stats.snapshots_failed.value(), 1);
    assert!(failure_reason(&learner).contains("create"), "{}", failure_reason(&learner));
    std::fs::remove_file(&learner.spool).unwrap();
    assert_recovers(&mut learner, &leader, started).await;
}

#[tokio::test]
async fn without_a_spool_every_snapshot_fails() {
    let leader = FakeMember::start(7).await;
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let (transport, mut inbox) = etcd_syncer_net::peer::Transport::new(config());
    let ended = tokio_util::sync::CancellationToken::new();
    let run = {
        let transport = transport.clone();
        let ended = ended.clone();
        tokio::spawn(async move {
            transport.run(etcd_syncer_fakes::peer::harness::port(listener), ended).await
        })
    };
    let versions = Some(etcd_syncer_fakes::peer::harness::VERSIONS);
    transport.join(etcd_syncer_fakes::peer::harness::IDENTITY, vec![leader.member()], versions);
    let headers = raft_headers(leader.id);
    let bytes = body(&leader, 4, 285, b"database");
    let reply = call(address, "POST", "/raft/snapshot", &borrowed(&headers), &bytes).await;
    assert!(reply.is_none());
    assert_eq!(transport.stats().snapshots_failed.value(), 1);
    assert!(inbox.try_recv().is_err());
    ended.cancel();
    run.await.unwrap();
}

#[tokio::test]
async fn endless_database_is_aborted_at_the_size_limit() {
    let leader = FakeMember::start(7).await;
    let settings = TransportConfig { snapshot_bytes_max: 3 << 20, ..config() };
    let mut learner = Learner::joined_with(settings, &[&leader]).await;
    let mut upload = begin(&learner, &leader, 4, 285).await;
    let chunk = database(1 << 20);
    let mut chunks = 0;
    let endless = async {
        while upload.chunk(&chunk).await {
            chunks += 1;
            assert!(chunks < 1000, "the transfer is never aborted");
        }
    };
    tokio::time::timeout(PATIENCE, endless).await.unwrap();
    assert_failed(&mut learner, &leader, "--snapshot-bytes-max").await;
}

#[tokio::test]
async fn database_of_exactly_the_size_limit_is_accepted() {
    let leader = FakeMember::start(7).await;
    let settings = TransportConfig { snapshot_bytes_max: 2_000_000, ..config() };
    let mut learner = Learner::joined_with(settings, &[&leader]).await;
    for (length, status) in [(2_000_000, Some(204)), (2_000_001, None)] {
        let mut upload = learner.upload_by(&leader).await;
        assert!(upload.chunk(&body(&leader, 4, 285, &database(length))).await);
        upload.end().await;
        if status.is_some() {
            learner.recv_snapshot().await.installed();
        }
        assert_eq!(upload.response().await.map(|reply| reply.status), status);
    }
}

#[tokio::test]
async fn stalled_or_trickling_transfer_is_aborted() {
    for is_silent in [true, false] {
        let leader = FakeMember::start(7).await;
        let silence = Duration::from_secs(1);
        let settings = TransportConfig { snapshot_idle_timeout: silence, ..config() };
        let mut learner = Learner::joined_with(settings, &[&leader]).await;
        let started = Instant::now();
        let mut upload = begin(&learner, &leader, 4, 285).await;
        // Send an occasional byte, so that the transfer is slow but never idle.
        while !is_silent && learner.transport.stats().snapshots_failed.value() == 0 {
            upload.chunk(b"x").await;
            tokio::time::sleep(Duration::from_millis(20)).await;
            assert!(started.elapsed() < PATIENCE, "the transfer is never aborted");
        }
        let failed = || learner.transport.stats().snapshots_failed.value() == 1;
        eventually(failed).await;
        let elapsed = started.elapsed();
        assert!(elapsed >= silence, "{elapsed:?}");
        // The reason states the minimum progress.
        assert_failed(&mut learner, &leader, "65536 bytes").await;
        assert!(upload.response().await.is_none());
    }
}

#[tokio::test]
async fn empty_database_fails_the_transfer() {
    let leader = FakeMember::start(7).await;
    let mut learner = Learner::joined(&[&leader]).await;
    let (reply, _) = post(&learner, &leader, &body(&leader, 4, 285, b"")).await;
    assert!(reply.is_none());
    assert_failed(&mut learner, &leader, "no database").await;
}

/// Invalid envelopes, each with a description of its defect.
fn bad_envelopes(leader: &FakeMember) -> Vec<(&'static str, Vec<u8>)> {
    let good = body(leader, 4, 285, b"database");
    let claim = |length: u64| {
        let mut lying = good.clone();
        lying.splice(..8, length.to_be_bytes());
        lying
    };
    let length = u64::from_be_bytes(good[..8].try_into().unwrap());
    let with = |change: fn(&mut Message)| {
        let mut message = snapshot_message(leader.id, 4, 285);
        change(&mut message);
        encode_message(&message).to_vec()
    };
    fn metadata(
        message: &mut Message,
    ) -> &mut etcd_syncer_base::etcd::pb::raftpb::SnapshotMetadata {
        let snapshot = message.snapshot.as_mut().unwrap();
        snapshot.metadata.as_mut().unwrap()
    }
    vec![
        ("no length", vec![0xff; 7]),
        ("a length of zero", claim(0)),
        ("one byte too short", claim(length - 1)),
        ("longer than the body", claim(length + 1000)),
        ("above the limit", claim((64 << 20) + 1)),
        ("the maximum length", claim(u64::MAX)),
        ("noise", [&claim(8)[..8], &[0xff; 100]].concat()),
        ("truncated", good[..good.len() - 20].to_vec()),
        ("an empty MsgSnap", b"\0\0\0\0\0\0\0\x02\x08\x07rest".to_vec()),
        ("a heartbeat", b"\0\0\0\0\0\0\0\x02\x08\x08rest".to_vec()),
        ("another kind", with(|m| m.r#type = 3)),
        ("from another member", with(|m| m.from = 8)),
        ("for another member", with(|m| m.to = 8)),
        ("without a term", with(|m| m.term = 0)),
        ("without a snapshot", with(|m| m.snapshot = None)),
        ("without metadata", with(|m| m.snapshot.as_mut().unwrap().metadata = None)),
        ("at index 0", with(|m| metadata(m).index = 0)),
        ("of term 0", with(|m| metadata(m).term = 0)),
        ("of a later term", with(|m| metadata(m).term = 5)),
    ]
}

#[tokio::test]
async fn h13_invalid_envelope_gets_400_after_a_delay() {
    let leader = FakeMember::start(7).await;
    for (what, bytes) in bad_envelopes(&leader) {
        let settings = TransportConfig { hold_after_mute: Duration::from_millis(100), ..config() };
        let mut learner = Learner::joined_with(settings, &[&leader]).await;
        let (reply, elapsed) = post(&learner, &leader, &bytes).await;
        assert_eq!(reply.expect(what).status, 400, "{what}");
        assert!(elapsed >= Duration::from_millis(100), "{what}: {elapsed:?}");
        assert!(learner.is_paused(&leader), "{what}");
        assert!(learner.inbox.try_recv().is_err(), "{what}");
        assert!(learner.spooled().is_empty(), "{what}");
        let stats = learner.transport.stats();
        assert_eq!(stats.snapshots_begun.value(), 0, "{what}");
    }
}

#[tokio::test]
async fn data_field_of_the_snapshot_message_is_not_parsed() {
    let leader = FakeMember::start(7).await;
    let mut learner = Learner::joined(&[&leader]).await;
    let mut message = snapshot_message(leader.id, 4, 285);
    message.snapshot.as_mut().unwrap().data = Bytes::from(vec![b'{'; 8000]);
    let mut upload = learner.upload_by(&leader).await;
    assert!(upload.chunk(&encode_message(&message)).await);
    assert!(upload.chunk(b"database").await);
    upload.end().await;
    let received = learner.recv_snapshot().await;
    received.installed();
    assert_eq!(upload.response().await.unwrap().status, 204);
}

#[tokio::test]
async fn unknown_senders_are_refused_before_the_body_is_read() {
    let leader = FakeMember::start(7).await;
    let stranger = FakeMember::start(9).await;
    let learner = Learner::joined_with(patient(), &[&leader]).await;
    let bytes = body(&stranger, 4, 285, b"database");
    let (reply, _) = post(&learner, &stranger, &bytes).await;
    let reply = reply.unwrap();
    assert_eq!((reply.status, reply.body.as_str()), (404, "error sender not found\n"));
    let mut headers = raft_headers(leader.id);
    headers[3] = ("X-Etcd-Cluster-ID", "1".into());
    let bytes = body(&leader, 4, 285, b"database");
    let foreign = request("POST", "/raft/snapshot", &borrowed(&headers), &bytes);
    let reply = parse(&exchange(learner.address, &foreign).await).unwrap();
    assert_eq!((reply.status, reply.body.as_str()), (412, "cluster ID mismatch\n"));
    assert!(reply.head.contains(&CLUSTER.to_string()));
    // The rejection does not wait for the end of the body.
    let mut upload = learner.upload_by(&stranger).await;
    upload.chunk(&database(1000)).await;
    assert_eq!(upload.response().await.unwrap().status, 404);
    let stats = learner.transport.stats();
    assert_eq!(stats.snapshots_begun.value(), 0);
    assert!(!learner.is_paused(&leader));
}

#[tokio::test]
async fn h13_excess_concurrent_requests_are_aborted_unread() {
    let leader = FakeMember::start(7).await;
    let learner = Learner::joined(&[&leader]).await;
    // Each of these requests stalls in its envelope.
    let mut slow = Vec::new();
    for _ in 0..4 {
        let mut upload = learner.upload_by(&leader).await;
        assert!(upload.chunk(&[0; 4]).await);
        slow.push(upload);
    }
    eventually(|| learner.port.open() == slow.len()).await;
    let started = Instant::now();
    let mut fifth = learner.upload_by(&leader).await;
    assert!(fifth.chunk(&body(&leader, 4, 285, b"database")).await);
    assert!(fifth.response().await.is_none());
    let elapsed = started.elapsed();
    assert!(elapsed >= config().hold_after_mute, "{elapsed:?}");
    let stats = learner.transport.stats();
    assert_eq!(stats.snapshots_begun.value(), 0);
    let mut first: Upload = slow.remove(0);
    assert!(first.is_held(Duration::from_millis(10)).await);
}

/// A later etcd version may add a field to the snapshot message that is unsafe to ignore.
#[tokio::test]
async fn snapshot_with_an_unknown_field_is_reported_and_held_until_muted() {
    let leader = FakeMember::start(7).await;
    let mut learner = Learner::joined(&[&leader]).await;
    let message = snapshot_message(leader.id, 4, 285).encode_to_vec();
    // Append field 20 with the value 1.
    let message = [&message[..], &[0xa0, 0x01, 0x01]].concat();
    let length = u64::try_from(message.len()).unwrap().to_be_bytes();
    let mut upload = learner.upload_by(&leader).await;
    assert!(upload.chunk(&[&length[..], &message, b"database"].concat()).await);
    let Inbound::Unknown { from, what } = learner.recv().await else {
        panic!("an unexpected event");
    };
    assert_eq!(from, leader.id);
    assert!(what.contains("unknown field 20"), "{what}");
    assert!(upload.is_held(2 * config().hold_after_mute).await);
    learner.transport.set_muted(true);
    assert!(upload.response().await.is_none());
    assert_eq!(learner.transport.stats().snapshots_begun.value(), 0);
}
